"""Mirrors under misfortune: `python -m tests.sim.mirror SEEDS`.

The shipped handle, keeper, copies and comparisons run on the disks and kernels of `mirror_model`. There is no leader
and no lease: any node may take the volume at any time, so the disks alone must keep the promise. This module chooses
the faults.
"""

import copy
from dataclasses import replace
from functools import partial

from fencing.mirror import members
from fencing.mirror.members import COMPLETE
from fs.mount.mirror.model import CLEAR_S
from hactl.volume.storage.mirror.differences import CONTINUOUS_S

from .mirror_model.administrator import AdministeredCluster, NoMirrorLeft
from .mirror_model.cluster import simulated
from .mirror_model.disks import CHUNKS, FOREIGN, FREE
from .parallel import print_counts

PLOTS, PLOT_SHARE = ("restore", "meet_a_copy", "tear_a_write", "restore", "lose_a_leg", "meet_a_copy", "tamper"), 0.2
"""The methods that aim several faults at one moment. Each seed prefers one of them."""
FILL_SHARE = 0.15
"""Only a mirror with a pool has fills, and its seeds aim so many of their misfortunes at one."""
LATENCIES_S = (0.05, 0.1, 0.1, 0.4, 1, 2)
SICKNESSES = ("hung", "slow", "failing")
SICK = (*SICKNESSES, "flapping", "unreadable", "decaying", "unreadable bitmap", "sluggish")
STRIKES = ("array", "array", "path", "split", "crash", "freeze", "restart", "take", "move", "replace", "grow")
STEADY_S = 12.0
"""A snapshot that is younger cannot be told from the present."""


class World(AdministeredCluster):
    FAULTS = 20

    def __init__(self, seed):
        super().__init__(seed)
        self.snapshots, self.favourite_plot = {}, PLOTS[seed % len(PLOTS)]

    def misfortune(self):
        random, owner, disks = self.random, self.owner(), len(self.arrays)
        self.take_snapshots()
        if self.has_pool and random.random() < FILL_SHARE:
            self.meet_a_fill()
        elif random.random() < PLOT_SHARE:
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
            self.arrays[wwid].decaying.add(self.hot_chunk)
        self.change_hot_chunk()
        for _ in range(random.randint(1, 5) if moment == "attach" else 1):
            if not self.run(7, until=[moment]):
                return
        self.counts[f"faults at an {moment}" if moment == "attach" else "faults at a skip"] += 1
        self.run(0 if moment == "attach" else random.choice((0, 0, 0, 0.3, 3)))
        likely = ("restart",) * 4 if moment == "attach" else ("move", "move", "long freeze")
        World.strike(self, (*likely, "restart", "move", "crash", "array", "path"))

    def meet_a_fill(self, faults=("restore", "restore", "tamper", "sicken", "strike", "strike")):
        """A leg is replaced or overwritten. A fault then meets the fill, and clients write behind and ahead of it."""
        random = self.random
        self.calm_down(clear_bits=random.random() < 0.7)
        if not (owner := self.owner()):
            return
        legs = sorted(members.legs(owner.recorded))
        if len(self.arrays) < 5 and random.random() < 0.5:
            owner.order(partial(self._replace, owner, random.choice(legs)))
        elif members.is_whole(owner.recorded):
            owner.order(partial(self._overwrite, owner, random.choice(legs)))
        for _ in range(random.randint(1, 3)):
            earlier = {wwid: array.snapshot(self.now_s) for wwid, array in self.arrays.items() if array.label}
            if not self.run(7, until=["fill"]):
                return
        self.counts["faults at a fill"] += 1
        self.run(random.choice((0, 0, 0.3, 2)))
        self.change_hot_chunk()
        match random.choice(faults):
            case "restore":  # The leg is not attached, so the owner need not notice that it was away.
                for wwid in sorted(earlier.keys() & owner.recorded.annex.filled.keys() if owner.owns else ()):
                    self.arrays[wwid].restore(earlier[wwid])
                    self.counts["disks restored"] += 1
            case "tamper" if self.owner():
                self.tamper(random.choice(legs))
            case "sicken":
                self.sicken()
            case "strike":
                World.strike(self, ("move", "move", "restart", "crash", "array", "path", "split", "grow"))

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
        if self.owner() and random.random() < 0.3:
            self.miss_a_stop(wwid)
            return
        if random.random() < 0.4:  # A backup makes a disk slow.
            self.arrays[wwid].latency_s = random.choice(LATENCIES_S)
            self.run(random.uniform(0, 12))
        self.take_snapshots()
        if wwid not in self.snapshots:
            return
        snapshot = random.choice(self.snapshots[wwid][random.choice((0, -3, -1, -1)) :])
        for seconds in (1, random.choice((0, 0, 3, 8, 14))):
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
        self.counts["disks restored"] += 1
        self.check()

    def miss_a_stop(self, wwid):
        """A disk is disconnected during a stop or a planned move, and returns from a snapshot of a moment before."""
        random, owner = self.random, self.owner()
        snapshot = self.arrays[wwid].snapshot(self.now_s)
        self.change_hot_chunk()
        self.run(random.uniform(0.3, 2))
        if not (owner.owns and snapshot.blocks):
            return
        sealing = owner.seal()
        self.run(random.choice((0, 0, random.uniform(0, 0.4))))
        self.disconnect(wwid, 60)
        until_s = self.now_s + random.choice((30, 30, 30, random.random()))
        while not sealing.dead and self.now_s < until_s:
            self.run(0.1)
        owner.crash()
        self.arrays[wwid].restore(snapshot)
        self.down[None, wwid] = self.now_s + random.choice((0, 0, 5))
        self.counts["disks restored"] += 1
        self.check()
        self.keep_served()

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
            visible = {wwid: array.label for wwid, array in self.arrays.items() if array.label}
            if kind in ("failing", "slow") and not left.keys() <= members.newest(visible)[1]:
                return  # The sick disk can still be read, and shows that the others were restored.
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


def run_seed(seed, make_world=World):
    """Returns what happened. Raises AssertionError if a promise was broken."""
    with simulated(make_world(seed)) as world:
        try:
            for _ in range(world.FAULTS):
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
