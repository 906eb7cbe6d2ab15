"""The volumes of a node as its disks come, get other names, vanish and fall silent: fake units, real threads."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar
from unittest.mock import AsyncMock

import pytest

from fencing.devices._disk import LABEL_OFFSETS, RECORDS_END, RECORDS_OFFSET
from fencing.label import Disk, Label
from fencing.mirror import members
from fencing.model import Identity
from fencing.port import Lun
from fencing.testing.fake import FakeLogicalUnit, fake_lun
from fs.health.faults import ServiceCheck
from hactl.background import Background
from hactl.cluster.messages import ORDER_NONE, OrderNumber
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings
from hactl.volume import admin, wiring
from hactl.volume.health import upkeep
from hactl.volume.inventory import Inventory
from hactl.volume.local import NodeContext
from hactl.volume.record import Held, Records
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine import VolumePhase
from hactl.volume.storage import disks, lun_set
from hactl.volume.storage.fenced_disk import HandleLost
from hactl.volume.storage.interface import VolumeStorage
from hactl.volume.storage.sets import LunSet
from hactl.volume.timeline import HostClock
from tests.fencing.conftest import CLUSTER, label_for

T = TypeVar("T")
WWIDS = ("naa.1", "naa.2")
LABEL = replace(label_for(*WWIDS), stack="lvm")
IDLE_SERVICE = {"prepare": lambda: None, "check": lambda served: ServiceCheck()}


class Disks:
    """What the kernel lists: WWID -> device. Each question to a disk is noted with its thread; one in `silent` does not
    answer before the test is over."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.names = dict(zip(WWIDS, ("/dev/sda", "/dev/sdb"), strict=True))
        self.labels: dict[str, Label | None] = dict.fromkeys(WWIDS, LABEL)
        self.looks: list[str] = []
        self.opened: list[tuple[str, int]] = []
        self.closed: list[str] = []
        self.fails: set[str] = set()
        self.silent: set[str] = set()
        self.over = threading.Event()
        monkeypatch.setattr(disks, "disks", self.listed)
        monkeypatch.setattr(disks, "look_at", self.look_at)
        monkeypatch.setattr(disks, "ANSWER_S", 0.05)
        monkeypatch.setattr(wiring, "open_lun", self.open)
        monkeypatch.setattr(lun_set, "partition", lambda device, number: f"{device}{number}")
        monkeypatch.setattr(wiring, "VolumeService", lambda spec: SimpleNamespace(**IDLE_SERVICE))

    def listed(self) -> list[Disk]:
        return [Disk(device=name, wwid=wwid, size_bytes=1 << 40, label=None) for wwid, name in self.names.items()]

    def look_at(self, device: str) -> Disk:
        self.looks.append(device)
        self._answer(device)
        [disk] = [disk for disk in self.listed() if disk.device == device]
        return replace(disk, label=self.labels[disk.wwid])

    def open(self, device: str, labelled: bool = True) -> Lun:
        self.opened.append((device, threading.get_ident()))
        self._answer(device)
        if device in self.fails:
            raise OSError(f"{device} cannot be opened")
        [wwid] = [wwid for wwid, name in self.names.items() if name == device]
        lun = fake_lun(FakeLogicalUnit(name=wwid), b"n1")
        lun.port.close = lambda: self.closed.append(device)  # type: ignore[method-assign]
        return lun

    def _answer(self, device: str) -> None:
        if device in self.silent:
            self.over.wait()


@pytest.fixture
def seen(monkeypatch: pytest.MonkeyPatch) -> Iterator[Disks]:
    made = Disks(monkeypatch)
    yield made
    made.over.set()


@pytest.fixture
def node(seen: Disks, tmp_path: Path) -> Inventory:
    identity = Identity(cluster_uuid=CLUSTER, node=1, node_name="n1")
    config = SimpleNamespace(
        cluster=SimpleNamespace(uuid=CLUSTER, timing=SimpleNamespace(fence_early_ms=0, gate_lifetime_s=1)),
        identity=identity,
        me="n1",
    )
    context = NodeContext(
        config=config,  # type: ignore[arg-type]
        records=Records(tmp_path / "stable", tmp_path / "boot"),
        gate=SimpleNamespace(is_open=lambda volume: False),  # type: ignore[arg-type]
        clock=HostClock(monotonic_s=lambda: 0.0, unix_ms=lambda: 0.0, pause_s=lambda seconds: None),
        changed=lambda: None,
        finished=lambda takeover: None,
        forbid=AsyncMock(return_value=""),
        all_read_labels=lambda format: None,
        background=Background(),
    )
    return Inventory(context, found=lambda name, runtime: None)


def storage_of(node: Inventory, luns: LunSet) -> VolumeStorage:
    return wiring.make_volume(node.node, luns, ORDER_NONE, renamed=print).storage


def run(work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """And everything that it set off, but for what waits for a silent disk or for its next turn."""

    async def whole() -> T:
        result = await work()
        for _ in range(20):
            await asyncio.sleep(0.005)
        return result

    return asyncio.run(whole())


def found(node: Inventory, work: Callable[[], Coroutine[Any, Any, None]]) -> list[VolumeRuntime]:
    """The volumes that are new when the work is done."""
    new: list[VolumeRuntime] = []
    node.found = lambda name, runtime: new.append(runtime)
    run(work)
    return new


def held(label: Label = LABEL) -> Held:
    return Held(key=1 << 40, epoch=label.epoch, order=OrderNumber(term=1, number=2), label=label)


def test_a_label_with_a_grace_shorter_than_the_lease_is_served_with_one_that_holds(node: Inventory, caplog) -> None:
    label = replace(LABEL, lease_s=60, grace_s=10)
    spec = storage_of(node, LunSet(label=label, devices={"naa.1": "/dev/sda"})).service_spec(label, 1)
    assert (spec.lease_s, spec.grace_s) == (60, 60)
    assert "grace_s = 10 < lease_s = 60" in caplog.messages[0]


def test_records_lie_on_each_disk_since_any_may_be_replaced(node: Inventory) -> None:
    luns = LunSet(label=LABEL, devices={"naa.1": "/dev/sda", "naa.2": "/dev/sdb"})
    room = storage_of(node, luns).service_spec(luns.label, 1).room
    assert room.partitions == ("/dev/sda1", "/dev/sdb1")
    assert (LABEL_OFFSETS[0] + room.offset, room.size) == (RECORDS_OFFSET, RECORDS_END - RECORDS_OFFSET)


def test_disks_are_asked_and_opened_off_the_event_loop(seen: Disks, node: Inventory) -> None:
    """Opening a hundred of them, or one whose path hangs, must not look like a daemon that hangs."""
    [runtime] = found(node, node.scan)
    assert runtime is node.seen["v1"].runtime
    assert [name for name, _ in seen.opened] == ["/dev/sda", "/dev/sdb"]
    assert threading.get_ident() not in {thread for _, thread in seen.opened}


def test_a_silent_disk_is_asked_once_and_keeps_no_other_waiting(seen: Disks, node: Inventory) -> None:
    seen.names = {"naa.9": "/dev/sd0", **seen.names}
    seen.silent = {"/dev/sd0"}

    async def twice() -> None:
        await node.scan()
        await node.scan()

    [runtime] = found(node, twice)
    assert runtime.name == "v1"
    assert (seen.looks.count("/dev/sd0"), seen.looks.count("/dev/sda")) == (1, 2)
    assert "not known whether it holds a volume" in node.unusable["/dev/sd0"]
    assert node.node.devices["naa.9"] == "/dev/sd0"


def test_a_volume_that_was_held_is_reported_as_held_though_no_disk_answers(seen: Disks, node: Inventory) -> None:
    """What is not reported counts as not held, and another node may then serve it at once."""
    node.node.records.hold("v1", held())
    seen.silent = {"/dev/sda", "/dev/sdb"}
    [runtime] = found(node, node.adopt)
    assert runtime.machine.phase is VolumePhase.ADOPTING
    assert seen.looks == [] and node.reports("")["v1"].holding


def test_a_volume_whose_disk_falls_silent_stays_the_volume_that_it_was(seen: Disks, node: Inventory) -> None:
    async def falls_silent() -> None:
        await node.scan()
        seen.silent = {"/dev/sda"}
        await node.scan()

    run(falls_silent)
    assert node.reports("")["v1"].why != "" and not node.seen["v1"].gone


def test_a_volume_that_was_held_and_whose_disk_is_not_there_is_not_held_any_more(seen: Disks, node: Inventory) -> None:
    node.node.records.hold("v1", held())
    del seen.names["naa.2"]
    assert found(node, node.adopt) == [] and node.reports("") == {}


def test_a_disk_with_another_name_is_taken_into_use_and_reported_as_new(seen: Disks, node: Inventory) -> None:
    """Its runtime is another one: it must learn of the lease and of the leader's order as the first one did."""
    [before] = found(node, node.scan)
    assert found(node, node.scan) == []
    seen.names["naa.2"] = "/dev/sdq"
    [after] = found(node, node.scan)
    assert after is node.seen["v1"].runtime and after is not before
    assert seen.closed == ["/dev/sda", "/dev/sdb"]
    assert tuple(node.seen["v1"].storage.luns.devices.values()) == ("/dev/sda", "/dev/sdq")


def test_a_volume_in_use_keeps_the_devices_that_it_has(seen: Disks, node: Inventory) -> None:
    run(node.scan)
    seen.names["naa.2"] = "/dev/sdq"
    node.seen["v1"].runtime.machine = SimpleNamespace(name="v1", holding=True, phase=VolumePhase.SERVING)  # type: ignore[assignment]
    assert found(node, node.scan) == []
    assert tuple(node.seen["v1"].storage.luns.devices.values()) == ("/dev/sda", "/dev/sdb") and seen.closed == []


def test_a_disk_that_cannot_be_opened_is_named_and_the_others_are_closed(seen: Disks, node: Inventory) -> None:
    seen.fails = {"/dev/sdb"}
    run(node.scan)
    report = node.reports("")["v1"]
    assert (report.ready, report.why, seen.closed) == (False, "/dev/sdb cannot be opened", ["/dev/sda"])


OTHER = replace(label_for("naa.8"), volume_uuid="0-another-one")


@pytest.mark.parametrize("first", [True, False], ids=["listed first", "listed last"])
def test_of_two_volumes_of_one_name_both_are_reported_and_the_one_in_use_is_kept(
    seen: Disks, node: Inventory, first: bool
) -> None:
    node.node.records.hold("v1", held())
    other = {"naa.8": "/dev/sdh"}
    seen.names = {**other, **seen.names} if first else {**seen.names, **other}
    seen.labels["naa.8"] = OTHER

    run(node.scan)
    report = node.reports("")["v1"]
    assert (report.uuid, report.holding) == (LABEL.volume_uuid, True)
    assert report.claims == {
        LABEL.volume_uuid: "naa.1 = /dev/sda, naa.2 = /dev/sdb",
        OTHER.volume_uuid: "naa.8 = /dev/sdh",
    }


def test_the_other_volume_of_a_name_takes_its_place_once_the_first_is_gone(seen: Disks, node: Inventory) -> None:
    run(node.scan)
    seen.names = {"naa.8": "/dev/sdh"}
    seen.labels["naa.8"] = OTHER
    run(node.scan)
    assert node.reports("")["v1"].claims == {OTHER.volume_uuid: "naa.8 = /dev/sdh"}


@pytest.mark.parametrize(("phase", "looks"), [(VolumePhase.WAITING, True), (VolumePhase.SUSPENDED, False)])
def test_a_taker_looks_at_its_disks_while_its_state_machine_does_not(
    node: Inventory, monkeypatch: pytest.MonkeyPatch, phase: VolumePhase, looks: bool
) -> None:
    """Or a registration that came after the acquisition could write for as long as the old lease runs."""
    monkeypatch.setattr(upkeep, "POLL_EVERY_S", 0.001)
    verified: list[None] = []

    async def take() -> None:
        await node.scan()
        [each] = node.seen.values()
        monkeypatch.setattr(each.storage.disk, "verify", lambda: verified.append(None))
        monkeypatch.setattr(each.runtime, "machine", SimpleNamespace(holding=True, phase=phase))

    run(take)
    assert bool(verified) == looks


def test_a_scan_that_fails_is_a_problem_and_changes_nothing(
    seen: Disks, node: Inventory, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(node.scan)
    with monkeypatch.context() as broken:
        broken.setattr(disks, "disks", lambda: [][0])
        assert found(node, node.scan) == [] and "v1" in node.seen
        assert "scanning the disks" in node.node.background.problems()[0]
    run(node.scan)
    assert node.node.background.problems() == []


def test_a_volume_is_looked_after_again_when_one_turn_failed(node: Inventory, monkeypatch: pytest.MonkeyPatch) -> None:
    """The task ended, and the volume stayed unready until hactld was restarted."""
    monkeypatch.setattr(upkeep, "POLL_EVERY_S", 0.001)
    checks: list[None] = []

    async def check(volume: object) -> None:
        checks.append(None)
        raise RuntimeError("a fault of ours")

    monkeypatch.setattr(upkeep, "_check_readiness", check)
    run(node.scan)
    assert len(checks) > 1 and "checking volume v1" in node.node.background.problems()[0]


def test_a_volume_is_forgotten_only_when_somebody_removed_it(seen: Disks, node: Inventory) -> None:
    """Labels that vanish by themselves are a fault, and people must hear of it."""
    run(node.scan)
    seen.labels = dict.fromkeys(WWIDS, None)
    run(node.scan)
    assert node.reports("")["v1"].ready is False
    node.rescan(LABEL.volume_uuid)
    run(node.scan)
    assert node.reports("") == {}


RENAMED = replace(LABEL, volume="w1", seq=LABEL.seq + 1)


def test_a_backup_lists_a_volume_under_its_new_name_and_uses_no_epoch_again(seen: Disks, node: Inventory) -> None:
    async def see() -> None:
        while "v1" not in node.seen:  # a busy machine answers later than the scan waits
            await node.scan()

    run(see)
    node.node.records.intend("v1", 77)
    seen.labels = dict.fromkeys(WWIDS, RENAMED)
    [runtime] = found(node, node.scan)
    assert (runtime.name, list(node.reports("")), node.node.records.floor("w1")) == ("w1", ["w1"], 77)
    assert seen.closed == ["/dev/sda", "/dev/sdb"]


def test_a_volume_in_use_is_reported_under_its_new_name_and_keeps_its_mount_point(seen: Disks, node: Inventory) -> None:
    """Also over a restart of hactld: its records have the name under which it was taken."""
    node.node.records.hold("v1", held())
    seen.labels = dict.fromkeys(WWIDS, RENAMED)

    async def restart() -> None:
        await node.adopt()
        await node.scan()

    [before, after] = found(node, restart)
    assert before is after is node.seen["w1"].runtime
    assert (after.name, list(node.reports(""))) == ("v1", ["w1"])


def test_the_name_of_another_volume_is_not_taken(seen: Disks, node: Inventory) -> None:
    node.node.records.hold("v1", held())
    seen.names["naa.8"] = "/dev/sdh"
    seen.labels["naa.8"] = replace(OTHER, volume="w1")
    run(node.adopt)
    run(node.scan)
    seen.labels |= dict.fromkeys(WWIDS, RENAMED)
    run(node.scan)
    assert sorted(node.reports("")) == ["v1", "w1"]


@pytest.mark.parametrize(
    ("phase", "clients", "force", "why"),
    [
        (VolumePhase.SERVING, ("10.77.1.21",), False, "10.77.1.21 still use"),
        (VolumePhase.RECLAIMING, (), False, "still reclaiming"),
        (VolumePhase.SERVING, ("10.77.1.21",), True, "holding the reservation"),
        (VolumePhase.SERVING, (), False, "holding the reservation"),
    ],
)
def test_an_address_is_given_up_only_when_no_client_uses_it(
    node: Inventory, phase: VolumePhase, clients: tuple[str, ...], force: bool, why: str
) -> None:
    labelled = {"address": "10.77.1.52/24,10.77.1.50/24"}
    service = SimpleNamespace(
        clients_of=lambda served: clients if str(*served) == "10.77.1.50/24" else (), allow=lambda clients, served: None
    )
    change = ChangeSettings(volume="v1", address="10.77.1.52/24", force=force)
    refuse(node, change, why, phase=phase, service=service, labelled=labelled)


@pytest.mark.parametrize(
    ("phase", "times", "why"),
    [
        (VolumePhase.SERVING, {"grace_s": 10}, "an NFS lease of 60 s until the volume moves"),
        (VolumePhase.SERVING, {"lease_s": 10, "grace_s": 10}, "an NFS lease of 60 s until the volume moves"),
        (VolumePhase.RECLAIMING, {"grace_s": 70}, "still reclaiming"),
        (VolumePhase.SERVING, {"grace_s": 70}, "holding the reservation"),
        (VolumePhase.SERVING, {"lease_s": 10}, "holding the reservation"),
    ],
)
def test_the_next_server_waits_as_long_as_the_lease_that_clients_have(
    node: Inventory, phase: VolumePhase, times: dict[str, int], why: str
) -> None:
    """Whatever the label says by now: the last change may not have moved the volume."""
    service = SimpleNamespace(lease_s=lambda: 60, allow=lambda clients, served: None)
    change = ChangeSettings(volume="v1", **times)
    refuse(node, change, why, phase=phase, service=service, labelled={"lease_s": 20, "grace_s": 80})


def refuse(
    node: Inventory, change: ChangeSettings, why: str, *, phase: VolumePhase, service: object, labelled: dict[str, Any]
) -> None:
    """Without a handle nothing is written: a change that is not refused gets as far as that."""

    async def begin() -> None:
        await node.scan()
        each = node.seen["v1"]
        each.label = replace(each.label, **labelled)
        each.runtime.machine = SimpleNamespace(name="v1", holding=True, phase=phase)  # type: ignore[assignment]
        each.runtime.executor._service = service  # type: ignore[assignment]
        with pytest.raises(HaError, match=why):
            await admin.change(node.served("v1"), change)

    run(begin)


def test_a_node_that_does_not_serve_the_volume_refuses_requests(node: Inventory) -> None:
    run(node.scan)
    for name in ("v1", "v2"):
        with pytest.raises(HaError, match=f"n1 does not serve volume {name}"):
            node.served(name)


def test_a_volume_gets_snapshots_only_when_every_node_could_release_it(node: Inventory) -> None:
    """Until then nothing is written, which would take a handle here."""

    async def note() -> None:
        await node.scan()
        each = node.seen["v1"]
        await admin._note_snapshots(each, False)
        for known, why in ((None, "older release"), (False, "older release"), (True, "holding the reservation")):
            node.node.all_read_labels = lambda format, known=known: known
            with pytest.raises((HaError, HandleLost), match=why):
                await admin._note_snapshots(each, True)

    run(note)


@pytest.mark.parametrize(("uuid", "new"), [(LABEL.volume_uuid, False), ("another", True)])
def test_a_mirror_with_an_older_label_replaces_a_plain_volume_only_if_it_is_another_one(
    node: Inventory, uuid: str, new: bool
) -> None:
    """A name that is used again begins with low epochs."""
    known = storage_of(node, LunSet(label=LABEL, devices={}))
    label = members.with_members(LABEL, members.of(LABEL), volume_uuid=uuid, data_bytes=1)
    mirror = LunSet(label=label, devices=dict.fromkeys(label.wwids, "/dev/sda"))
    assert known.is_replaced_by(mirror, replace(LABEL, epoch=LABEL.epoch + 9)) is new
