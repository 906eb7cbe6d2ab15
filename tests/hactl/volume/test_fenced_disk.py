"""The disk of one volume as hactld uses it: what it removes, what it reports, when it refuses."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from fencing.devices.multipath import MultipathPort
from fencing.errors import NOT_READY, LabelError, NotDelivered, SharedNexus
from fencing.model import Identity, Key, show_key
from fencing.testing.fake import FakeLogicalUnit, fake_lun, seed_label
from hactl.volume.record import Records
from hactl.volume.state_machine.machine import Volume
from hactl.volume.storage import fenced_disk
from hactl.volume.storage.fenced_disk import FencedDisk, HandleLost
from hactl.volume.timeline import HostClock
from tests.fencing.conftest import CLUSTER, label_for


class Node:
    """One node's FencedDisk on a shared unit."""

    def __init__(self, unit: FakeLogicalUnit, number: int, folder: Path, port: bytes = b"") -> None:
        self.now_s = 0.0
        self.identity = Identity(cluster_uuid=CLUSTER, node=number, node_name=f"n{number}")
        self.disk = FencedDisk(
            volume="v1",
            find=lambda: (fake_lun(unit, port or f"n{number}".encode()),),
            identity=self.identity,
            records=Records(folder / f"n{number}/stable", folder / f"n{number}/boot"),
            machine=lambda: Volume(name="v1", mine=True),
            clock=HostClock(monotonic_s=lambda: self.now_s, unix_ms=lambda: 0.0, pause_s=lambda seconds: None),
        )

    @property
    def key(self) -> Key:
        assert self.disk.handle is not None
        return self.disk.handle.key


@pytest.fixture
def unit() -> FakeLogicalUnit:
    made = FakeLogicalUnit(name="naa.1")
    seed_label(made, label_for("naa.1"))
    return made


def test_a_registration_that_came_late_is_removed_and_reported_with_its_node(
    unit: FakeLogicalUnit, tmp_path: Path, caplog
) -> None:
    old, owner = Node(unit, 1, tmp_path), Node(unit, 2, tmp_path)
    old.disk.acquire()
    owner.disk.acquire()
    unit.connect(b"n1/late").register(0, old.key.value)
    owner.disk.verify()
    assert unit.state().exclusive_to(owner.key.value)
    [line] = caplog.messages
    assert f"key={old.key} node=1 epoch=1" in line and "removed" in line
    with pytest.raises(HandleLost):
        old.disk.verify()


def test_a_key_of_a_takeover_under_way_is_removed_only_after_a_while(
    unit: FakeLogicalUnit, tmp_path: Path, caplog
) -> None:
    owner = Node(unit, 1, tmp_path)
    owner.disk.acquire()
    newer = Identity(cluster_uuid=CLUSTER, node=3, node_name="n3").key(9)
    unit.connect(b"n3").register(0, newer.value)
    for owner.now_s in (1.0, fenced_disk.TAKEOVER_S):
        owner.disk.verify()
        assert newer.value in unit.state().keys and caplog.messages == []
    owner.now_s = 1.0 + fenced_disk.TAKEOVER_S
    owner.disk.verify()
    assert unit.state().exclusive_to(owner.key.value) and "node=3 epoch=9" in caplog.messages[0]


def test_a_key_of_another_tool_beside_the_owner_is_reported_once_and_stays(
    unit: FakeLogicalUnit, tmp_path: Path, caplog
) -> None:
    owner = Node(unit, 1, tmp_path)
    owner.disk.acquire()
    unit.connect(b"other").register(0, 0xABCD0001)
    for owner.now_s in (1.0, 2.0, 100.0):
        owner.disk.verify()
    assert 0xABCD0001 in unit.state().keys
    [line] = caplog.messages
    assert show_key(0xABCD0001) in line and "fence_scsi" in line and "can write to the disk" in line


def test_a_node_behind_the_owners_port_is_not_ready_also_after_the_owner_was_fenced(
    unit: FakeLogicalUnit, tmp_path: Path
) -> None:
    """When a third node took over, nothing on the disk shows any more that a late write of n1 would pass as n2's."""
    first, twin, third = Node(unit, 1, tmp_path), Node(unit, 2, tmp_path, port=b"n1"), Node(unit, 3, tmp_path)
    first.disk.acquire()
    with pytest.raises(SharedNexus, match="sees this node and node 1 as one initiator"):
        twin.disk.check()
    assert first.disk.check().volume == third.disk.check().volume == "v1"
    first.disk.verify()
    third.disk.acquire()
    for attempt in (twin.disk.check, twin.disk.acquire):
        with pytest.raises(SharedNexus, match="sees this node and node 1 as one initiator"):
            attempt()
    third.disk.verify()


def test_the_next_hactld_of_this_boot_knows_where_the_records_of_clients_are(
    unit: FakeLogicalUnit, tmp_path: Path
) -> None:
    owner = Node(unit, 1, tmp_path)
    owner.disk.acquire()
    before = owner.disk.records.held()["v1"]
    owner.disk.note(lambda label: replace(label, records_apart=True))
    after = owner.disk.records.held()["v1"]
    assert (before.label.records_apart, after.label.records_apart) == (False, True)
    assert owner.disk.handle is not None and owner.disk.handle.label == after.label
    assert (after.key, after.order) == (before.key, before.order)
    found = owner.disk.luns()[0].labels.read()
    assert found is not None and found.copies[0] and found.copies[1], (
        "an older hactl refuses a disk with one newer copy"
    )
    assert found.copies[0].records_apart and found.copies[1].records_apart


@pytest.mark.parametrize("since", ["a stop", "some seconds"])
def test_a_node_is_not_ready_for_a_set_with_a_restored_lun(tmp_path: Path, since: str) -> None:
    units = [FakeLogicalUnit(name=f"naa.{index}") for index in range(2)]
    for each in units:
        seed_label(each, label_for("naa.0", "naa.1"))
    owner, backup = (Node(units[0], number, tmp_path) for number in (1, 2))
    owner.disk.find = lambda: tuple(fake_lun(each, b"n1") for each in units)
    backup.disk.find = lambda: tuple(fake_lun(each, b"n2") for each in units)
    owner.disk.acquire()
    snapshot = dict(units[1].blocks)
    if since == "a stop":
        owner.disk.release()
    else:
        for owner.now_s in (2.0, 4.0, 6.0):
            owner.disk.tend_labels()
    backup.disk.check()
    units[1].blocks = snapshot
    with pytest.raises(LabelError, match=r"naa\.1 has older data"):
        backup.disk.check()


@pytest.mark.parametrize("mapped", [True, False])
def test_an_error_of_the_device_is_a_pause_only_below_dm_multipath(unit, tmp_path, mapped):
    disk = Node(unit, 1, tmp_path).disk
    lun = replace(fake_lun(unit, b"n1"), port=MultipathPort("/dev/sda", None, mapped=mapped))
    disk.find = lambda: (lun,)
    disk.luns()
    error = NotDelivered("not ready", device="/dev/sda", operation="read", sense=NOT_READY)
    assert disk.is_unreachable(error) is mapped
