"""md raid1 with external metadata, after Linux drivers/md/raid1.c and md-bitmap.c.

It does what md does, including what is harmful. It skips a block that it cannot read, clears the marks behind a copy,
writes its bitmap over that of a target, and reads from a target as far as the copy has come.
"""

import math
from dataclasses import dataclass

from fs.mount.mirror._bitmaps import BITMAP_AT
from fs.mount.mirror.model import BITMAP_BYTES, NEVER_S

from .disks import CHUNK_BYTES, CHUNKS, FOREIGN, bitmap_for
from .legs import Leg
from .shield import Shield
from .threads import Lock

DATA_OFFSET = BITMAP_AT + BITMAP_BYTES


@dataclass(eq=False)
class Member:
    leg: Leg
    slot: int | None = None
    in_sync: bool = False
    write_mostly: bool = False
    faulty: bool = False
    blocked: bool = False
    rejected: bool = False
    """md has removed it from its slot after an aborted copy, and does not add it again."""
    offset: int = 0
    """The byte up to which it has been copied."""


class Md:
    """`is_recent` selects the behaviour of Linux 7, instead of that of Linux 6.1."""

    def __init__(self, layers, *, is_recent):
        self.layers, self.world, self.is_recent = layers, layers.world, is_recent
        self.members, self.slots, self.bitmap = {}, 0, bitmap_for(1)
        self.is_running, self.has_bitmap, self.is_frozen = False, True, False
        self.busy = Lock(self.world)
        """A write, a request of a copy and a suspension exclude each other."""
        self.bits = {}
        """The marked chunks, each with the rounds of clearing that it has yet to survive."""
        self.must_write_all = False
        """The start of a copy has the bitmap written to all legs before the next write (`md_bitmap_write_all`)."""
        self.needed = set()
        self.in_progress = set()
        """The chunk whose mark the running copy is about to consume."""
        self.is_broken, self.shield = False, Shield(self)
        """Linux 7 refuses all writes once a copy has met an unreadable block of its only source."""
        self.is_waiting = False
        """A copy waits at `sync_max`. The failure of its target does not end it."""
        self.masked = set()
        self.resync_start = self.sync_max = None
        self.time_base_s, self._cleared_s = NEVER_S, self.world.now_s
        self.thread = None

    def active(self):
        members = (member for member in self.members.values() if member.slot is not None and not member.faulty)
        return sorted(members, key=lambda member: member.slot)

    def sources(self):
        return [member for member in self.active() if member.in_sync]

    def targets(self):
        return [member for member in self.active() if not member.in_sync]

    def free_slots(self):
        return sorted(set(range(self.slots)) - {member.slot for member in self.members.values()})

    def action(self):
        if self.is_frozen:
            return "frozen"
        return "recover" if self.targets() or self.is_waiting else "idle" if self.resync_start is None else "resync"

    def position(self):
        """Returns None unless a copy or a resynchronization is running."""
        if self.is_frozen or not self.is_running:
            return None
        return min((member.offset for member in self.targets()), default=self.resync_start)

    def fail(self, member):
        """md never gives up its last leg that is in sync."""
        if not member.faulty and self.sources() != [member]:
            member.faulty, member.blocked, member.in_sync = True, True, False
            self.interrupt()

    def interrupt(self):
        self.needed |= self.in_progress
        self.in_progress.clear()
        self.world.wake(self.thread)

    def thaw(self):
        """md gives a free slot to any spare, and believes a flag that calls it in sync."""
        self.is_frozen = False
        for member in self.members.values():
            if member.slot is None and not (member.faulty or member.rejected) and self.free_slots():
                member.slot = self.free_slots()[0]
        self.must_write_all |= bool(self.targets())
        self.world.wake(self.thread)

    def stop(self):
        """The caller holds `busy`."""
        self.interrupt()
        self.is_running = False
        if self.has_bitmap:
            self.bits = dict.fromkeys(self.needed, 2)
            self._write_bitmap()

    # -- the bitmap -----------------------------------------------------------------------------------------------

    def mark(self, chunks):
        if self.has_bitmap and chunks:
            with self.busy:
                self.needed.update(chunks)
                self.resync_start = min(
                    min(chunks) * CHUNK_BYTES, math.inf if (at := self.resync_start) is None else at
                )
                self._set_bits(chunks)
            self.world.wake(self.thread)

    def _set_bits(self, chunks):
        is_new = not self.bits.keys() >= set(chunks)
        self.bits |= dict.fromkeys(chunks, self.world.random.choice((2, 3)))
        if is_new or self.must_write_all:
            self._write_bitmap()

    def _write_bitmap(self):
        self.must_write_all = False
        stored = self.bitmap, sum(1 << chunk for chunk in self.bits)
        self._write(self.active(), lambda array: array.write_bitmap(stored))

    def clear_bits(self):
        """One round. A bit survives one or two rounds after its last write, whether or not a leg is missing."""
        if self.is_running and self.has_bitmap and self.world.now_s >= self._cleared_s + self.time_base_s:
            with self.busy:
                kept, before, self._cleared_s = self.needed | self.in_progress, len(self.bits), self.world.now_s
                rounds = {chunk: left - (chunk not in kept) for chunk, left in self.bits.items()}
                self.bits = {chunk: left for chunk, left in rounds.items() if left}
                if len(self.bits) < before:
                    self._write_bitmap()

    # -- clients --------------------------------------------------------------------------------------------------

    def _write(self, members, change):
        written = self.layers.write([member.leg for member in members], change)
        for member in members:
            if member.leg not in written:
                self.fail(member)
        return [member for member in members if member.leg in written]

    def _await_metadata(self):
        while any(member.blocked for member in self.members.values()):
            self.world.sleep(0.1)

    def write(self, chunk, number):
        """Returns whether the write is acknowledged."""
        with self.busy:
            self._await_metadata()
            if not self.is_running:
                return False
            if self.is_broken:
                self.shield.hold()
                self.world.checker.write_refused(self.layers.node)
                return False
            if self.has_bitmap:
                self._set_bits([chunk])
            earlier = (self.world.arrays[member.leg.wwid].chunks[chunk] for member in self.sources())
            content = frozenset({number}).union(*earlier) - {FOREIGN}
            written = self._write(self.active(), lambda array: self._write_data(array, chunk, content))
            if self.has_bitmap and len(self.sources() if self.is_recent else written) < self.slots:
                self.needed.add(chunk)
            return any(member.in_sync for member in written)

    def _write_data(self, array, chunk, content):
        array.write(chunk, content)
        if any(self.world.arrays[member.leg.wwid].chunks[chunk] != content for member in self.sources()):
            self.world.reach("half a write")

    def read(self, chunk):
        """Returns the block and the leg that delivered it, or None twice. An error of the last leg that is in sync is
        passed on without a retry (`raid1_end_read_request`)."""
        tried = []
        while member := self._choose(chunk, tried):
            if (content := self._read(member, chunk)) is not None:
                return content, member.leg.wwid
            if self.sources() == [member]:
                break
            tried.append(member)
            self._fix_read_error(member, chunk)
        return None, None

    def _readable(self, chunk):
        return [member for member in self.active() if member.in_sync or member.offset > chunk * CHUNK_BYTES]

    def _choose(self, chunk, tried):
        is_unsynced = self.resync_start is not None and self.resync_start <= chunk * CHUNK_BYTES
        if is_unsynced and self.is_recent:
            return next((member for member in self.active() if member not in tried), None)
        members = [member for member in self._readable(chunk) if member not in tried]
        if preferred := [member for member in members if not member.write_mostly]:
            return preferred[0] if is_unsynced else self.world.random.choice(preferred)
        return members[0] if members else None

    def _read(self, member, chunk):
        return None if self.is_hidden(member, chunk) else self.layers.read(member.leg, chunk)

    def is_hidden(self, member, chunk):
        return DATA_OFFSET + chunk * CHUNK_BYTES in member.leg.hidden

    def _fix_read_error(self, member, chunk):
        """md rewrites the block from the next leg that has it, and fails the member if that does not help. It also
        fails a leg between the two that it cannot read afterwards."""

        def distance(other):
            return (other.slot - member.slot) % self.slots

        with self.busy:
            if not self.is_running or member.faulty or self._read(member, chunk) is not None:
                return
            others = sorted((other for other in self._readable(chunk) if other is not member), key=distance)
            content, source = self._read_any(others, chunk)
            if content is not None:
                between = [other for other in self.targets() if 0 < distance(other) < distance(source)]
                self._write([member], lambda array: array.write(chunk, content))
                for other in between:
                    if self.is_hidden(other, chunk):
                        self.fail(other)
            if content is None or self._read(member, chunk) is None:
                self.fail(member)

    def _read_any(self, members, chunk):
        for member in members:
            if chunk in self.masked:
                return self.world.arrays[member.leg.wwid].chunks[chunk], member
            if (content := self._read(member, chunk)) is not None:
                return content, member
        return None, None

    # -- copies ---------------------------------------------------------------------------------------------------

    def run_copies(self):
        while True:
            with self.busy:
                self._await_metadata()
                has_advanced = self.advance()
            self.world.sleep(0.03 if has_advanced else math.inf)

    def advance(self):
        """Copies up to the end of the next marked chunk, but not beyond `sync_max`. The caller holds `busy`."""
        if self.is_waiting or (start := self.position()) is None:
            return False
        size, targets = self.bitmap.size, self.targets()
        if start >= size or (not targets and len(self.active()) < 2):
            self._finish(targets)
            return True
        if start >= (limit := size if self.sync_max is None else min(self.sync_max, size)):
            self.is_waiting = bool(targets)
            return False
        marked = self.needed | self.in_progress if self.has_bitmap else CHUNKS
        chunk = min((chunk for chunk in marked if chunk >= start // CHUNK_BYTES), default=len(CHUNKS))
        end, is_copied = min((chunk + 1) * CHUNK_BYTES, limit), True
        if chunk * CHUNK_BYTES < end:
            if len(self.active()) == self.slots:
                self.needed.discard(chunk)
                self.in_progress.add(chunk)
            is_copied = start > chunk * CHUNK_BYTES or self._copy(chunk, targets)
        if not is_copied or end == min((chunk + 1) * CHUNK_BYTES, size):
            self.in_progress.discard(chunk)
        for member in targets:
            member.offset = max(member.offset, end)
        if not targets and self.resync_start == start:
            self.resync_start = end
        if not is_copied:
            self._abort(targets)
        return True

    def _copy(self, chunk, targets):
        """A copy writes only to its targets, and a resynchronization to all other legs."""
        sources = sorted(self.sources(), key=lambda member: member.write_mostly)
        content, source = self._read_any(sources, chunk)
        if content is not None:
            failed = sources[: sources.index(source)]
            others = [*failed, *targets] if targets else [member for member in sources if member is not source]
            self._write(others, lambda array: array.write(chunk, content))
        return content is not None

    def _abort(self, targets):
        """md removes a target only while it has no I/O pending. Otherwise the copy continues behind the block."""
        is_pending = self.world.random.random() < self.world.pending_share
        self.world.counts["blocks skipped" if is_pending else "copies aborted"] += 1
        self.is_broken |= self.is_recent and bool(targets) and len(self.sources()) == 1
        for member in () if is_pending else targets:
            member.slot, member.rejected = None, True
        self.world.reach("skip")

    def _finish(self, targets):
        for member in targets:
            member.in_sync = True
        self.sync_max = None
        if targets:
            self.world.checker.hiding(self)
            self.world.reach("end of a copy")
        else:
            self.resync_start = None
            self.world.checker.resynchronized(self.layers.node, [member.leg for member in self.sources()])
