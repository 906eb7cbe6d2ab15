"""Mirrors under misfortune: `python -m tests.sim.mirror SEEDS`.

The shipped handle and keeper run on fake LUNs, over a model of md and its guards. There is no leader and no lease: any
node may take the volume at any time, so the disks alone must keep the promise. Every thread stops before each command,
and the seed says which one goes on.
"""

from __future__ import annotations

import copy
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from random import Random
from typing import Any
from unittest.mock import patch

from greenlet import getcurrent, greenlet

from fencing import label as labels
from fencing.errors import FencingError, LostRace
from fencing.label import Label, age
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, STALE, WITNESS, MirrorMember
from fencing.mirror.quorum import Lane, MirrorHandle, MirrorPorts
from fencing.model import Identity
from fencing.testing.fake import FakeLabels, FakeLogicalUnit, fake_lun, seed_label
from fencing.testing.faulty import Fault, faulty_lun
from fs.mount.mirror.model import LegCondition
from hactl.volume.storage.keeper import MirrorKeeper
from tests.fencing.conftest import CLUSTER, label_for

from .parallel import print_counts

CHUNKS = range(12)
STEP_S, SETTLE_S = 0.005, 1.0
FAULTS, HEAL_S = 25, 120.0


def pause() -> None:
    getcurrent().parent.switch()


@dataclass
class Array:
    """A LUN. A chunk holds the numbers of all writes to it."""

    unit: FakeLogicalUnit
    chunks: dict[int, frozenset[int]] = field(default_factory=lambda: dict.fromkeys(CHUNKS, frozenset({-1})))
    bits: set[int] = field(default_factory=set)
    size: int = 1
    """The size of the mirror by the header of its bitmap."""

    def marked(self, size: int) -> set[int]:
        return self.bits if size == self.size else set(CHUNKS)

    @property
    def label(self) -> Label | None:
        found = FakeLabels(self.unit, b"").read()
        return found.label if found else None


@dataclass
class Leg:
    in_sync: bool
    condition: LegCondition = LegCondition.WORKING


class Kernel:
    """`fs/mount/mirror/_device.py`, with a client that writes."""

    def __init__(self, node: Node) -> None:
        self.node, self.world = node, node.world
        self.attached: dict[str, Leg] = {}
        self.needed: set[int] = set()
        self.to_copy: set[int] = set()
        """md passes once over the chunks that were marked. While a slot is empty, they remain `needed` afterwards."""
        self.slots, self.running, self.busy = 0, False, Lock()
        self.size = self.array_size = 0
        self.has_bitmap = True

    def assembled(self) -> bool:
        return self.running

    def assemble(self, disks: Mapping[str, str], slots: int, data_bytes: int) -> None:
        self.attached, self.slots = {wwid: Leg(in_sync=True) for wwid in sorted(disks)}, slots
        self.needed = {chunk for wwid in disks for chunk in self.world.arrays[wwid].marked(data_bytes)}
        self.size = self.array_size = data_bytes
        self.dirty(self.needed)
        self.running = True

    def data_bytes(self) -> int:
        return self.size

    def idle(self) -> bool:
        legs = self._live().values()
        return len(legs) < 2 or (not self.to_copy and all(leg.in_sync for leg in legs))

    def grow(self, disks: Mapping[str, str], data_bytes: int) -> None:
        """The model has no new chunks. It shows what the replacement of the bitmap does to the old ones."""
        with self.busy:
            interrupted, self.has_bitmap, self.array_size = not self.has_bitmap, False, data_bytes
            self.needed.clear()
            self._to_all(lambda array: vars(array).update(bits=set(CHUNKS), size=data_bytes))
            self.has_bitmap = True
            if interrupted or len(self._live()) < self.slots:
                self.needed.update(CHUNKS)
                self.to_copy.update(CHUNKS)
            else:
                self._to_all(lambda array: array.bits.clear())
            self.size = data_bytes
        self.world.counts["growths"] += 1

    def legs(self, wwids: Collection[str]) -> dict[str, LegCondition]:
        return {wwid: leg.condition for wwid, leg in self.attached.items() if wwid in wwids}

    def cut(self, wwids: Collection[str]) -> None:
        pause()
        for wwid in self.attached.keys() & set(wwids):
            self.attached[wwid].condition = LegCondition.CUT

    def detach(self, wwid: str) -> None:
        del self.attached[wwid]

    def resize(self, slots: int) -> None:
        self.slots = slots

    def may_start_copy(self) -> bool:
        """The model has no order of slots, so it assumes the one that makes a leg wait."""
        return self.idle()

    def dirty_all(self) -> None:
        self.dirty(CHUNKS)

    def dirty(self, chunks: Iterable[int]) -> None:
        with self.busy:
            self.needed.update(chunks)
            self.to_copy |= self.needed
            self._to_all(lambda array: vars(array).update(bits=array.bits | self.needed, size=self.array_size))

    def attach(self, wwid: str, disk: str) -> None:
        self.dirty(self.world.arrays[wwid].marked(self.array_size))
        with self.busy:
            self.attached[wwid] = Leg(in_sync=False)
        self.world.counts["catch-ups"] += 1

    def confirm(self, wwid: str) -> None:
        leg = self.attached[wwid]
        if leg.in_sync and leg.condition is LegCondition.WORKING:
            leg.condition = LegCondition.SYNCED

    def nothing(self, *_: object) -> None: ...

    unblock = resume = tune = copied = pass_flushes = nothing

    def _live(self) -> dict[str, Leg]:
        return {wwid: leg for wwid, leg in self.attached.items() if leg.condition is not LegCondition.CUT}

    def _to_all(self, write: Callable[[Array], object]) -> bool:
        """Has a leg with all data got it?"""
        legs, done = self._live(), False
        for wwid, leg in self.world.random.sample(list(legs.items()), len(legs)):
            pause()
            array = self.world.arrays[wwid]
            if leg.condition in (LegCondition.WORKING, LegCondition.SYNCED):
                if self.node.reaches(wwid) and array.unit.may_write(self.node.nexus):
                    write(array)
                    done |= leg.in_sync
                else:
                    leg.condition = LegCondition.FAILED
        while any(leg.condition is LegCondition.FAILED for leg in legs.values()):
            self.world.sleep(0.05)
        return done

    def _rewrite(self, chunk: int, more: Collection[int]) -> bool:
        if self.has_bitmap:
            self._to_all(lambda array: array.bits.add(chunk))
        sources = [wwid for wwid, leg in self._live().items() if leg.in_sync]
        if not sources:
            return False
        content = self.world.arrays[sources[0]].chunks[chunk].union(more)
        done = self._to_all(lambda array: array.chunks.update({chunk: content}))
        if not self.has_bitmap:
            return done
        self.needed.add(chunk)
        if len(self._live()) == self.slots:
            self.needed.remove(chunk)
            self._to_all(lambda array: array.bits.discard(chunk))
        return done

    def write(self) -> None:
        world = self.world
        if self.running and world.writing:
            world.counts["writes"] += 1
            chunk, number = world.random.choice(CHUNKS), world.counts["writes"]
            with self.busy:
                if self._rewrite(chunk, [number]) and self.node.serving:
                    world.acknowledged[chunk].add(number)

    def copy(self) -> None:
        legs = list(self._live().values())
        if self.running and len(legs) > 1:
            for chunk in sorted(self.needed | self.to_copy):
                with self.busy:
                    if not self._rewrite(chunk, []):
                        return
                    self.to_copy.discard(chunk)
                self.world.sleep(0.03)
            for leg in legs:
                leg.in_sync = True


class Lock:
    owner: greenlet | None = None

    def __enter__(self) -> None:
        while self.owner:  # false once it was killed
            pause()
        self.owner = getcurrent()

    def __exit__(self, *_: object) -> None:
        self.owner = None


class Node:
    def __init__(self, world: World, number: int) -> None:
        self.world, self.nexus, self.floor, self.frozen_s = world, b"n%d" % number, 0, 0.0
        self.daemon: list[greenlet] = []
        self.in_kernel: list[greenlet] = []
        self.lanes: dict[tuple[Lane, str], greenlet] = {}
        self.ports = MirrorPorts(
            identity=Identity(cluster_uuid=CLUSTER, node=number, node_name=f"n{number}"),
            ask=self.ask,
            clock=lambda: world.now_s,
            record=partial(setattr, self, "recorded"),
            prepare=lambda lun: None,
            settle_s=SETTLE_S,
        )
        self.crash()

    def reaches(self, wwid: str) -> bool:
        return all(self.world.down.get((who, wwid), 0) <= self.world.now_s for who in (None, self))

    def ask(self, lane: Lane, wwids: Iterable[str], task: Any, enough: Any) -> tuple[Any, Any]:
        world, answers, errors = self.world, {}, {}

        def run(wwid: str) -> None:
            def choose(operation: str, changes: bool) -> Fault:
                pause()
                if not self.reaches(wwid):
                    world.sleep(world.random.choice((0, 0.5, 2)))
                if not self.reaches(wwid):
                    return Fault.LOST
                return Fault.UNANSWERED if world.writing and world.random.random() < 0.003 else Fault.NONE

            try:
                answers[wwid] = task(faulty_lun(fake_lun(world.arrays[wwid].unit, self.nexus), choose))
            except FencingError as error:
                errors[wwid] = error

        idle = [wwid for wwid in sorted(wwids) if (lane, wwid) not in self.lanes or self.lanes[lane, wwid].dead]
        for wwid in idle:
            self.lanes[lane, wwid] = world.start(self, self.daemon, partial(run, wwid))
        deadline_s, judged = world.now_s + 3, -1
        while len(answers) + len(errors) < len(idle) and world.now_s < deadline_s:
            if judged != (judged := len(answers)) and enough(answers):
                deadline_s = min(deadline_s, world.now_s + 0.3)
            world.sleep(0.05)
        return dict(answers), dict(errors)

    def take(self) -> None:
        def run() -> None:
            world = self.world
            seen = [label for wwid, each in world.arrays.items() if self.reaches(wwid) and (label := each.label)]
            intent, settle = partial(setattr, self, "floor"), partial(world.sleep, SETTLE_S)
            with suppress(FencingError):
                known = max(seen, key=age, default=world.first)
                handle = MirrorHandle.acquire(known, self.ports, floor=self.floor, intent=intent, settle=settle)
                world.counts["takeovers"] += 1
                self._keep(handle).assemble()
                self.serving = not handle.lost

        self.crash()
        self.world.start(self, self.daemon, run)
        for work in (self.kernel.write, self.kernel.copy):
            self._repeat(self.in_kernel, work, 0.2)

    def restart(self) -> None:
        """hactld is killed; the kernel goes on."""
        if self.serving:
            handle = MirrorHandle(key=self.keeper.handle.key, ports=self.ports, proposed=self.recorded)

            def run() -> None:
                with suppress(FencingError):
                    handle.adopt()
                    self._keep(handle)

            self.world.kill(self.daemon)
            self.keeper.handle.label = None
            self.world.start(self, self.daemon, run)

    def crash(self) -> None:
        self.world.kill(self.daemon)
        self.world.kill(self.in_kernel)
        self.kernel, self.serving = Kernel(self), False

    def _keep(self, handle: MirrorHandle) -> MirrorKeeper:
        keeper = self.keeper = MirrorKeeper(handle=handle, device=self.kernel, disk=str, proposing=Lock())

        def guard() -> None:
            try:
                keeper.guard()
            except LostRace:
                self.serving = False
                keeper.abandon()
                self.world.sleep(1000)

        for work, every_s in ((guard, 0.2), (keeper.tend, 0.5), (handle.verify, 1)):
            self._repeat(self.daemon, work, every_s)
        return keeper

    def _repeat(self, group: list[greenlet], work: Callable[[], object], every_s: float) -> None:
        def run() -> None:
            while True:
                with suppress(FencingError):
                    work()
                self.world.sleep(every_s)

        self.world.start(self, group, run)

    @property
    def owns(self) -> bool:
        return self.serving and self.keeper.handle.label is not None


class World:
    def __init__(self, seed: int) -> None:
        self.random, self.now_s, self.writing = Random(seed), 0.0, True
        self.counts = Counter[str]()
        self.acknowledged: dict[int, set[int]] = {chunk: set() for chunk in CHUNKS}
        self.down: dict[tuple[Node | None, str], float] = {}
        self._threads: dict[greenlet, tuple[Node, float]] = {}
        self._due_s: dict[greenlet, float] = {}
        """When each thread may go on: after its sleep, and after the freeze of its node."""
        self._main = getcurrent()
        all_of = {"a": MirrorMember(1, COMPLETE), "b": MirrorMember(1, BLANK), "w": MirrorMember(1, WITNESS)}
        self.first = members.with_members(label_for("a"), all_of, data_bytes=1)
        self.arrays = {wwid: Array(FakeLogicalUnit(name=wwid)) for wwid in all_of}
        self.arrays["a"].chunks = dict.fromkeys(CHUNKS, frozenset())
        for each in self.arrays.values():
            seed_label(each.unit, self.first)
        self.nodes = [Node(self, number) for number in (1, 2, 3)]

    def start(self, node: Node, group: list[greenlet], run: Callable[[], object]) -> greenlet:
        group.append(thread := greenlet(run, self._main))
        self._wake(thread, node, 0.0)
        return thread

    def kill(self, group: list[greenlet]) -> None:
        while group:
            self._forget(thread := group.pop())
            thread.throw()

    def sleep(self, seconds: float) -> None:
        thread = getcurrent()
        self._wake(thread, self._threads[thread][0], self.now_s + seconds)
        pause()

    def _wake(self, thread: greenlet, node: Node, at_s: float) -> None:
        self._threads[thread], self._due_s[thread] = (node, at_s), max(node.frozen_s, at_s)

    def _forget(self, thread: greenlet) -> None:
        self._threads.pop(thread, None)
        self._due_s.pop(thread, None)

    def run(self, seconds: float) -> None:
        end_s = self.now_s + seconds
        self._due_s = {thread: max(node.frozen_s, at_s) for thread, (node, at_s) in self._threads.items()}
        while self.now_s < end_s:
            self.now_s = now_s = max(self.now_s + STEP_S, min([end_s, *self._due_s.values()]))
            if ready := [thread for thread, due_s in self._due_s.items() if due_s <= now_s]:
                (thread := self.random.choice(ready)).switch()
                if thread.dead:
                    self._forget(thread)

    def check(self) -> None:
        """The promise, for every set of LUNs that a node could find now."""
        there = {wwid: label for wwid, each in self.arrays.items() if (label := each.label)}
        for choice in range(1, 1 << len(there)):
            found = {wwid: label for bit, (wwid, label) in enumerate(there.items()) if choice >> bit & 1}
            label, counted = members.newest(found)
            for wwid in members.having(label, COMPLETE) & counted if members.is_majority(label, counted) else ():
                whole = all(self.acknowledged[chunk] <= self.arrays[wwid].chunks[chunk] for chunk in CHUNKS)
                assert whole, f"{sorted(found)} would serve from {wwid}, which lacks an acknowledged write"

    def strike(self) -> None:
        random, owners = self.random, [node for node in self.nodes if node.owns]
        node = random.choice(owners or self.nodes)
        wwid, until_s = random.choice(list(self.arrays)), self.now_s + random.expovariate(1 / 4)
        kinds = ("array", "array", "path", "split", "crash", "freeze", "restart", "take", "restore", "replace", "grow")
        kind = random.choice(kinds) if owners else "take"
        self.counts[kind] += 1
        match kind:
            case "array" | "path":
                self.down[node if kind == "path" else None, wwid] = until_s
            case "split":  # the owner keeps one LUN, and a node of the other site takes the rest
                other = random.choice([each for each in self.nodes if each is not node])
                self.down |= {(other if each == wwid else node, each): until_s + 4 for each in self.arrays}
                other.take()
            case "crash":
                node.crash()
            case "freeze":
                node.frozen_s = until_s
            case "restart":
                node.restart()
            case "take":
                for each in random.sample(self.nodes, random.choice((1, 1, 2))):
                    each.take()
            case "restore" if self.counts[kind] == 1:
                self._restore(node.keeper.handle, wwid)
            case "replace" if len(self.arrays) < 5:
                self.start(node, node.daemon, partial(self._replace, node, wwid))
            case "grow":
                self.start(node, node.daemon, partial(self._grow, node))

    def _grow(self, node: Node) -> None:
        """The command would refuse this with an incomplete leg, but a leg may fail just after its check."""
        with suppress(FencingError):
            node.keeper.update(lambda label: replace(label, data_bytes=label.data_bytes + 1))

    def _restore(self, handle: MirrorHandle, wwid: str) -> None:
        """An array fails, and its leg comes back from a snapshot. The other members know that it is out, and so do
        those of the snapshot's time: a whole majority from the past cannot be told from the present."""
        array = self.arrays[wwid]
        old = copy.deepcopy(array)
        self.run(12)
        self.down[None, wwid] = self.now_s + 6
        self.run(5)
        label = handle.proposed
        known = all(self.arrays[each].label == label.on(each) for each in label.wwids if each != wwid)
        known &= old.label is not None and set(old.label.wwids) <= set(label.wwids)
        if known and wwid in members.having(label, STALE) and old.label and members.went_back(label, wwid, old.label):
            array.chunks, array.bits, array.unit.blocks = old.chunks, old.bits, old.unit.blocks
            array.size = old.size
            self.counts["legs restored"] += 1

    def _replace(self, node: Node, old: str) -> None:
        new = f"new{len(self.arrays)}"
        self.arrays[new] = Array(FakeLogicalUnit(name=new))

        def plan(label: Label) -> Label:
            if old not in label.wwids or len(label.wwids) != 3:
                return label
            state = BLANK if old in members.legs(label) else WITNESS
            return members.planned(label, {new: MirrorMember(1, state)}, [old])

        with suppress(FencingError):
            node.keeper.update(plan)

    def heal(self) -> None:
        """Without faults and without an administrator, both legs become complete, and equal."""
        self.down.clear()
        self.writing = False
        for node in self.nodes:
            node.frozen_s = 0
        for _ in range(round(HEAL_S / 4)):
            self.run(4)
            self.check()
            owner = next((node for node in self.nodes if node.owns), None)
            if owner is None:
                self.random.choice(self.nodes).take()
            elif sorted((label := owner.keeper.handle.label).states) == [COMPLETE, COMPLETE, WITNESS]:
                self.run(2)
                first, second = (self.arrays[wwid].chunks for wwid in members.legs(label))
                assert first == second, "the legs differ"
                if owner.kernel.size < label.data_bytes:
                    continue
                return
        raise AssertionError("no recovery")


@patch.object(labels, "decode", lru_cache(256)(labels.decode))
def run_seed(seed: int) -> Counter[str]:
    """What happened. AssertionError if a promise was broken."""
    world = World(seed)
    try:
        for _ in range(FAULTS):
            world.strike()
            for _ in range(world.random.randint(1, 6)):
                world.run(world.random.random())
                world.check()
        world.heal()
    except AssertionError as broken:
        raise AssertionError(f"seed {seed}: {broken}") from broken
    finally:
        for node in world.nodes:
            node.crash()
    return world.counts + Counter(acknowledged=sum(map(len, world.acknowledged.values())))


if __name__ == "__main__":
    print_counts("mirrors", run_seed)
