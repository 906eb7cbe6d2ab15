"""What the kernel shows of a mirror's legs, and md's write-intent bitmap (pure). Linux drivers/md/md-bitmap.h."""

from __future__ import annotations

import re
import struct
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

BITMAP_BYTES = 32 << 10
"""The room for a small bitmap."""
LARGE_BITMAP_BYTES = 992 << 10
BLOCK_BYTES = 4096
CLEAR_S = 12
"""md keeps a chunk's bit for at least this long after its last write, and for at most three times as long. The labels
of two snapshots show no restore if they are less than two label heartbeats apart, so the bitmap must cover that."""
NEVER_S = 2_000_000
"""With this interval, md clears no bit."""
ALL_CHUNKS = -1
"""It has the bit of every chunk, whatever the size of the mirror."""
MOVED = b"hactl: the bitmap of this leg is in front of its label\n".ljust(BLOCK_BYTES, b"\0")
"""Replaces the header of the small bitmap on a leg that has a large one. The large bitmap counts only beside it."""
_HEADER_BYTES = 256
# magic, version, UUID, two counts of events, sectors, state, bytes for each bit, seconds between two clearings
_HEADER = struct.Struct("<4sI16sQQQIII")
_MAGIC, _VERSION = b"bitm", 4
_CHUNK_BYTES_MIN = 4 << 20

Extent = tuple[int, int]
"""The first byte of a range, and the byte behind its end."""


class LegCondition(Enum):
    WORKING = "working"
    SYNCED = "synced"
    """It works, and has all data on its medium."""
    FAILED = "failed"
    """Writes wait until it is cut."""
    CUT = "cut"


class LegIo(NamedTuple):
    """The I/O counters of a leg. Each pair has the reads and the writes."""

    in_flight: tuple[int, int]
    waited_ms: tuple[int, int]
    """The time that all completed requests have taken."""
    requests: int
    bytes: int
    errors: int = 0
    """How many commands to its SCSI disk have not succeeded, including those that bypass the leg."""

    @property
    def busy(self) -> bool:
        return any(self.in_flight)


class SourceRead(NamedTuple):
    digests: dict[Extent, int]
    unreadable: set[int]


class BlockState(Enum):
    """What two legs have in one block while no write is in flight."""

    EQUAL = "equal"
    DIFFERENT = "different"
    LOST = "lost"
    """No complete leg can read it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyProgress:
    percent: int
    left_bytes: int
    bytes_per_s: int
    left_s: int | None

    def __str__(self) -> str:
        left = "" if self.left_s is None else f", {self.left_s} s left"
        return f"{self.percent} % copied, {self.bytes_per_s / 1e6:.1f} MB/s{left}"


def leg_order(wwids: Iterable[str], *, suspect: str | None, near: Collection[str], may_differ: bool) -> list[str]:
    """Returns the legs by their slots. md writes in this order, and a far leg that comes first works meanwhile.

    If the legs may differ, md reads from the first one and makes the others equal to it. Every node must then choose
    the same one, or a move would change what a client has read. A `suspect` leg comes last."""
    return sorted(wwids, key=lambda wwid: (wwid == suspect, wwid in near and not may_differ, wwid))


def starts_avoided(wwid: str, *, suspect: str | None, near: Collection[str], may_differ: bool) -> bool:
    """Returns whether md reads other legs instead from the assembly on. Setting that later pauses the array's I/O, but
    legs that may differ have to wait: see `leg_order`."""
    return wwid == suspect or (bool(near) and wwid not in near and not may_differ)


def may_start_copy(in_sync: Mapping[int, bool], *, resyncing: bool) -> bool:
    """`in_sync` has the occupied slots. Returns whether chunks may be marked, and a leg put into the first free slot.

    Linux 6.12 and 7.x read a region that awaits resynchronization from the first leg, even if that leg is still being
    copied (`choose_first_rdev` in raid1.c). Such a leg must then be behind all others. Marking a chunk creates such a
    region, at least for a moment.

    A copy also consumes the marks of a resynchronization, but writes only to its target. Two complete legs would then
    keep their differences."""
    if resyncing and sum(in_sync.values()) > 1:
        return False
    last = max((slot for slot, complete in in_sync.items() if complete), default=0)
    return all(in_sync.get(slot, not resyncing) for slot in range(last))


def progress(first_bytes: int, left_bytes: int, passed_s: float) -> CopyProgress:
    done = max(first_bytes - left_bytes, 0)
    speed = round(done / passed_s) if passed_s else 0
    left_s = -(-left_bytes // speed) if speed else None
    percent = 100 * done // max(first_bytes, 1)
    return CopyProgress(percent=percent, left_bytes=left_bytes, bytes_per_s=speed, left_s=left_s)


@dataclass(frozen=True, slots=True)
class Bitmap:
    """The bitmap of an array of `size` bytes, in at most `room` bytes. Chunks that may differ between the legs are the
    bits of an int."""

    size: int
    room: int = BITMAP_BYTES

    @classmethod
    def best_for(cls, size: int) -> Bitmap:
        """Returns the small bitmap, unless the large one has smaller chunks."""
        return min(cls(size), cls(size, LARGE_BITMAP_BYTES), key=lambda bitmap: bitmap.chunk_bytes)

    @property
    def chunk_bytes(self) -> int:
        bits = (self.room - _HEADER_BYTES) * 8
        return max(_CHUNK_BYTES_MIN, 1 << ((self.size - 1) // bits).bit_length())

    @property
    def stored_bytes(self) -> int:
        """How much of its room the bitmap uses, in whole blocks."""
        used = _HEADER_BYTES + -(-self.size // (8 * self.chunk_bytes))
        return -(-used // BLOCK_BYTES) * BLOCK_BYTES

    @property
    def everything(self) -> int:
        return (1 << -(-self.size // self.chunk_bytes)) - 1

    def beyond(self, size: int) -> int:
        """Returns the chunks that lie at least in part beyond the first `size` bytes."""
        return self.everything >> size // self.chunk_bytes << size // self.chunk_bytes

    def covering(self, extents: Iterable[Extent]) -> int:
        """Returns the chunks that lie at least in part in these extents."""
        chunks = 0
        for start, end in extents:
            chunks |= self.beyond(start) & ~self.beyond(-(-end // self.chunk_bytes) * self.chunk_bytes)
        return chunks

    def encode(self, chunks: int) -> bytes:
        """md clears no bit of it until it is given another `time_base`."""
        header = _HEADER.pack(_MAGIC, _VERSION, b"", 0, 0, self.size >> 9, 0, self.chunk_bytes, NEVER_S)
        return header.ljust(_HEADER_BYTES, b"\0") + chunks.to_bytes(self.stored_bytes - _HEADER_BYTES, "little")

    def decode(self, block: bytes) -> int:
        """Everything, unless it is a valid bitmap of this array."""
        magic, version, _, _, _, sectors, state, chunk_bytes, _ = _HEADER.unpack_from(block)
        if (magic, version, sectors << 9, state, chunk_bytes) != (_MAGIC, _VERSION, self.size, 0, self.chunk_bytes):
            return self.everything
        return int.from_bytes(block[_HEADER_BYTES:], "little") & self.everything

    def refined(self, chunks: int, coarse: Bitmap) -> int:
        """Converts the chunks of a bitmap of the same array whose chunks are at least as large."""
        factor = coarse.chunk_bytes // self.chunk_bytes
        return int(f"{chunks:b}".replace("0", "0" * factor).replace("1", "1" * factor), 2) & self.everything


class Marks(NamedTuple):
    """Some chunks of a mirror."""

    bitmap: Bitmap
    chunks: int

    def extents(self, start: int, end: int) -> Iterator[Extent]:
        """Yields the marked ranges between these offsets. Adjacent chunks form one range."""
        size, end = self.bitmap.chunk_bytes, min(end, self.bitmap.size)
        while start < end and (later := self.chunks >> start // size):
            skipped = (later & -later).bit_length() - 1
            run = later >> skipped
            first = start // size + skipped
            if first * size >= end:
                return
            last = min((first + (~run & run + 1).bit_length() - 1) * size, end)
            yield max(start, first * size), last
            start = last

    def end_of(self, start: int, length: int, extents_max: int) -> int:
        """Returns the offset that has so many marked bytes or ranges before it, counted from `start`."""
        for number, (first, last) in enumerate(self.extents(start, self.bitmap.size), 1):
            if last - first >= length or number == extents_max:
                return min(first + length, last)
            length -= last - first
        return self.bitmap.size

    def bytes_beyond(self, offset: int) -> int:
        size = self.bitmap.chunk_bytes
        later = self.chunks >> offset // size
        return later.bit_count() * size - (later & 1) * (offset % size)


def ranges(chunks: int) -> Iterator[str]:
    """For md's `bitmap_set_bits`, in pieces that fit into a page."""
    runs = [f"{run.start()}-{run.end() - 1}" for run in re.finditer("1+", f"{chunks:b}"[::-1])]
    for first in range(0, len(runs), 256):
        yield " ".join(runs[first : first + 256])
