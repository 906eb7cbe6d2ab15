"""Single LUNs and mirrors behind one interface, also while a volume changes from one kind to the other."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from fencing.acquisition.handle import Handle
from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from fencing.model import Identity
from fs.mount.mirror._device import MirrorDevice
from hactl.cluster.messages import ORDER_NONE
from hactl.errors import RequestRefused
from hactl.protocol import changes
from hactl.volume import admin
from hactl.volume.changes import interface, mirror
from hactl.volume.local import LocalVolume
from hactl.volume.storage.mirror import change_rules
from hactl.volume.storage.sets import LunSet
from hactl.volume.wiring import make_volume
from nodewatch.config.timing import Timing
from tests.fencing.conftest import CLUSTER, label_for
from tests.hactl.volume.fake_service import FakeService

SIZE = 1 << 30
SINGLE = replace(label_for("a"), sizes=(SIZE,))
STATES = {"a": COMPLETE, "b": COMPLETE, "w": WITNESS}
MIRROR = members.with_members(SINGLE, {wwid: MirrorMember(SIZE, state) for wwid, state in STATES.items()}, data_bytes=9)
ADD_LEG = changes.ChangeLuns(volume="v1", joins=("b",), witness="w")
REPLACE_LEG = changes.ChangeLuns(volume="v1", joins=("c",), leaves="b")
CANCEL = changes.CancelChange(volume="v1")


@pytest.fixture(autouse=True)
def fitting_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("refuse_misfit", "size_if_empty", "data_bytes", "known_data_bytes"):
        monkeypatch.setattr(mirror, name, lambda *args: SIZE)
    monkeypatch.setattr(interface, "_release", lambda *args: None)


def found(label: Label) -> LunSet:
    return LunSet(label=label, devices={wwid: f"/dev/{wwid}" for wwid in label.wwids})


def owned(label: Label, *requests: changes.ChangeRequest) -> tuple[LocalVolume, object]:
    """Returns a volume whose label is written to memory, and the result of the last request."""
    identity = Identity(cluster_uuid=CLUSTER, node=1, node_name="n1")
    node: Any = Mock(devices={wwid: f"/dev/{wwid}" for wwid in "abcw"})
    node.config = SimpleNamespace(identity=identity, me="n1", domains={}, cluster=Mock())
    node.config.cluster.timing = Timing()
    handle = Handle(key=identity.key(1), luns=(), label=label)

    def update(change: Callable[[Label], Label], copies: int = 2) -> Label:
        assert handle.label is not None
        handle.label = change(handle.label)
        return handle.label

    async def carry_out() -> tuple[LocalVolume, object]:
        volume = make_volume(node, found(label), ORDER_NONE, renamed=print)
        volume.storage.disk.handle, volume.storage.disk.update = handle, update  # type: ignore[method-assign]
        results = [None, *[await admin.change(volume, request) for request in requests]]
        return volume, results[-1]

    return asyncio.run(carry_out())


def test_a_single_lun_becomes_a_mirror_when_it_moves() -> None:
    volume, _ = owned(SINGLE, ADD_LEG)
    assert [member.state for member in members.of(volume.label).values()] == [COMPLETE, BLANK, WITNESS]
    assert volume.changes.describe() == "b, w joins: continues when the volume moves"
    assert volume.storage.taken == {"a"} and volume.changes.growth_blocker(volume.label)
    assert volume.storage.is_replaced_by(found(volume.label), volume.label)


def test_closing_a_mirror_closes_the_luns_that_were_opened_to_list_their_keys() -> None:
    disk = owned(MIRROR)[0].storage.disk
    lun = Mock()
    disk.find = lambda: (lun,)
    disk.luns()
    disk.close()
    lun.close.assert_called_once_with()


def test_a_leg_that_was_never_reserved_is_dropped_by_a_cancellation() -> None:
    volume, result = owned(SINGLE, ADD_LEG, CANCEL)
    assert result == changes.Cancelled(cancelled=["b", "w"])
    assert (volume.label.stack, volume.label.wwids, volume.changes.describe()) == ("", ("a",), "")


def test_a_mirror_replaces_a_leg_without_a_move_and_releases_it_after_a_cancellation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    volume, _ = owned(MIRROR, REPLACE_LEG)
    assert (volume.changes.describe(), volume.label.joining) == ("c joins, b leaves", ("c",))
    released: list[str] = []
    monkeypatch.setattr(interface, "_release", lambda handle, device, identity: released.append(device))
    volume, _ = owned(MIRROR, REPLACE_LEG, CANCEL)
    assert (volume.label.wwids, volume.label.leaving, released) == (MIRROR.wwids, (), ["/dev/c"])


def test_a_removed_leg_takes_the_witness_along_and_the_command_can_be_repeated() -> None:
    remove = changes.ChangeLuns(volume="v1", leaves="b")
    assert owned(MIRROR, remove, remove)[0].label.leaving == ("b", "w")
    assert owned(SINGLE, remove)[0].label == SINGLE


def test_a_last_leg_is_served_as_a_mirror_until_it_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MirrorDevice, "assembled", lambda self: True)
    volume, result = owned(SINGLE, CANCEL)
    assert result == changes.Cancelled(cancelled=[])
    assert volume.changes.describe() == "it becomes a plain volume on its last leg at the next move"
    assert volume.changes.needs_move() and volume.changes.growth_blocker(SINGLE)
    assert volume.storage.is_replaced_by(found(SINGLE), SINGLE)


def test_a_mirror_follows_its_devices_and_a_single_lun_is_replaced_when_its_device_changes() -> None:
    for label, replaced in ((MIRROR, False), (SINGLE, True)):
        storage = owned(label)[0].storage
        moved = replace(found(label), devices={**found(label).devices, "a": "/dev/other"})
        assert storage.is_replaced_by(moved, label) is replaced
        storage.refresh(moved)
        assert (storage.luns is moved) is not replaced


@pytest.mark.parametrize(("uuid", "new"), [(SINGLE.volume_uuid, False), ("another", True)])
def test_a_mirror_with_an_older_label_replaces_a_plain_volume_only_if_it_is_another_one(uuid, new):
    """A name that is used again begins with low epochs."""
    older = found(replace(MIRROR, volume_uuid=uuid))
    assert owned(SINGLE)[0].storage.is_replaced_by(older, replace(SINGLE, epoch=SINGLE.epoch + 9)) is new


def test_a_new_leg_with_a_vote_is_named_before_a_cancellation_removes_it():
    begun = members.planned(MIRROR, {"c": MirrorMember(SIZE, BLANK)}, {"b"})
    lvm = replace(label_for("a", "b"), stack="lvm", leaving=("b",))
    labels = begun, replace(begun, joining=()), lvm
    assert [change_rules.withdrawn_voters(label) for label in labels] == [(), ("c",), ()]


def test_only_a_mirror_can_be_tuned() -> None:
    tune = changes.TuneMirror(volume="v1", sites={"b": "east"}, copy_mb_s=7)
    label = owned(MIRROR, tune)[0].storage.disk.handle.label  # type: ignore[union-attr]
    assert label is not None and (label.sites, label.copy_mb_s) == (("", "east", ""), 7)
    with pytest.raises(RequestRefused, match="not a leg of a mirror"):
        owned(SINGLE, tune)


@pytest.mark.parametrize(("label", "action", "reason"), [(SINGLE, "start", "no legs"), (MIRROR, "repair", "action")])
def test_a_comparison_needs_a_mirror_and_a_known_action(label: Label, action: str, reason: str) -> None:
    with pytest.raises(RequestRefused, match=reason):
        owned(label, changes.CompareLegs(volume="v1", compare=action))


def leg_sizes(**sizes: int) -> dict[str, change_rules.LegSize]:
    return {wwid: change_rules.LegSize(disk_bytes=size, data_bytes=size - SIZE + 9) for wwid, size in sizes.items()}


def test_a_mirror_grows_to_its_smaller_leg_once() -> None:
    sizes = leg_sizes(a=3 * SIZE, b=2 * SIZE)
    label = change_rules.grown(sizes, MIRROR)
    assert (label.data_bytes, label.sizes) == (SIZE + 9, (3 * SIZE, 2 * SIZE, SIZE))
    assert change_rules.grown(sizes, label) is label
    assert change_rules.grown(leg_sizes(a=SIZE, b=SIZE), MIRROR) is MIRROR


@pytest.mark.parametrize(
    ("label", "size_of_b", "reason"),
    [
        (MIRROR, SIZE, "the leg b of volume v1 has not grown"),
        (MIRROR, 501 << 40, "at most 500 TiB"),
        (members.changed(MIRROR, ["b"], state=BLANK), 2 * SIZE, "the leg b of volume v1 is not complete"),
        (replace(MIRROR, leaving=("b",)), 2 * SIZE, "another change"),
    ],
)
def test_a_mirror_that_cannot_grow_says_why(label: Label, size_of_b: int, reason: str) -> None:
    with pytest.raises(RequestRefused, match=reason):
        change_rules.grown(leg_sizes(a=501 << 40, b=size_of_b), label)


def test_a_mirror_is_mounted_through_its_own_device() -> None:
    spec = owned(MIRROR)[0].storage.service_spec(MIRROR, 1)
    assert spec.device.startswith("/dev/") and spec.device not in found(MIRROR).devices.values()
    assert (len(spec.room.partitions), spec.room.offset) == (1, 0)


@pytest.mark.parametrize("growth", [changes.Grow(volume="v1"), changes.ChangeLuns(volume="v1", joins=("b",))])
def test_a_file_system_with_recorded_errors_does_not_begin_to_grow(monkeypatch, growth):
    service = FakeService(usage=lambda: SimpleNamespace(errors=1))
    monkeypatch.setattr("hactl.volume.steps.executor.Executor._made", lambda self: service)
    with pytest.raises(RequestRefused, match=r"recorded errors.*hactl volume check v1 --repair"):
        owned(replace(SINGLE, stack="lvm"), growth)
