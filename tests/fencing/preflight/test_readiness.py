"""The repeated test of a backup node causes no reservation conflicts, and still finds what a conflict would show."""

from dataclasses import replace

import pytest

from fencing.errors import NotDelivered, Refused, SharedNexus
from fencing.preflight.readiness import ReadinessProbe
from fencing.testing.fake import INVALID_FIELD, FakePort, fake_lun
from tests.fencing.devices.test_multipath import identity, lun_of, take, volume


class WatchedPort(FakePort):
    conflicts = 0
    blocked = careless = refuses_no_key = False

    def register(self, old, new):
        if self.blocked:
            raise NotDelivered("operation not permitted", device=self.device, operation="register")
        if self.refuses_no_key and not old:
            raise self._refused("register", new, INVALID_FIELD)
        try:
            super().register(old, new)
        except Refused:
            self.conflicts += 1
            if not self.careless:
                raise


def probe_of_n1(owner=2):
    unit = volume()
    take(fake_lun(unit, b"n%d" % owner), owner)
    port = WatchedPort(unit, b"n1")
    return ReadinessProbe(replace(fake_lun(unit, b"n1"), port=port), identity(1).key(0)), port


@pytest.mark.parametrize("owner", [1, 2], ids=["last owner", "backup node"])
def test_repeated_tests_cause_no_conflict_and_change_nothing(owner):
    probe, port = probe_of_n1(owner)
    before = port.unit.state()
    assert probe.blocker() is probe.blocker() is None
    port.conflicts = 0
    assert [probe.blocker() for _ in range(5)] == [None] * 5
    assert (port.conflicts, port.unit.state()) == (0, before)


@pytest.mark.parametrize("refuses_no_key", [False, True])
@pytest.mark.parametrize("first_owner", [1, 2])
def test_commands_that_stop_arriving_are_noticed_at_once(first_owner, refuses_no_key):
    probe, port = probe_of_n1(first_owner)
    port.refuses_no_key = refuses_no_key
    assert probe.blocker() is probe.blocker() is None
    take(fake_lun(port.unit, b"n3"), 3)
    port.blocked = True
    assert "not permitted" in probe.blocker()
    port.blocked = False
    assert probe.blocker() is None


def test_a_device_that_accepts_a_wrong_key_never_passes():
    probe, port = probe_of_n1()
    port.careless = True
    assert all("wrong old key" in probe.blocker() for _ in range(3))


@pytest.mark.parametrize("paths", [1, 2])
def test_another_node_that_later_registers_through_one_path_is_noticed(paths):
    unit = volume()
    probe = ReadinessProbe(lun_of(unit, "n1", paths)[0], identity(1).key(0))
    assert probe.blocker() is probe.blocker() is None
    take(lun_of(unit, "n1", 1)[0], 2)
    with pytest.raises(SharedNexus):
        probe.blocker()
