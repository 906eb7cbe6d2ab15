"""What a mirror promises. It judges by the contents of the disks, and by what clients get.

Restores. A restored disk lacks writes before anybody can look at it, so the promise is about its use. Some members are
*from the past* if one of them still has the label of its snapshot, and no other has a label whose author had read a
later label back from it, or records a later stop. Nothing on those disks can show the restore. The checker demands
nothing of such a majority, and forgives the lost writes if a node really starts from it. It demands every write of all
other majorities, and of every leg that becomes complete by a copy.

The legs must end up equal in any case. The administrator has to ask for a comparison only after a change to a leg that
was never dropped.
"""

from contextlib import contextmanager
from functools import lru_cache

from fencing.label import age
from fencing.mirror import members
from fencing.mirror.members import COMPLETE
from hactl.volume.storage.io_timeouts import USEFUL_S

from .disks import CHUNKS, FOREIGN


class Checker:
    def __init__(self, world):
        self.world, self.acknowledged_s, self.given_up = world, 0.0, set()
        self.may_diverge = self.may_differ = self.needs_comparison = False
        self.culprit = None
        """The leg that a comparison must suspect: it was changed, and no other leg has been away since."""
        self._redundant_proposals = 0
        self._majorities = lru_cache(1)(self._find_majorities)
        self.forgive()

    def forgive(self):
        self.acknowledged, self._epoch = {chunk: set() for chunk in CHUNKS}, 0

    def acknowledge(self, node, chunk, number):
        self.acknowledged[chunk].add(number)
        self.acknowledged_s, self._epoch = self.world.now_s, max(self._epoch, node.recorded.epoch)
        self.world.counts["acknowledged"] += 1
        self.check([chunk])

    def write_refused(self, node):
        assert not node.serving, "a client's write has failed"
        self.world.counts["writes refused by md"] += 1

    def zeroed(self, offset):
        assert offset in (self.world.free_offset, *self.given_up), "data was replaced by zeros without an order"
        self.world.counts["blocks zeroed"] += 1

    def check(self, chunks=CHUNKS):
        """Tries every set of disks that a node could find now."""
        arrays = self.world.arrays
        self._labels = {wwid: label for wwid, array in arrays.items() if (label := array.label)}
        lacking = {wwid for wwid in self._labels if not arrays[wwid].has(self.acknowledged, chunks)}
        for found, complete in self._majorities(tuple(map(id, self._labels.values()))):
            for wwid in sorted(complete & lacking):
                assert self._unexposed(found), f"{found} would serve from {wwid}, which lacks an acknowledged write"

    def _find_majorities(self, _):
        labels, majorities = self._labels, []
        self._cached_labels = labels  # Their identities are the key of the cache.
        for choice in range(1, 1 << len(labels)):
            found = {wwid: label for bit, (wwid, label) in enumerate(labels.items()) if choice >> bit & 1}
            if len(found) > 1 or len(found[min(found)].wwids) < 3:
                label, counted = members.newest(found)
                if members.is_majority(label, counted):
                    majorities.append((sorted(found), members.having(label, COMPLETE) & counted))
        return majorities

    def _unexposed(self, wwids):
        """Returns the restored disks that make these members a set from the past."""
        arrays = self.world.arrays
        restored = (wwid for wwid in wwids if arrays[wwid].restored and arrays[wwid].restored[1] == arrays[wwid].label)
        return [wwid for wwid in restored if not self._is_exposed(wwid, wwids)]

    def _is_exposed(self, wwid, witnesses):
        arrays = self.world.arrays
        known = (seqs.get(wwid, 0) for other in witnesses for seqs in (arrays[other].told, arrays[other].stopped))
        return max(known) > arrays[wwid].label.seq

    def taking(self, node, found):
        """The node is about to write its first label, and has read these."""
        world = self.world
        if found and self._unexposed(found):
            label, counted = members.newest(found)
            legs = members.having(label, COMPLETE) & counted
            if not all(world.arrays[wwid].has(self.acknowledged) for wwid in legs):
                world.counts["starts from the past"] += 1
                self.forgive()
            self.may_diverge = True
            for other in world.nodes:  # Its node lease has expired.
                other.serving &= other is node

    def relabelling(self, wwid, label):
        """A running owner cannot notice a restore either if no disk shows it."""
        arrays = self.world.arrays
        if wwid in members.having(label, COMPLETE) and wwid in self._unexposed(arrays):
            self.world.counts["restores that no disk shows"] += 1
            self.acknowledged = {chunk: self.acknowledged[chunk] & arrays[wwid].chunks[chunk] for chunk in CHUNKS}

    def hiding(self, md):
        """Few seeds have a client read a bad block just then, so this judges the state that would fail its reads."""
        hidden = [member.leg.wwid for member in md.sources() if any(md.is_hidden(member, chunk) for chunk in CHUNKS)]
        assert not hidden, f"md counts {hidden} as in sync, but cannot read it"

    def resynchronized(self, node, legs):
        """md now reads any of these legs, so the complete ones must be equal wherever they can be read."""
        complete = members.having(node.recorded, COMPLETE)
        working = (leg.wwid for leg in legs if not (leg.has_failed or leg.is_cut or leg.is_gone))
        arrays = [self.world.arrays[wwid] for wwid in working if wwid in complete]
        if not self.may_differ and all(array.unit.may_write(node.nexus) for array in arrays):
            for chunk in self.world.in_use(*arrays):
                contents = {array.chunks[chunk] for array in arrays if chunk not in array.unreadable}
                assert len(contents) < 2, "the legs differ after a resynchronization"

    @contextmanager
    def stopping(self, node):
        """Surrounds the closing labels. If a complete leg has the last one, every disk with it records the stop."""
        before, arrays = node.recorded, self.world.arrays
        yield
        last = node.recorded
        takers = {wwid for wwid, array in arrays.items() if array.label and age(array.label) == age(last)}
        if last.seq >= before.seq + 2 and takers & members.having(last, COMPLETE):
            self.world.counts["stops that a leg missed"] += not takers >= members.having(before, COMPLETE)
            for wwid in takers:
                arrays[wwid].stopped = dict.fromkeys(members.having(before, COMPLETE), before.seq + 1)

    def changed(self, wwid, label):
        """Another program has written to a disk. `label` is the committed one, if there is an owner."""
        is_out = label is not None and wwid not in members.having(label, COMPLETE)
        is_alone = is_out and not self.may_differ and label.annex.returned_unix_s.keys() <= {wwid}
        self.culprit, self.may_differ = wwid if is_alone else None, True
        self.needs_comparison |= not is_out

    def proposed(self, label):
        self._redundant_proposals += len(members.having(label, COMPLETE)) > 1
        if members.legs(label) - members.having(label, COMPLETE) - {self.culprit}:
            self.culprit = None
        if label.annex.differing_bytes:
            assert self.may_differ, "the legs differ"
            assert self.culprit in (None, label.annex.suspect[0]), "the wrong leg is suspect"

    def begin_read(self, node, chunk):
        """Returns the function that judges the result.

        Node leases keep clients from a former owner, so its reads count only until a later owner has written."""
        world, began_s, expected = self.world, self.world.now_s, set(self.acknowledged[chunk])
        is_current, before = node.recorded.epoch >= self._epoch, node.keeper.handle.label
        earlier_proposals = self._redundant_proposals - (len(members.having(node.recorded, COMPLETE)) > 1)

        def can_deliver(wwid):
            leg = node.kernel.attached.get(wwid)
            is_lost = chunk in world.arrays[wwid].unreadable or wwid in world.absent or not leg or leg.is_gone
            return not is_lost and world.now_s - began_s < USEFUL_S

        def judge(content, source):
            if not (is_current and node.serving):
                return
            world.counts["reads"] += 1
            complete = members.having(before or node.recorded, COMPLETE)
            if content is not None:
                assert expected & self.acknowledged[chunk] <= content, f"a client has read old data from {source}"
                assert FOREIGN not in content or self.may_differ, f"a client has read foreign data from {source}"
            elif any(map(can_deliver, complete)):
                had_two_legs = len(complete) > 1 or self._redundant_proposals > earlier_proposals
                assert had_two_legs, f"a client has got an error, although {min(complete)} has the block"
                world.counts["reads that failed on two legs"] += 1

        return judge
