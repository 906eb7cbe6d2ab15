"""What the last copy has saved, and hence which files the next one need not read. Pure.

Clients can set the size and the modification time of a file, but not its change time. A renamed directory puts other
files at a path without changing them, and a new file can get the number of a deleted inode. A file therefore counts as
unchanged only if its path, inode, generation, size and change time are all the same. The record has a digest of these
for each file, so it takes 16 bytes for a file however long the path is.
"""

from __future__ import annotations

import hashlib
import json
import zlib
from collections import defaultdict
from dataclasses import asdict, dataclass

from fs.shared.decode import structure
from hactl.backup.settings import DAY_S

CYCLE_S = 30 * DAY_S
"""All files are compared once in this time, even if they seem unchanged."""
_DIGEST_BYTES, _BUCKET_BYTES = 16, 2
_TICK_S = 2
"""ext4 with small inodes stores whole seconds, and the kernel's clock for files lags behind the real time."""


def digest(path: bytes, handle: bytes, size: int, ctime_ns: int) -> bytes:
    """A file handle consists of the inode's number and its generation."""
    return hashlib.blake2b(b"%b\0%d %d %b" % (path, size, ctime_ns, handle), digest_size=_DIGEST_BYTES).digest()


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordHeader:
    lineage: str | None
    snapshot_unix_s: int
    cycle_s: int
    """How far the verification has come. It advances with the copies, so no clock can make it skip a file."""
    lacks: tuple[str, ...] = ()

    def encode(self, digests: bytes | bytearray) -> bytes:
        return json.dumps(asdict(self)).encode() + b"\n" + digests


class Baseline:
    """The record of the last copy, as far as it says anything about a later snapshot."""

    def __init__(self, stored: bytes, *, lineage: str | None, snapshot_unix_s: int, every_s: int) -> None:
        """Without a usable record, every file counts as changed."""
        start = stored.find(b"\n") + 1
        try:
            earlier = structure(RecordHeader, json.loads(stored[:start]))
        except (ValueError, RecursionError):
            earlier = RecordHeader(lineage=None, snapshot_unix_s=0, cycle_s=0)
        self._earlier, self._every_s = earlier, every_s
        cycle_s = (earlier.cycle_s + every_s) % CYCLE_S
        self.next = RecordHeader(lineage=lineage, snapshot_unix_s=snapshot_unix_s, cycle_s=cycle_s)
        self.lacks = frozenset(earlier.lacks)
        self._buckets: dict[bytes, bytearray] = defaultdict(bytearray)
        # A clock that was set back may give a file the same change time again.
        if lineage is not None and lineage == earlier.lineage and earlier.snapshot_unix_s <= snapshot_unix_s:
            for at in range(start, len(stored), _DIGEST_BYTES):
                self._buckets[stored[at : at + _BUCKET_BYTES]] += stored[at : at + _DIGEST_BYTES]

    def is_unchanged(self, file_digest: bytes, ctime_ns: int) -> bool:
        """A change just after the earlier snapshot may have got the same time as one just before it. The same holds for
        any time that the clock has passed since, but not for the far future of a clock that was once wrong."""
        if self._earlier.snapshot_unix_s - _TICK_S <= ctime_ns // 10**9 <= self.next.snapshot_unix_s + DAY_S:
            return False
        return file_digest in self._buckets.get(file_digest[:_BUCKET_BYTES], b"")

    def is_due(self, handle: bytes) -> bool:
        """Returns whether it is the file's turn to be verified. All its names have the same turn."""
        place_s = zlib.crc32(handle) * CYCLE_S >> 32
        return (place_s - self._earlier.cycle_s) % CYCLE_S < self._every_s
