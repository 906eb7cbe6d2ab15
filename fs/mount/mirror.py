"""What the kernel shows of a mirror's legs, and md's write-intent bitmap (pure). Linux drivers/md/md-bitmap.h."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

BITMAP_BYTES = 32 << 10
_HEADER_BYTES = 256
# magic, version, UUID, two counts of events, sectors, state, bytes for each bit, seconds between two clearings
_HEADER = struct.Struct("<4sI16sQQQIII")
_MAGIC, _VERSION, _NEVER_S = b"bitm", 4, 2_000_000
_CHUNK_BYTES_MIN = 4 << 20
_BITS_MAX = (BITMAP_BYTES - _HEADER_BYTES) * 8


class LegCondition(Enum):
    WORKING = "working"
    SYNCED = "synced"
    """It works, and has all data on its medium."""
    FAILED = "failed"
    """Writes wait until it is cut."""
    CUT = "cut"


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyProgress:
    percent: int
    left_bytes: int
    bytes_per_s: int
    left_s: int | None

    def __str__(self) -> str:
        left = "" if self.left_s is None else f", {self.left_s} s left"
        return f"{self.percent} % copied, {self.bytes_per_s / 1e6:.1f} MB/s{left}"


def progress(first_bytes: int, left_bytes: int, passed_s: float) -> CopyProgress:
    done = max(first_bytes - left_bytes, 0)
    speed = round(done / passed_s) if passed_s else 0
    left_s = -(-left_bytes // speed) if speed else None
    percent = 100 * done // max(first_bytes, 1)
    return CopyProgress(percent=percent, left_bytes=left_bytes, bytes_per_s=speed, left_s=left_s)


@dataclass(frozen=True, slots=True)
class Bitmap:
    """Of an array of so many bytes. Chunks that may differ between its legs are the bits of an int."""

    size: int

    @property
    def chunk_bytes(self) -> int:
        return max(_CHUNK_BYTES_MIN, 1 << ((self.size - 1) // _BITS_MAX).bit_length())

    @property
    def everything(self) -> int:
        return (1 << -(-self.size // self.chunk_bytes)) - 1

    def encode(self, chunks: int) -> bytes:
        """md clears no bit of it until it is given another `time_base`."""
        header = _HEADER.pack(_MAGIC, _VERSION, b"", 0, 0, self.size >> 9, 0, self.chunk_bytes, _NEVER_S)
        return header.ljust(_HEADER_BYTES, b"\0") + chunks.to_bytes(BITMAP_BYTES - _HEADER_BYTES, "little")

    def decode(self, block: bytes) -> int:
        """Everything, unless it is a valid bitmap of this array."""
        magic, version, _, _, _, sectors, state, chunk_bytes, _ = _HEADER.unpack_from(block)
        if (magic, version, sectors << 9, state, chunk_bytes) != (_MAGIC, _VERSION, self.size, 0, self.chunk_bytes):
            return self.everything
        return int.from_bytes(block[_HEADER_BYTES:], "little") & self.everything


def ranges(chunks: int) -> Iterator[str]:
    """For md's `bitmap_set_bits`, in pieces that fit into a page."""
    runs = [f"{run.start()}-{run.end() - 1}" for run in re.finditer("1+", f"{chunks:b}"[::-1])]
    for first in range(0, len(runs), 256):
        yield " ".join(runs[first : first + 256])
