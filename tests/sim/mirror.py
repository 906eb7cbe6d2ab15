"""Mirrors under misfortune: `python -m tests.sim.mirror SEEDS`.

The shipped handle and keeper run on fake LUNs, over a model of md and its guards. There is no leader and no lease: any
node may take the volume at any time, so the disks alone must keep the promise. Every thread stops before each command,
and the seed says which one goes on.
"""

from __future__ import annotations

import copy
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache, partial
from random import Random
from typing import Any
from unittest.mock import patch

from greenlet import getcurrent, greenlet

from fencing import label as labels
from fencing._lost_luns import FORCED_EPOCHS
from fencing.errors import FencingError, LostRace
from fencing.label import Label, age
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, STALE, WITNESS, MirrorMember
from fencing.mirror.quorum import Lane, MirrorHandle, MirrorPorts
from fencing.model import Identity
from fencing.testing.fake import FakeLogicalUnit, fake_lun, seed_label
from fencing.testing.faulty import Fault, faulty_lun
from hactl.volume.storage.mirror import leg_choice
from hactl.volume.storage.mirror.keeper import MirrorKeeper
from tests.fencing.conftest import CLUSTER, label_for

from .mirror_kernel import CHUNKS, FREE, Array, Kernel, Lock, pause
from .parallel import print_counts

STEP_S, SETTLE_S = 0.005, 1.0
FAULTS, HEAL_S = 25, 120.0
SICKNESSES = ("hung", "slow", "failing")
SICK = (*SICKNESSES, "flapping", "unreadable")
STEADY_S = 12.0
"""A snapshot that is younger cannot be told from the present."""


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
            unix_s=lambda: world.now_s,
        )
        self.crash()

    def reaches(self, wwid: str) -> bool:
        world = self.world
        return wwid not in world.absent and all(world.down.get((who, wwid), 0) <= world.now_s for who in (None, self))

    def ask(self, lane: Lane, wwids: Iterable[str], task: Any, enough: Any) -> tuple[Any, Any]:
        world, answers, errors = self.world, {}, {}

        def run(wwid: str) -> None:
            def choose(operation: str, changes: bool) -> Fault:
                pause()
                began_s = world.now_s
                while "label" in operation and world.arrays[wwid].delays(began_s, world.now_s):
                    world.sleep(0.3)
                if not self.reaches(wwid):
                    world.sleep(world.random.choice((0, 0.5, 2)))
                if not self.reaches(wwid):
                    return Fault.LOST
                return Fault.UNANSWERED if world.writing and world.random.random() < world.unanswered else Fault.NONE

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

    def hand_over(self, successor):
        """As `MirroredDisk.seal`. md stops, even in a copy, and the old keeper's threads go on for a while."""

        def seal():
            self.serving = False
            self.kernel.busy.__enter__()  # The writes in flight end, and no further one begins.
            self.keeper.close()
            self.world.counts["handovers"] += 1
            self.world.sleep(1000)

        self.world.start(self, self.daemon, seal)
        self.world.run(0.5)
        self.world.take(successor)

    def crash(self) -> None:
        self.world.kill(self.daemon)
        self.world.kill(self.in_kernel)
        self.kernel, self.serving = Kernel(self), False

    def _keep(self, handle: MirrorHandle) -> MirrorKeeper:
        keeper = self.keeper = MirrorKeeper(
            handle=handle,
            device=self.kernel,
            disk=str,
            proposing=Lock(),
            abort=self.kernel.abort,
            writes_ended=self.world.writes_ended,
        )

        def guard() -> None:
            legs = self.kernel.attached.values()
            stirred = any(any(leg.in_flight) or leg.condition.name in ("FAILED", "CUT") for leg in legs)
            if keeper.is_calm and not stirred and self.world.now_s < keeper.pulse_due_s:
                self.world.counts["rests"] += 1
                return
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
    WWIDS = ("a", "b", "w")

    def __init__(self, seed: int) -> None:
        self.random, self.now_s, self.writing = Random(seed), 0.0, True
        self.counts = Counter[str]()
        self.acknowledged: dict[int, set[int]] = {chunk: set() for chunk in CHUNKS}
        self.acknowledged_s, self.given_up, self.unanswered = 0.0, set(), 0.003
        self.down: dict[tuple[Node | None, str], float] = {}
        self.absent = set()
        """The disks that are destroyed or no longer shared."""
        self._threads: dict[greenlet, tuple[Node, float]] = {}
        self._due_s: dict[greenlet, float] = {}
        """When each thread may go on: after its sleep, and after the freeze of its node."""
        self._main = getcurrent()
        states = zip(self.WWIDS, (COMPLETE, BLANK, WITNESS), strict=True)
        all_of = {wwid: MirrorMember(1, state) for wwid, state in states}
        self.first = members.with_members(label_for(self.WWIDS[0]), all_of, data_bytes=1)
        self.arrays = {wwid: Array(FakeLogicalUnit(name=wwid)) for wwid in all_of}
        self.arrays[self.WWIDS[0]].chunks = dict.fromkeys(CHUNKS, frozenset())
        for each in self.arrays.values():
            seed_label(each.unit, self.first)
        self.nodes = [Node(self, number) for number in (1, 2, 3)]
        self.hosts = dict(zip(self.arrays, self.nodes, strict=True))
        """LUNs with the same value fail together."""

    def writes_ended(self, wwid):
        return not self.arrays[wwid].late_writes

    def _land_late_writes(self):
        for array in self.arrays.values():
            for late in [late for late in array.late_writes if late[0] <= self.now_s]:
                array.late_writes.remove(late)
                late[1](array)
                self.check()

    def take(self, node):
        node.take()

    def owner(self):
        return next((node for node in self.nodes if node.owns), None)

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
        self._land_late_writes()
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

    def sicken(self):
        random, kind = self.random, self.random.choice(SICK)
        attached = self.owner().kernel.attached if self.owner() else ()
        array = self.arrays[wwid := random.choice([*self.arrays, *attached, *attached])]
        self.counts[kind] += 1
        if kind == "unreadable":
            array.unreadable |= {FREE, *random.sample(CHUNKS, 3)}
        elif kind == "flapping":
            for _ in range(4):
                self.down[None, wwid] = self.now_s + 0.6
                self.run(2)
        else:
            array.sickness, array.sick_until_s = kind, self.now_s + random.uniform(3, 12)
            self.run(random.choice((0, 7)))

    def _end_faults(self):
        self.down.clear()
        for node in self.nodes:
            node.frozen_s = 0
        for array in self.arrays.values():
            array.sick_until_s = 0

    def outlast(self, host, kind):
        """A volume with a healthy complete leg and a majority is served. Two of the three hosts are a majority."""
        self._end_faults()
        began_s = self.now_s
        for _ in range(40):
            lost = {wwid for wwid in self.arrays if self.hosts[wwid] is host}
            for wwid in lost:
                self.arrays[wwid].sickness, self.arrays[wwid].sick_until_s = kind, self.now_s + 2
                self.down[None, wwid] = self.now_s + 2 * (kind == "dead")
            if not self.owner() and round(self.now_s - began_s) % 5 == 0:
                self.take(self.random.choice(self.nodes))
            self.run(1)
            self.check()
            left = {wwid: each.label for wwid, each in self.arrays.items() if wwid not in lost and each.label}
            label, counted = members.newest(left)
            if counted != left.keys() or not members.having(label, COMPLETE) - lost:
                return
            if self.acknowledged_s > began_s + 2 and not members.having(label, COMPLETE) & lost:
                self.counts["faults outlasted"] += 1
                return
        raise AssertionError(f"the volume is not served while {sorted(lost)} is {kind}")

    def roll_back(self):
        """Each member returns to one of three moments. The newest leg is never overwritten without an order."""
        random, moments, self.writing = self.random, [], True
        for number in range(3):
            if number and random.random() < 0.3:
                self.take(random.choice(self.nodes))
            self.run(STEADY_S if number else 1)
            if not self.owner() or not members.is_whole(label := self.owner().keeper.handle.label):
                return
            moments.append(copy.deepcopy((self.arrays, self.acknowledged, [node.floor for node in self.nodes])))
        chosen = {wwid: random.choice((0, 0, 1, 2)) for wwid in label.wwids}
        for node, floor in zip(self.nodes, moments[min(chosen.values())][2], strict=True):
            node.crash()
            node.floor = floor
        self.arrays = {wwid: moments[moment][0][wwid] for wwid, moment in chosen.items()}
        newest = max(sorted(members.legs(label)), key=chosen.get)
        kept, self.acknowledged = moments[chosen[newest]][1], {chunk: set() for chunk in CHUNKS}
        self.down[None, random.choice([newest, *chosen])] = self.now_s + random.choice((0, 5, 5))
        self.counts["rollbacks"] += 1
        for _ in range(5):
            if not self.owner() or random.random() < 0.2:
                self.take(random.choice(self.nodes))
            self.run(3)
            whole = all(kept[chunk] <= self.arrays[newest].chunks[chunk] for chunk in CHUNKS)
            assert whole, "the newest leg was overwritten without an order"
        if self.owner():
            self.counts["legs protected"] += len(self.owner().keeper.handle.diverged)
            self.heal(overwrite=True)
        else:
            self._recover(kept)

    def _recover(self, kept):
        """As `hactl volume recover`, which may be interrupted after any label. The newest data must survive."""
        for node in self.nodes:
            node.crash()
        while not leg_choice.is_servable(found := {wwid: array.label for wwid, array in self.arrays.items()}):
            leg = leg_choice.newest_leg(found)
            assert leg, "the recovery finds no newest leg"
            epoch = max(own.epoch for own in found.values()) + FORCED_EPOCHS
            label = replace(members.restarted_from(leg, found, str(epoch)), epoch=epoch)
            for wwid in sorted(found, key=lambda wwid: wwid != leg)[: self.random.randint(1, 3)]:
                seed_label(self.arrays[wwid].unit, label)
            self.acknowledged = {chunk: set() for chunk in CHUNKS}
            self.counts["recoveries"] += 1
            assert all(kept[chunk] <= self.arrays[leg].chunks[chunk] for chunk in CHUNKS), "older data was chosen"
        self.heal(overwrite=True)

    def _follow_advice(self, owner, overwrite):
        """The administrator gives lost blocks up, and does not wait for the longer delays of a leg."""
        keeper = owner.keeper
        assert overwrite or not keeper.handle.diverged, "a leg counts as diverged without a rollback"
        self.given_up.update(keeper.rescue.lost)
        keeper.rescue.give_up(keeper.rescue.lost)

        def retry():
            for wwid in keeper.troubles():
                fault = keeper.handle.proposed.annex.faults.get(wwid)
                with suppress(FencingError):
                    if overwrite or fault is None or fault.failures > 1:
                        keeper.retry(wwid, overwrite=overwrite)

        self.start(owner, owner.daemon, retry)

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
            case "take" if owners and self.counts[kind] % 2:
                node.hand_over(random.choice([each for each in self.nodes if each is not node]))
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
        self.arrays[new], self.hosts[new] = Array(FakeLogicalUnit(name=new)), self.hosts[old]

        def plan(label: Label) -> Label:
            if old not in label.wwids or len(label.wwids) != 3:
                return label
            state = BLANK if old in members.legs(label) else WITNESS
            return members.planned(label, {new: MirrorMember(1, state)}, [old])

        with suppress(FencingError):
            node.keeper.update(plan)

    def heal(self, *, overwrite=False) -> None:
        """Without faults, both legs become complete, and equal."""
        self._end_faults()
        self.writing = False
        for _ in range(round(HEAL_S / 4)):
            self.run(4)
            self.check()
            if (owner := self.owner()) is None:
                self.random.choice(self.nodes).take()
            elif sorted((label := owner.keeper.handle.label).states) != [COMPLETE, COMPLETE, WITNESS]:
                self._follow_advice(owner, overwrite)
            elif not any(self.arrays[wwid].late_writes for wwid in label.wwids):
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
            arrays = len(world.arrays)
            is_mirrored = world.owner() and len(world.owner().kernel.attached) > 1
            world.sicken() if world.random.random() < (0.3 if is_mirrored else 0.05) else world.strike()
            world.run(world.random.random())
            if world.random.random() < (0.5 if len(world.arrays) > arrays else 0.04):
                host = world.hosts[world.random.choice(list(world.arrays))]
                world.outlast(host, world.random.choice(("dead", *SICKNESSES)))
            for _ in range(world.random.randint(0, 5)):
                world.run(world.random.random())
                world.check()
        world.heal()
        if seed % 3 == 0:
            world.roll_back()
    except AssertionError as broken:
        raise AssertionError(f"seed {seed}: {broken}") from broken
    finally:
        for node in world.nodes:
            node.crash()
    return world.counts + Counter(acknowledged=sum(map(len, world.acknowledged.values())))


if __name__ == "__main__":
    print_counts("mirrors", run_seed)
