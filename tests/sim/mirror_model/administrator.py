"""An administrator who replaces disks, follows the keeper's advice, and waits for a healthy mirror."""

from dataclasses import replace
from functools import partial

from fencing import label as labels
from fencing._lost_luns import FORCED_EPOCHS
from fencing.label import MIRROR
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from fencing.testing.fake import FakeLogicalUnit, seed_label
from hactl.volume.storage.mirror import leg_choice

from .cluster import Cluster
from .disks import CHUNKS, Array

HEAL_S = 120.0
HEAL_REQUESTS = 150
"""A slow disk gets the time for so many label requests in addition."""


class NoMirrorLeft(Exception):
    """Restores have left a single disk. Only `recovery.py` has the commands that make a mirror of it."""


class AdministeredCluster(Cluster):
    _overwriting = None
    """The administrator waits for this command. On slow disks, its repetitions would queue up for minutes."""

    def _replace(self, node, old):
        new = f"new{len(self.arrays)}"
        self.arrays[new], self.hosts[new] = Array(FakeLogicalUnit(name=new)), self.hosts[old]

        def plan(label):
            if old not in label.wwids or len(label.wwids) != 3:
                return label
            state = BLANK if old in members.legs(label) else WITNESS
            return members.planned(label, {new: MirrorMember(1, state)}, [old])

        node.keeper.update(plan)

    def _overwrite(self, node, wwid):
        """As `hactl volume retry-leg --overwrite` for legs that differ."""
        node.keeper.update(lambda label: members.changed(label, [wwid] * members.is_whole(label), state=BLANK))

    def _allowance_s(self):
        return HEAL_REQUESTS * max(array.latency_s for array in self.arrays.values())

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
                self.arrays[wwid].told = self.arrays[wwid].stopped = {}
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
        is_waiting = self._overwriting is not None and not self._overwriting.dead
        if annex.differing_bytes and members.is_whole(keeper.handle.proposed) and not is_waiting:
            self.counts["differences resolved"] += 1
            self._overwriting = owner.order(partial(keeper.retry, annex.suspect[0], overwrite=True))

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

    def avoid_lost_blocks(self):
        """The product has a known gap: a client that keeps reading a block which all legs have lost makes md drop one
        leg after the other, and the status never names the block. So the administrator stops that client."""
        if owner := self.owner():
            legs = members.having(owner.recorded, COMPLETE)
            self.avoided = set(CHUNKS).intersection(*(self.arrays[wwid].unreadable for wwid in legs))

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
            self.avoid_lost_blocks()
            self.keep_served()
            self.run(3)
            self.check()
            if not self.owner():
                continue
            if self.is_settled() and leg_choice.is_servable(self._found()):
                first, second = (self.arrays[wwid] for wwid in members.legs(self.owner().recorded))
                used = self.in_use(first, second)
                assert all(first.chunks[chunk] == second.chunks[chunk] for chunk in used), "the legs differ"
                return
            self._follow_advice(self.owner())
        raise AssertionError("no recovery")
