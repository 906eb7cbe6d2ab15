"""Stands in for `fs/mount/mirror/_device.py` and `_growth.py`. Its `copier` is the shipped one."""

from fs.mount.mirror._copier import Copier
from fs.mount.mirror.model import LegCondition, LegIo, leg_order, starts_avoided
from fs.mount.mirror.used import UsedBlocks

from .disks import CHUNK_BYTES, CHUNKS, bitmap_for
from .legs import READ, Layers, failure
from .md import Md, Member
from .reader import BadBlocks, Reader
from .sysfs import Sysfs
from .threads import pause

HOLD_RESYNC_S = 2.0


class Kernel:
    def __init__(self, node):
        self.node, self.world, self.layers = node, node.world, Layers(node)
        self.md = Md(self.layers, is_recent=node.nexus == b"n2")
        self.attached, self.array, self.size = self.layers.legs, Sysfs(self.md), 0
        self.shield, self.is_withdrawn = self.md.shield, False
        self.copier, self.reader, self.bad_blocks = Copier(self.array, self.shield), Reader(self.md), BadBlocks(self.md)

    def assembled(self):
        return self.md.is_running and self.size > 0 and not self.is_withdrawn

    def assemble(self, disks, slots, data_bytes, suspect, near):
        array, md, dirty = self.array, self.md, 0
        md.bitmap, md.slots = bitmap_for(data_bytes), slots
        with array.changing:
            legs = [self.layers.make(wwid, disk) for wwid, disk in sorted(disks.items())]
            for leg in legs:
                dirty |= array.area.read(leg, md.bitmap)
            for leg in legs:
                array.area.write(leg, md.bitmap, dirty)
            for slot, wwid in enumerate(leg_order(disks, suspect=suspect, near=near, may_differ=bool(dirty))):
                is_avoided = starts_avoided(wwid, suspect=suspect, near=near, may_differ=bool(dirty))
                md.members[wwid] = Member(self.attached[wwid], slot, in_sync=True, write_mostly=is_avoided)
            md.is_running, md.bits = True, {chunk: 2 for chunk in CHUNKS if dirty >> chunk & 1}
            md.thread = self.world.start(self.node, self.node.in_kernel, md.run_copies)
            self.copier.held_until_s = self.world.now_s + HOLD_RESYNC_S
            array.start_resync(dirty, held=bool(dirty) and len(legs) > 1)
            self.size = data_bytes

    def pause_udev(self):
        pass

    def withdraw(self):
        self.is_withdrawn = True
        with self.md.busy:
            pause()

    def stop(self):
        with self.array.changing, self.md.busy:
            self.md.stop()

    def data_bytes(self):
        return self.size

    def data_extent(self):
        return 0, bitmap_for(self.size).size

    def skips_unused(self):
        return True

    def find_used(self):
        """Clients continue to write while the pool's metadata is read."""

        def read():
            used = self.world.in_use(*(self.world.arrays[member.leg.wwid] for member in self.md.sources()))
            self.world.sleep(self.world.random.choice((0, 1, 1, 5)))
            self.world.counts["unused chunks skipped"] += len(CHUNKS) - len(used)
            return UsedBlocks(block_bytes=CHUNK_BYTES, flags=bytes(chunk in used for chunk in CHUNKS))

        return self.reader.in_background(read)

    def idle(self):
        return self.array.idle() and not self.array.resyncing()

    def grow(self, disks, data_bytes, skips_unused):
        """The model has no new chunks. It shows what the replacement of the bitmap does to the old ones."""
        array, md, bitmap = self.array, self.md, bitmap_for(data_bytes)
        noted = any(each.label and each.label.annex.unequal_from for each in self.world.arrays.values())
        assert noted or not skips_unused, "no label tells 0.5.0 that the unused blocks differ"
        with array.changing:
            with md.busy:
                interrupted, md.has_bitmap = not md.has_bitmap, False
                md.needed.clear()
                pause()
                if any(self._condition(wwid) in (LegCondition.FAILED, LegCondition.CUT) for wwid in disks):
                    raise failure(min(disks))
                md.bitmap, md.resync_start = bitmap, None
                for wwid in sorted(disks):
                    array.area.write(self.layers.leg(wwid), bitmap, bitmap.everything)
                md.has_bitmap, md.bits = True, dict.fromkeys(CHUNKS, 2)
                is_forgotten = interrupted or len(md.sources()) < md.slots
            array.start_resync(bitmap.beyond(0 if is_forgotten else bitmap_for(self.size).size))
            self.size = data_bytes
        self.world.counts["growths"] += 1

    def legs(self, wwids):
        return {wwid: self._condition(wwid) for wwid in self.attached if wwid in wwids}

    def _condition(self, wwid):
        if self.attached[wwid].is_cut:
            return LegCondition.CUT
        if self.errors(wwid):
            return LegCondition.FAILED
        return LegCondition.SYNCED if wwid in self.copier.synced else LegCondition.WORKING

    def errors(self, wwid):
        if wwid in self.attached and self.attached[wwid].has_failed:
            return "write errors"
        return "read errors" if wwid in self.md.members and self.md.members[wwid].faulty else None

    def wakes_keeper(self):
        """Returns whether a `DeviceWatch` would wake the keeper."""
        return any(any(leg.in_flight) or leg.is_cut or self.errors(wwid) for wwid, leg in self.attached.items())

    def io(self, wwids):
        legs = ((wwid, leg) for wwid, leg in self.attached.items() if wwid in wwids)
        return {wwid: LegIo((*leg.in_flight,), (*leg.waited_ms,), leg.requests, 0, leg.errors) for wwid, leg in legs}

    def probe(self, wwid):
        leg = self.attached[wwid]
        self.world.start(self.node, self.node.in_kernel, lambda: self.layers.request(leg, READ))

    def cut(self, wwids):
        self.layers.cut(wwids)

    def unblock(self, wwid):
        if member := self.md.members.get(wwid):
            self.md.fail(member)
            member.blocked = False

    def abort(self, wwid, after_s):
        if leg := self.attached.get(wwid):
            leg.abort_s = self.world.now_s + after_s

    def hold_reads(self, wwids):
        self.layers.held = frozenset(wwids)

    def nothing(self, *_):
        """The model has no metadata state, no write caches and no other programs."""

    resume = pass_flushes = merge_writes = cancel_scrub = nothing
