"""LUNs are added and replaced while nodes end at every single command: no set is ever split, nothing is left behind."""

from __future__ import annotations

import asyncio
import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest

from fencing import _format, _lost_luns
from fencing.acquisition._threads import Threads
from fencing.acquisition.spread import in_turn
from fencing.errors import FencingError, FormatRefused
from fencing.label import Disk, FoundLabel, Label
from fencing.model import Identity
from fencing.port import Lun
from fencing.testing.fake import FakeLabels, FakeLogicalUnit, fake_lun, seed_label
from fencing.testing.faulty import Crash, Fault, faulty_lun
from fs.errors import NotPossible
from fs.stack import Stack
from hactl.errors import HaError, RequestRefused
from hactl.protocol.changes import ChangeLuns
from hactl.volume.changes import interface, lun_set
from hactl.volume.record import Records
from hactl.volume.state_machine.machine import Volume
from hactl.volume.storage.fenced_disk import FencedDisk, HandleLost
from hactl.volume.storage.interface import VolumeStorage
from hactl.volume.storage.sets import LunSet, gather
from hactl.volume.timeline import HostClock
from tests.fencing.conftest import CLUSTER, label_for
from tests.hactl.volume.fake_service import FakeService
from tests.sim.conftest import take_shortcuts  # noqa: F401

T = TypeVar("T")
SIZE = 1 << 30
OLD = ("naa.1", "naa.2")
NEW = "naa.0"
"""Before the others, so that contenders meet on another LUN than before."""


@dataclass
class Storage:
    """What several nodes see. `data`: the LUNs that LVM or md use, as is written there."""

    units: dict[str, FakeLogicalUnit]
    data: set[str] = field(default_factory=lambda: set(OLD))
    left: int = -1
    """How many more changes of anything are carried out before the node ends; -1: it does not."""
    after: bool = False

    def choose(self, operation: str, changes: bool) -> Fault:
        if not changes or self.left < 0:
            return Fault.NONE
        self.left -= 1
        if self.left >= 0:
            return Fault.NONE
        return Fault.CRASH_AFTER if self.after else Fault.CRASH_BEFORE

    @contextmanager
    def change(self) -> Iterator[None]:
        """Something else than a command to a disk."""
        fault = self.choose("", True)
        if fault is Fault.CRASH_BEFORE:
            raise Crash
        yield
        if fault is Fault.CRASH_AFTER:
            raise Crash

    def sets(self) -> LunSet:
        """As a node finds them."""
        disks = [Disk(device=f"/dev/{wwid}", wwid=wwid, size_bytes=SIZE, label=self.label(wwid)) for wwid in self.units]
        [luns] = gather(disks, CLUSTER)[0].values()
        return luns

    def label(self, wwid: str) -> Label | None:
        found = FakeLabels(self.units[wwid], b"x").read()
        return found.label if found else None


class ReadBefore(FakeLabels):
    """The first answer is what was there when this node began."""

    def __init__(self, unit: FakeLogicalUnit, nexus: bytes) -> None:
        super().__init__(unit, nexus)
        self._answers = [super().read()]

    def read(self) -> FoundLabel | None:
        return self._answers.pop() if self._answers else super().read()


@dataclass
class Node(FakeService):
    """A node that takes the volume as it finds it, and what its executor does."""

    storage: Storage
    number: int
    folder: Path
    luns: LunSet
    disk: FencedDisk = field(init=False)
    change: lun_set.LunSetChanges = field(init=False)

    def __post_init__(self) -> None:
        identity = Identity(cluster_uuid=CLUSTER, node=self.number, node_name=f"n{self.number}")
        self.disk = FencedDisk(
            volume="v1",
            find=lambda: tuple(self.open(device) for device in self.luns.devices.values()),
            identity=identity,
            records=Records(self.folder / f"n{self.number}/stable", self.folder / f"n{self.number}/boot"),
            machine=lambda: Volume(name="v1", mine=True),
            clock=HostClock(monotonic_s=lambda: 0.0, unix_ms=lambda: 0.0, pause_s=lambda seconds: None),
        )
        self.change = lun_set.LunSetChanges(
            storage=VolumeStorage(luns=self.luns, disk=self.disk),
            executor=self,  # type: ignore[arg-type]
            listed=lambda: {wwid: f"/dev/{wwid}" for wwid in self.storage.units},
        )

    def begin(self, new: str, old: str) -> None:
        asyncio.run(self.change.begin(ChangeLuns(volume="v1", joins=(new,), leaves=old)))

    def open(self, device: str) -> Lun:
        unit = self.storage.units[device.removeprefix("/dev/")]
        return faulty_lun(fake_lun(unit, f"n{self.number}".encode()), self.storage.choose)

    async def on_disk(self, call: Callable[[], T]) -> T:
        return call()

    async def on_long(self, call: Callable[[Any], T]) -> T:
        return call(self)

    @property
    def spec(self) -> SimpleNamespace:
        """Of the service. The members have the names of their LUNs."""
        return SimpleNamespace(stack=Stack.of("lvm", "v1", "0", tuple(self.luns.devices)))

    def settle(self) -> str:
        """Of the service: LVM takes the new LUN, then moves the data, then gives the old one up."""
        assert self.disk.handle is not None and self.disk.handle.label is not None
        label = self.disk.handle.label
        assert self.storage.data <= self.change.storage.taken, "a LUN with data is not this node's"
        for wwid in set(label.wwids) - set(label.leaving):
            with self.storage.change():
                self.storage.data.add(wwid)
        for wwid in label.leaving:
            with self.storage.change():
                self.storage.data.discard(wwid)
        return ""


@dataclass
class FakeAssembly:
    storage: Storage
    stack: Stack

    def withdrawable(self) -> tuple[str, ...]:
        if not set(self.stack.leaving) <= self.storage.data:
            raise NotPossible("v1", "too late", "let it finish")
        return self.stack.joining

    def settle(self) -> str:
        with self.storage.change():
            self.storage.data -= set(self.stack.leaving)
        return ""


def open_as(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (_format, _lost_luns):
        monkeypatch.setattr(module, "open_lun", node.open)


def in_one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands then reach the disks in a fixed order. The records need no fsync, since no real host crashes."""
    monkeypatch.setattr(Threads, "__call__", lambda self, tasks: in_turn(tasks))
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


@pytest.fixture
def storage(monkeypatch: pytest.MonkeyPatch) -> Storage:
    in_one_thread(monkeypatch)
    made = Storage({wwid: FakeLogicalUnit(name=wwid, size_bytes=SIZE) for wwid in (NEW, *OLD)})
    label = replace(label_for(*OLD), stack="lvm", sizes=(SIZE, SIZE), member=0)
    for wwid in OLD:
        seed_label(made.units[wwid], label)

    def blank(device: str) -> None:
        with made.change():
            made.units[device.removeprefix("/dev/")].blocks.clear()

    def make_partitions(device: str, *, with_data: bool, at_least: int) -> None:
        with made.change():
            pass

    def refuse_full(device: str, lun: Lun, needed: int) -> None:
        if lun.labels.read() is not None:
            raise HaError(f"{device} is not empty")

    def erase_labels(lun: Lun) -> None:
        blank(f"/dev/{lun.wwid}")

    monkeypatch.setattr(_format, "erase_labels", erase_labels)
    monkeypatch.setattr(lun_set, "Assembly", lambda stack: FakeAssembly(made, stack))
    for module in (lun_set, _lost_luns):
        monkeypatch.setattr(module, "refuse_misfit", lambda *args: SIZE)
        monkeypatch.setattr(module, "partition_disk", make_partitions)
    for module in (interface, _lost_luns):
        monkeypatch.setattr(module, "blank", blank)
        monkeypatch.setattr(module, "refuse_full", refuse_full)
        monkeypatch.setattr(module, "erase_labels", erase_labels)
    return made


def take(storage: Storage, number: int, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    node = Node(storage, number, folder, storage.sets())
    for module in (interface, lun_set):
        monkeypatch.setattr(module, "open_lun", node.open)
    assert node.luns.gone == ""
    node.disk.acquire()
    assert storage.data <= node.change.storage.taken, "a LUN with data was left out"
    return node


def carry_on(storage: Storage, node: Node, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    """As servers and `hactl` do: until nothing is under way."""
    for number in range(node.number + 1, node.number + 8):
        for _ in range(3):
            asyncio.run(node.change.start_next_step())
        if not node.change.describe():
            return node
        assert node.change.needs_move(), node.change.describe()
        node = take(storage, number, folder, monkeypatch)
    raise AssertionError(f"it never ends: {node.change.describe()}")


def all_of_it(storage: Storage, node: Node, wanted: set[str]) -> None:
    """Afterwards the volume is on these LUNs, and the others are as new."""
    assert storage.data == wanted == set(storage.sets().devices) and node.change.storage.taken == wanted
    assert not storage.sets().label.luns_changing
    for wwid, unit in storage.units.items():
        if wwid in wanted:
            assert node.disk.handle is not None and unit.state().exclusive_to(node.disk.handle.key.value)
        else:
            assert not unit.state().registrants and unit.type is None and not unit.blocks, f"{wwid} is left behind"


CHANGES = {"added": ("", {NEW, *OLD}), "in place of another": ("naa.1", {NEW, "naa.2"})}


@pytest.mark.parametrize("after", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("change", CHANGES)
def test_whoever_comes_next_goes_on_or_takes_it_back_wherever_a_node_ends(
    storage: Storage, change: str, after: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every command of the change is once the last one of its node. A node that had read the labels before the change
    never gets the volume without a LUN that has data."""
    old, changed = CHANGES[change]
    first = {wwid: replace(unit, blocks=dict(unit.blocks)) for wwid, unit in storage.units.items()}
    ends: list[set[str]] = []
    for steps in range(200):
        storage.units = {
            wwid: replace(unit, registrations={}, blocks=dict(unit.blocks)) for wwid, unit in first.items()
        }
        storage.data, storage.left, storage.after = set(OLD), -1, after
        folder = tmp_path / f"{steps}"
        server, outdated = take(storage, 1, folder, monkeypatch), Node(storage, 60, folder, storage.sets())
        outdated.disk._opened = tuple(
            replace(lun, labels=ReadBefore(storage.units[lun.wwid], b"n60")) for lun in outdated.disk.luns()
        )
        storage.left = steps
        try:
            server.begin(NEW, old)
            carry_on(storage, server, folder, monkeypatch)
        except Crash:
            pass
        ended, storage.left = storage.left < 0, -1
        try:
            outdated.disk.acquire()
        except (FencingError, HandleLost):
            pass
        else:
            assert storage.data <= outdated.change.storage.taken, f"after {steps} steps"
        node = carry_on(storage, take(storage, 20, folder, monkeypatch), folder, monkeypatch)
        ends.append(set(storage.data))
        all_of_it(storage, node, changed if len(storage.data - set(OLD)) else set(OLD))
        if not ended:
            assert steps > 15 and ends[0] == set(OLD) and ends[-1] == changed
            return
    raise AssertionError("the change never ends")


@pytest.mark.parametrize(
    ("label", "new", "old", "says"),
    [
        ({"stack": ""}, "naa.0", "", "created with --stack"),
        ({"stack": "lvm-stripe"}, "naa.0", "", "enlarge each of them"),
        ({"stack": "md"}, "naa.0", "", "enlarge each of them"),
        ({}, "naa.0", "naa.7", "not on naa.7"),
        ({}, "naa.2", "naa.1", "already belongs to volume v1"),
        ({"joining": ("naa.2",)}, "naa.0", "", "another change"),
        ({}, "naa.9", "", "does not see naa.9"),
    ],
)
def test_what_a_volume_cannot_do_is_refused_before_anything_changes(
    storage: Storage,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    label: dict[str, Any],
    new: str,
    old: str,
    says: str,
) -> None:
    for wwid in OLD:
        seed_label(storage.units[wwid], replace(label_for(*OLD), **{"stack": "lvm", **label}))
    server = take(storage, 1, tmp_path, monkeypatch)
    before = [unit.fingerprint() for unit in storage.units.values()]
    with pytest.raises(RequestRefused, match=says):
        server.begin(new, old)
    assert [unit.fingerprint() for unit in storage.units.values()] == before


def test_a_change_that_was_begun_can_be_asked_for_again(
    storage: Storage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = take(storage, 1, tmp_path, monkeypatch)
    server.begin(NEW, "naa.1")
    said = server.change.describe()
    assert said == "naa.0 joins, naa.1 leaves: continues when the volume moves"
    server.begin(NEW, "naa.1")
    asyncio.run(server.change.start_next_step())
    assert server.change.describe() == said


@pytest.mark.parametrize("after", [False, True], ids=["before", "after"])
def test_a_mirror_gets_another_lun_for_one_that_is_gone_wherever_the_command_ends(
    storage: Storage, after: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When the lost one is back, it is no part of any volume."""
    first = {wwid: replace(unit, blocks=dict(unit.blocks)) for wwid, unit in storage.units.items()}
    for steps in range(100):
        storage.units = {
            wwid: replace(unit, registrations={}, blocks=dict(unit.blocks)) for wwid, unit in first.items()
        }
        storage.data, storage.left, storage.after = set(OLD), -1, after
        folder = tmp_path / f"{steps}"
        take(storage, 1, folder, monkeypatch)
        lost = storage.units.pop("naa.2")
        by = Node(storage, 50, folder, storage.sets())
        open_as(by, monkeypatch)
        replaced = partial(_lost_luns.replace_lost, ["/dev/naa.1"], "naa.2", f"/dev/{NEW}", by.disk.identity, floor=0)
        storage.left = steps
        with suppress(Crash):
            replaced(intent=lambda epoch: None)
        ended, storage.left = storage.left < 0, -1
        if storage.sets().gone:
            replaced(intent=lambda epoch: None)
        storage.data = {"naa.1"}
        node = carry_on(storage, take(storage, 20, folder, monkeypatch), folder, monkeypatch)
        storage.units["naa.2"] = lost
        node.change.left = frozenset(storage.sets().left)
        assert node.change.left == {"naa.2"}
        for _ in range(3):
            asyncio.run(node.change.start_next_step())
        all_of_it(storage, node, {NEW, "naa.1"})
        if not ended:
            assert steps > 10
            return
    raise AssertionError("the change never ends")


def test_a_disk_that_another_node_uses_meanwhile_is_not_lost(
    storage: Storage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What that node wrote last may be there alone."""
    take(storage, 1, tmp_path, monkeypatch)
    lost = storage.units.pop("naa.2")
    by = Node(storage, 50, tmp_path, storage.sets())
    open_as(by, monkeypatch)

    def return_and_serve(epoch: int) -> None:
        storage.units["naa.2"] = lost
        take(storage, 2, tmp_path, monkeypatch)

    with pytest.raises(FormatRefused, match="a node has acquired volume v1 in the meantime"):
        _lost_luns.replace_lost(
            ["/dev/naa.1"], "naa.2", f"/dev/{NEW}", by.disk.identity, floor=10, intent=return_and_serve
        )
    assert storage.sets().label.wwids == OLD


def test_a_removal_goes_on_wherever_it_ended(storage: Storage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """On some LUNs of a set there may be no label any more; none is reserved without one."""
    first = {wwid: replace(storage.units[wwid], blocks=dict(storage.units[wwid].blocks)) for wwid in OLD}
    by = Node(storage, 2, tmp_path, storage.sets())
    open_as(by, monkeypatch)

    def remove() -> None:
        devices = list(storage.sets().devices.values())
        with _format.stopped_volume(
            devices, by.disk.identity, floor=0, intent=lambda epoch: None, whole=False
        ) as owned:
            _format.remove_volume(owned[1], devices, emptied=False)

    for steps, after in itertools.product(range(40), (False, True)):
        storage.units = {
            wwid: replace(unit, registrations={}, blocks=dict(unit.blocks)) for wwid, unit in first.items()
        }
        storage.left, storage.after = steps, after
        with suppress(Crash):
            remove()
        ended, storage.left = storage.left < 0, -1
        for unit in storage.units.values():
            assert unit.blocks or not unit.registrations, f"{unit.name} is reserved for nothing after {steps} steps"
        if any(unit.blocks for unit in storage.units.values()):
            remove()
        assert not any(unit.blocks or unit.registrations for unit in storage.units.values())
    assert not ended
