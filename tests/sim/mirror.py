"""Mirrors under misfortune: `python -m tests.sim.mirror SEEDS`.

The shipped handle, keeper, copies and comparisons run on the disks and kernels of `mirror_model`. There is no leader
and no lease: any node may take the volume at any time, so the disks alone must keep the promise. This module chooses
the faults, and acts as the administrator.
"""

import copy
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache, partial
from unittest.mock import patch

from fencing import label as labels
from fencing._lost_luns import FORCED_EPOCHS
from fencing.label import MIRROR
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from fencing.testing.fake import FakeLogicalUnit, seed_label
from fs.mount.mirror.model import CLEAR_S
from hactl.volume.storage.mirror import leg_choice
from hactl.volume.storage.mirror.differences import CONTINUOUS_S
from tests.fencing.conftest import label_for

from .mirror_model.checker import Checker
from .mirror_model.disks import CHUNK_BYTES, CHUNKS, FOREIGN, FREE, Array
from .mirror_model.node import USED, Node
from .mirror_model.sysfs import modelled_devices
from .mirror_model.threads import Scheduler
from .parallel import print_counts

FAULTS, HEAL_S = 20, 120.0
PLOTS, PLOT_SHARE = ("restore", "meet_a_copy", "tear_a_write", "restore", "lose_a_leg", "meet_a_copy", "tamper"), 0.2
"""The methods that aim several faults at one moment. Each seed prefers one of them."""
LATENCIES_S = (0.05, 0.1, 0.1, 0.4, 1, 2)
HEAL_REQUESTS = 150
"""A slow disk gets the time for so many label requests in addition."""
SICKNESSES = ("hung", "slow", "failing")
SICK = (*SICKNESSES, "flapping", "unreadable", "decaying", "unreadable bitmap", "sluggish")
STRIKES = ("array", "array", "path", "split", "crash", "freeze", "restart", "take", "move", "replace", "grow")
STEADY_S = 12.0
"""A snapshot that is younger cannot be told from the present."""


class NoMirrorLeft(Exception):
    """Restores have left a single disk. Only `recovery.py` has the commands that make a mirror of it."""


class World(Scheduler):
    WWIDS = ("a", "b", "w")
    free_offset = FREE * CHUNK_BYTES

    def __init__(self, seed):
        super().__init__(seed)
        self.counts, self.checker = Counter(), Checker(self)
        self.writing, self.reading, self.hot_chunk, self.unanswered = True, True, 0, 0.003
        self.pending_share = 0.7
        """How often a target has I/O pending when md aborts its copy."""
        self.down = {}
        """Until when a node cannot reach a disk. The node None stands for all."""
        self.absent = set()
        """The disks that are destroyed or no longer shared."""
        self.snapshots, self.favourite_plot = {}, PLOTS[seed % len(PLOTS)]
        states = zip(self.WWIDS, (COMPLETE, BLANK, WITNESS), strict=True)
        all_of = {wwid: MirrorMember(1, state) for wwid, state in states}
        copy_mb_s = self.random.choice((4, 12, 100, 100))
        self.first = members.with_members(label_for(self.WWIDS[0]), all_of, data_bytes=1, copy_mb_s=copy_mb_s)
        self.arrays = {wwid: Array(FakeLogicalUnit(name=wwid)) for wwid in all_of}
        self.arrays[self.WWIDS[0]].chunks = dict.fromkeys(CHUNKS, frozenset())
        for array in self.arrays.values():
            seed_label(array.unit, self.first)
        self.nodes = [Node(self, number) for number in (1, 2, 3)]
        self.hosts = dict(zip(self.arrays, self.nodes, strict=True))
        """LUNs with the same value fail together."""

    def writes_ended(self, wwid):
        return not self.arrays[wwid].late_writes

    def end_late_writes(self, wwid, until_s=float("inf")):
        array = self.arrays[wwid]
        for late in [late for late in array.late_writes if late[0] <= until_s]:
            array.late_writes.remove(late)
            late[1](array)
            self.check()

    def run(self, seconds, until=()):
        for wwid in self.arrays:
            self.end_late_writes(wwid, self.now_s)
        return super().run(seconds, until)

    def check(self):
        self.checker.check()

    def take(self, node):
        node.take()

    def owner(self):
        owners = (node for node in self.nodes if node.owns)
        return max(owners, key=lambda node: node.recorded.epoch, default=None)

    def other_than(self, node):
        return self.random.choice([other for other in self.nodes if other is not node])

    def keep_served(self):
        if not self.owner() and not any(node.is_taking for node in self.nodes):
            self.take(self.random.choice(self.nodes))

    def stop(self):
        for node in self.nodes:
            node.crash()

    # -- faults ---------------------------------------------------------------------------------------------------

    def misfortune(self):
        random, owner, disks = self.random, self.owner(), len(self.arrays)
        self.take_snapshots()
        if random.random() < PLOT_SHARE:
            plot = self.favourite_plot if random.random() < 0.6 else random.choice(PLOTS)
            if random.random() < 0.7:
                self.calm_down(clear_bits=plot not in ("tear_a_write", "lose_a_leg"))
            if self.owner() or plot == "restore":
                getattr(self, plot)()
        elif random.random() < (0.3 if owner and len(owner.kernel.attached) > 1 else 0.05):
            self.sicken()
        else:
            self.strike()
        self.run(random.random())
        if random.random() < (0.5 if len(self.arrays) > disks else 0.04):
            self.outlast(self.hosts[random.choice(list(self.arrays))], random.choice(("dead", *SICKNESSES)))
        for _ in range(random.randint(0, 4)):
            self.run(random.random())
            self.check()
        self._recover_if_needed()

    def take_snapshots(self):
        for wwid, array in self.arrays.items():
            if array.label:
                self.snapshots.setdefault(wwid, []).append(array.snapshot(self.now_s))

    def change_hot_chunk(self):
        self.hot_chunk = self.random.choice(USED)

    def calm_down(self, *, clear_bits):
        """Gives the mirror a chance to become whole. A bitmap that is completely set would hide most mistakes."""
        self._end_faults()
        for _ in range(12):
            if (owner := self.owner()) and members.is_whole(owner.recorded) and owner.kernel.idle():
                if clear_bits:
                    self.let_bits_expire()
                return
            self.keep_served()
            self.run(1)
            if owner := self.owner():
                self._follow_advice(owner)

    def let_bits_expire(self):
        if self.random.random() < 0.7 and (owner := self.owner()):
            owner.hand_over(self.other_than(owner))
            self.run(3)
        else:
            self.writing = self.reading = False
            self.run(3 * CLEAR_S)
            self.writing = self.reading = True

    def _any_disk(self):
        attached = self.owner().kernel.attached if self.owner() else ()
        return self.random.choice([*self.arrays, *attached, *attached])

    def sicken(self):
        random, kind = self.random, self.random.choice(SICK)
        array = self.arrays[wwid := self._any_disk()]
        self.counts[kind] += 1
        match kind:
            case "unreadable":
                array.unreadable |= (chunks := {FREE, *random.sample(CHUNKS, 3)})
                array.worn |= chunks if random.random() < 0.3 else set()
            case "decaying":
                array.decaying.update(random.sample(CHUNKS, 4))
            case "unreadable bitmap":
                array.is_bitmap_unreadable = True
                World.strike(self, ("crash", "array"))
            case "sluggish":
                array.latency_s = random.choice((0, *LATENCIES_S))
            case "flapping":
                for _ in range(4):
                    self.down[None, wwid] = self.now_s + 0.6
                    self.run(2)
            case _:
                array.sickness, array.sick_until_s = kind, self.now_s + random.uniform(3, 12)
                self.run(random.choice((0, 7)))

    def strike(self, kinds=STRIKES):
        random, owners = self.random, [node for node in self.nodes if node.owns]
        node = random.choice(owners or self.nodes)
        wwid, until_s = random.choice(list(self.arrays)), self.now_s + random.expovariate(1 / 4)
        kind = random.choice(kinds) if owners else "take"
        self.counts[kind] += 1
        match kind:
            case "array" | "path":
                self.down[node if kind == "path" else None, wwid] = until_s
            case "split":  # The owner keeps one LUN, and a node of the other site takes the rest.
                other = self.other_than(node)
                self.down |= {(other if each == wwid else node, each): until_s + 4 for each in self.arrays}
                self.take(other)
            case "crash":
                node.crash()
            case "freeze":
                node.frozen_s = until_s
            case "long freeze":
                node.frozen_s = self.now_s + 40
                self.run(38)
            case "restart":
                node.restart()
            case "move":
                node.hand_over(self.other_than(node))
            case "take":
                for each in random.sample(self.nodes, random.choice((1, 1, 2))):
                    self.take(each)
            case "replace" if len(self.arrays) < 5:
                node.order(partial(self._replace, node, wwid))
            case "grow":  # The command refuses an incomplete leg, but a leg may fail just after its check.
                node.order(partial(node.keeper.update, lambda label: replace(label, data_bytes=label.data_bytes + 1)))

    def meet_a_copy(self):
        """A leg misses writes. A second fault then meets its attachment, or the moment at which md skips a block."""
        random, owner = self.random, self.owner()
        legs, moment = sorted(members.legs(owner.recorded)), random.choice(("attach", "skip"))
        complete = members.having(owner.recorded, COMPLETE)
        if len(complete) == len(legs):
            self.down[None, away := random.choice(legs)] = self.now_s + 2
            complete.remove(away)
        self.run(1.5)
        for wwid in sorted(complete) if moment == "skip" else ():
            self.arrays[wwid].decaying.update([self.hot_chunk, random.choice(CHUNKS)])
        self.change_hot_chunk()
        for _ in range(random.randint(1, 5) if moment == "attach" else 1):
            if not self.run(7, until=[moment]):
                return
        self.counts[f"faults at an {moment}" if moment == "attach" else "faults at a skip"] += 1
        self.run(0 if moment == "attach" else random.choice((0, 0, 0.3, 3)))
        likely = ("restart",) * 4 if moment == "attach" else ("move", "move", "long freeze")
        World.strike(self, (*likely, "restart", "move", "crash", "array", "path"))

    def tear_a_write(self):
        """The owner crashes when one leg has a write. Half of the time, a leg is being replaced."""
        owner = self.owner()
        if len(self.arrays) < 5 and self.random.random() < 0.5:
            owner.order(partial(self._replace, owner, self.random.choice(sorted(members.legs(owner.recorded)))))
            self.run(0.5)
        if self.run(2, until=["half a write"]):
            self.counts["torn writes"] += 1
            self.change_hot_chunk()
            owner.crash()
            self.take(self.other_than(owner))
            self.run(self.random.choice((0, 6)))

    def lose_a_leg(self):
        wwid = self.random.choice(sorted(members.legs(self.owner().recorded)))
        self.outlast(self.hosts[wwid], self.random.choice(("dead", "hung", *SICKNESSES)))

    def restore(self):
        """A disk returns to any earlier moment. Recent ones are more likely, because they are harder to notice."""
        random, wwid = self.random, self._any_disk()
        if random.random() < 0.3:  # A backup makes a disk slow.
            self.arrays[wwid].latency_s = random.choice(LATENCIES_S)
            self.run(random.uniform(0, 12))
        self.take_snapshots()
        if wwid not in self.snapshots:
            return
        snapshot = random.choice(self.snapshots[wwid][random.choice((0, -3, -1, -1)) :])
        for seconds in (1, random.choice((0, 0, 3, 14))):
            self.change_hot_chunk()
            self.run(seconds)
        if random.random() < 0.3:
            self.let_bits_expire()
        self.change_hot_chunk()
        self.disconnect(wwid, random.uniform(3, 6))
        if random.random() < 0.6:
            self.run(2)
            World.strike(self, ("move", "move", "move", "crash", "restart"))
        self.arrays[wwid].restore(snapshot)
        self.checker.restored(wwid, snapshot.at_s)
        self.counts["disks restored"] += 1
        self.check()

    def disconnect(self, wwid, seconds):
        """The disk is taken away for work, and no running mirror gets it back without noticing."""
        self.down[None, wwid] = self.now_s + seconds
        for node in self.nodes:
            if leg := node.kernel.attached.get(wwid):
                leg.is_gone = True

    def tamper(self, wwid=None):
        """Another program writes to a leg while it is away."""
        wwid = wwid or self.random.choice(sorted(members.legs(self.owner().recorded)))
        self.disconnect(wwid, CONTINUOUS_S + 3)
        self.run(CONTINUOUS_S + 2)
        chunks = self.arrays[wwid].chunks
        chunks |= {chunk: chunks[chunk] | {FOREIGN} for chunk in self.random.sample(CHUNKS, 4)}
        self.checker.changed(wwid, self.owner() and self.owner().keeper.handle.label)
        self.counts["legs changed"] += 1

    def _replace(self, node, old):
        new = f"new{len(self.arrays)}"
        self.arrays[new], self.hosts[new] = Array(FakeLogicalUnit(name=new)), self.hosts[old]

        def plan(label):
            if old not in label.wwids or len(label.wwids) != 3:
                return label
            state = BLANK if old in members.legs(label) else WITNESS
            return members.planned(label, {new: MirrorMember(1, state)}, [old])

        node.keeper.update(plan)

    def _end_faults(self):
        """Slow disks stay slow, and bad sectors stay until they are written."""
        self.down.clear()
        for node in self.nodes:
            node.frozen_s = 0
        for array in self.arrays.values():
            array.sick_until_s, array.worn = 0, set()

    def _allowance_s(self):
        return HEAL_REQUESTS * max(array.latency_s for array in self.arrays.values())

    def outlast(self, host, kind, blink_s=None):
        """A volume with a healthy complete leg and a majority is served. Two of the three hosts are a majority.

        A disk that is dead or hangs can take no write, so the other leg stays complete even if it is disconnected."""
        self._end_faults()
        began_s, owner = self.now_s, self.owner()
        lost = {wwid for wwid in self.arrays if self.hosts[wwid] is host}
        is_whole = owner and owner.recorded is owner.keeper.handle.label and members.is_whole(owner.recorded)
        is_steady = is_whole and not any(node.is_taking for node in self.nodes)
        survivors = members.legs(owner.recorded) - lost if is_steady and kind in ("dead", "hung") else set()
        blink_s = self.random.choice((0, 1.5, 3)) if blink_s is None else blink_s
        for second in range(40 + round(self._allowance_s())):
            lost = {wwid for wwid in self.arrays if self.hosts[wwid] is host}
            for wwid in lost:
                self.arrays[wwid].sickness, self.arrays[wwid].sick_until_s = kind, self.now_s + 2
                self.down[None, wwid] = self.now_s + 2 * (kind == "dead")
            if second == 1 and len(survivors) == 1:
                self.down[None, min(survivors)] = self.now_s + blink_s
            self.keep_served()
            self.run(1)
            self.check()
            left = {wwid: array.label for wwid, array in self.arrays.items() if wwid not in lost and array.label}
            label, counted = members.newest(left)
            if counted != left.keys() or not (len(survivors) == 1 or members.having(label, COMPLETE) - lost):
                return
            if self.checker.acknowledged_s > began_s + 2 and not members.having(label, COMPLETE) & lost:
                self.counts["faults outlasted"] += 1
                return
        raise AssertionError(f"the volume is not served while {sorted(lost)} is {kind}")

    def roll_back(self):
        """Each member returns to one of three moments. The newest leg is never overwritten without an order."""
        random, checker, moments, self.writing = self.random, self.checker, [], True
        for array in self.arrays.values():
            array.latency_s = 0  # The labels of a slow disk cannot tell moments apart that are so close.
        for number in range(3):
            if number and random.random() < 0.3:
                self.take(random.choice(self.nodes))
            self.run(STEADY_S if number else 1)
            if not self.owner() or not members.is_whole(label := self.owner().keeper.handle.label):
                return
            moments.append(copy.deepcopy((self.arrays, checker.acknowledged, [node.floor for node in self.nodes])))
        chosen = {wwid: random.choice((0, 0, 1, 2)) for wwid in label.wwids}
        for node, floor in zip(self.nodes, moments[min(chosen.values())][2], strict=True):
            node.crash()
            node.floor = floor
        self.arrays = {wwid: moments[moment][0][wwid] for wwid, moment in chosen.items()}
        newest = max(sorted(members.legs(label)), key=chosen.get)
        kept, checker.may_diverge = moments[chosen[newest]][1], True
        checker.forgive()
        self.down[None, random.choice([newest, *chosen])] = self.now_s + random.choice((0, 5, 5))
        self.counts["rollbacks"] += 1
        for _ in range(5):
            if not self.owner() or random.random() < 0.2:
                self.take(random.choice(self.nodes))
            self.run(3)
            assert self.arrays[newest].has(kept), "the newest leg was overwritten without an order"
        if self.owner():
            self.counts["legs protected"] += len(self.owner().keeper.handle.diverged)
        else:
            self._recover(kept)
        self.heal()

    # -- the administrator ----------------------------------------------------------------------------------------

    def _found(self):
        found = {wwid: array.label for wwid, array in self.arrays.items() if array.label}
        return {wwid: own for wwid, own in found.items() if wwid in max(found.values(), key=labels.age).wwids}

    def _recover_if_needed(self):
        if self.counts["disks restored"] and not self.owner() and not leg_choice.is_servable(self._found()):
            self._recover()

    def _recover(self, kept=None):
        """As `hactl volume recover`, which may be interrupted after any label. It must choose a leg with `kept`."""
        self.stop()
        while not leg_choice.is_servable(found := self._found()):
            leg = leg_choice.newest_leg(found)
            assert leg or not kept, "the recovery finds no newest leg"
            assert not kept or self.arrays[leg].has(kept), "older data was chosen"
            if not (leg := leg or min(leg_choice.readable_legs(found), default=None)):
                raise NoMirrorLeft
            epoch = max(own.epoch for own in found.values()) + FORCED_EPOCHS
            label = replace(members.restarted_from(leg, found, str(epoch)), epoch=epoch)
            if label.stack != MIRROR or not all(self.arrays[wwid].label for wwid in label.wwids):
                raise NoMirrorLeft
            for wwid in sorted(label.wwids, key=lambda wwid: wwid != leg)[: self.random.randint(1, 3)]:
                seed_label(self.arrays[wwid].unit, label)
                self.arrays[wwid].told = {}
            self.checker.forgive()
            self.checker.may_diverge = True
            self.counts["recoveries"] += 1

    def _follow_advice(self, owner):
        """The administrator gives lost blocks up, and does not wait for the longer delays of a leg."""
        keeper, checker = owner.keeper, self.checker
        assert checker.may_diverge or not keeper.handle.diverged, "a leg counts as diverged without a rollback"
        checker.given_up.update(keeper.rescue.lost)
        keeper.rescue.give_up(keeper.rescue.lost)
        annex = keeper.handle.proposed.annex
        for wwid in keeper.troubles():
            if wwid in keeper.handle.diverged or (wwid in annex.faults and annex.faults[wwid].failures > 1):
                owner.order(partial(keeper.retry, wwid, overwrite=wwid in keeper.handle.diverged))
        if annex.differing_bytes and members.is_whole(keeper.handle.proposed):
            self.counts["differences resolved"] += 1
            owner.order(partial(keeper.retry, annex.suspect[0], overwrite=True))

    def is_settled(self):
        """Returns whether the owner has nothing left to do. If the manual demands a comparison, it is ordered."""
        owner = self.owner()
        label, kernel = owner.keeper.handle.label, owner.kernel
        if label is not owner.recorded or not members.is_whole(label) or label.annex.differing_bytes:
            return False
        if kernel.size < label.data_bytes or not (kernel.idle() and owner.comparisons.is_idle):
            return False
        if self.checker.needs_comparison:
            owner.order(self._compare)
            return False
        return not any(self.arrays[wwid].late_writes for wwid in label.wwids)

    def _compare(self):
        if owner := self.owner():
            owner.comparisons.request()
            self.checker.needs_comparison = False

    def heal(self):
        """Without faults, both legs become complete and equal."""
        self._end_faults()
        self.writing, until_s = False, self.now_s + HEAL_S + self._allowance_s()
        while self.now_s < until_s:
            self._recover_if_needed()
            self.keep_served()
            self.run(3)
            self.check()
            if not self.owner():
                continue
            if self.is_settled() and leg_choice.is_servable(self._found()):
                first, second = (self.arrays[wwid].chunks for wwid in members.legs(self.owner().recorded))
                assert first == second, "the legs differ"
                return
            self._follow_advice(self.owner())
        raise AssertionError("no recovery")


@contextmanager
def simulated(world):
    """A world runs only inside this context."""
    with modelled_devices(), patch.object(labels, "decode", lru_cache(256)(labels.decode)):
        try:
            yield world
        finally:
            world.stop()


def run_seed(seed, make_world=World):
    """Returns what happened. Raises AssertionError if a promise was broken."""
    with simulated(make_world(seed)) as world:
        try:
            for _ in range(FAULTS):
                world.misfortune()
            world.heal()
            if seed % 3 == 0:
                world.roll_back()
        except NoMirrorLeft:
            world.counts["seeds without a mirror"] += 1
        except AssertionError as broken:
            raise AssertionError(f"seed {seed} at {world.now_s:.1f} s: {broken}") from broken
    return world.counts


if __name__ == "__main__":
    print_counts("mirrors", run_seed)
