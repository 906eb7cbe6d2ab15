"""Fencing on devices that lack something which LIO has, or that answer differently."""

from __future__ import annotations

import struct
from dataclasses import replace

import pytest

from fencing.acquisition.acquire import fence
from fencing.acquisition.handle import Good, expel, verify
from fencing.acquisition.ownership import Lost
from fencing.acquisition.timing import Stopwatch
from fencing.devices import nvme
from fencing.devices.multipath import MultipathPort
from fencing.errors import NO_COMMUNICATION, NotDelivered, OutcomeUnknown, Refused
from fencing.model import Identity
from fencing.preflight.device_check import check_device
from fencing.preflight.promises import StoragePromise, promise_of
from fencing.testing.fake import FakeLogicalUnit, FakePort, fake_lun
from fencing.testing.fake_nvme import FakeNamespace
from fencing.testing.fake_tgt import FakeTgtUnit


def who(node):
    return Identity(cluster_uuid="c", node=node, node_name=f"n{node}")


def take(unit, node, port=None, **options):
    """Returns the handle, and whether the node waited for writes in flight."""
    lun, waits = fake_lun(unit, b"n%d" % node), []
    handle = fence(
        [replace(lun, port=port or lun.port)],
        who(node),
        floor=0,
        intent=lambda epoch: None,
        stopwatch=Stopwatch(lambda: 0.0),
        settle=lambda: waits.append(1),
        **options,
    )
    return handle, bool(waits)


def failed(port):
    return [result for result in check_device(port, who(1).key(0)) if not result.ok]


class Path(FakePort):
    def __init__(self, unit, nexus):
        super().__init__(unit, nexus)
        self.retired = self.silent = False

    @property
    def device(self):
        return f"path{id(self)}"

    def confirm(self, key):
        if self.silent:
            raise NotDelivered("no answer", device=self.device, operation="confirm")
        return super().confirm(key)

    def retire(self):
        self.retired = True


class Group:
    def __init__(self, *paths):
        self.all = list(paths)

    def expect(self, key):
        pass

    def paths(self):
        return [path for path in self.all if not path.retired]


def test_check_names_exactly_what_tgt_lacks_and_leaves_nothing():
    unit = FakeTgtUnit()
    broken = {promise_of(result.name) for result in failed(unit.connect(b"n1"))}
    assert broken == {StoragePromise.PERSISTENCE, StoragePromise.ABORT} and not unit.registrations


def test_without_abort_a_takeover_preempts_plainly_and_waits():
    unit = FakeTgtUnit()
    assert take(unit, 1)[1] is False
    handle, waited = take(unit, 2)
    assert waited and handle.unaborted and unit.state().exclusive_to(handle.key.value)


@pytest.mark.parametrize(("drained", "waits"), [(0, True), (1, True), (2, False)])
def test_only_the_drained_epoch_of_the_replaced_holder_spares_the_wait(drained, waits):
    unit = FakeTgtUnit()
    take(unit, 1), take(unit, 2)
    assert take(unit, 3, served=2, drained=drained)[1] is waits


def test_without_abort_an_owner_still_removes_a_late_registration():
    unit = FakeTgtUnit()
    old, _ = take(unit, 1)
    handle, _ = take(unit, 2)
    unit.connect(b"n1").register(0, old.key.value)
    assert expel(handle) == (old.key.value,) and not unit.may_write(b"n1")


@pytest.mark.parametrize(("error", "left"), [(Refused, False), (OutcomeUnknown, True)])
def test_a_failed_acquisition_removes_its_key_unless_a_late_preempt_could_make_it_the_holder(error, left):
    class NoPreempt(FakePort):
        def preempt(self, key, victim, type, abort=True):
            raise error("no", device="d", operation="preempt", sense="illegal request")

    unit = FakeLogicalUnit()
    owner, _ = take(unit, 1)
    with pytest.raises(error):
        take(unit, 2, NoPreempt(unit, b"n2"))
    assert (b"n2" in unit.registrations) is left and unit.state().holders == (owner.key.value,)


def test_an_owner_whose_only_path_is_a_new_nexus_has_lost():
    unit = FakeLogicalUnit()
    handle, _ = take(unit, 1)
    handle.luns[0].port.nexus = b"new login"
    assert isinstance(verify(handle), Lost) and not unit.may_write(b"new login")


def owner_with_two_paths():
    unit = FakeLogicalUnit()
    group = Group(Path(unit, b"a"), Path(unit, b"b"))
    handle, _ = take(unit, 1, MultipathPort("dm", group))
    assert verify(handle) == Good()
    return unit, group, handle


@pytest.mark.parametrize("other_is_silent", [False, True])
def test_one_of_two_paths_that_lost_its_registration_is_retired(other_is_silent):
    _, group, handle = owner_with_two_paths()
    group.all[0].silent, group.all[1].nexus = other_is_silent, b"new login"
    assert verify(handle) == Good() and [path.retired for path in group.all] == [False, True]


def test_an_owner_that_lost_the_registrations_of_all_paths_has_lost():
    _, group, handle = owner_with_two_paths()
    group.all[0].nexus, group.all[1].nexus = b"c", b"d"
    assert isinstance(verify(handle), Lost)


def test_a_new_path_is_left_to_the_path_gate():
    unit, group, handle = owner_with_two_paths()
    group.all = [Path(unit, b"new")]
    assert verify(handle) == verify(handle) == Good() and not group.all[0].retired


def test_an_array_with_one_registration_for_all_ports_passes_the_check():
    unit = FakeLogicalUnit()
    assert failed(MultipathPort("dm", Group(Path(unit, b"n1"), Path(unit, b"n1")))) == []
    assert not unit.registrations


def test_nvme_controllers_with_the_identifier_0_are_different_hosts_and_fail_the_check():
    entries = [struct.pack("<HB5x8sQ", number, number == 1, bytes(8), 10 + number) for number in (1, 2)]
    state = nvme.parse_report(struct.pack("<IBH17x", 1, 3, 2) + b"".join(entries), extended=False)
    assert (state.keys, state.holders) == ((11, 12), (11,))
    [result] = failed(FakeNamespace(can_persist=True).connect(bytes(8)))
    assert result.name == "host identifier" and "nvme set-feature" in result.detail
    assert nvme.status_meaning(0x27)[1] is Refused


def test_check_explains_the_answer_of_qemu_pr_helper():
    class Helper(FakePort):
        """libmpathpersist rejects a key that differs from the one that it stored."""

        def register(self, old, new):
            if self.unit.registrations.get(self.nexus, old) != old:
                raise OutcomeUnknown(NO_COMMUNICATION, device="d", operation="register", sense=NO_COMMUNICATION)
            super().register(old, new)

    unit = FakeLogicalUnit()
    [result] = failed(Helper(unit, b"n1"))
    assert "qemu-pr-helper" in result.detail and not unit.registrations
