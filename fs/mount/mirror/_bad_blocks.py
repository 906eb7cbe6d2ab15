"""Finds and replaces the blocks of a mirror that no complete leg can read. Offsets are bytes of the mirrored area.

The disks are read directly and on a thread of their own, so that neither md nor a planned move waits for a bad sector.
"""

from __future__ import annotations

import errno
import itertools
import os
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field

from fs.mount.mirror._bitmaps import read_direct, write_direct
from fs.mount.mirror._block_owners import BlockOwners
from fs.mount.mirror._layers import LegLayers
from fs.mount.mirror.model import BLOCK_BYTES, Bitmap, Searched

_READ_BYTES = (1 << 20, 64 << 10, BLOCK_BYTES)
_COPY_S, _POLL_S = 10.0, 0.01


def breaks_at_a_bad_sector() -> bool:
    """Since commit fd4d44c14ff6 (Linux 7.0), md fails all writes after a copy has met an unreadable block."""
    return int(os.uname().release.partition(".")[0]) >= 7


@dataclass(frozen=True, slots=True, kw_only=True)
class BadBlocks:
    """`get` and `put` access the attributes of the array. `disks` arguments have the complete legs by WWID."""

    get: Callable[[str], str]
    put: Callable[[str, object], None]
    marked: Callable[[str], tuple[Bitmap, int]]
    """Returns the bitmap of a leg, and its chunks."""
    suspended: Callable[[], AbstractContextManager[None]]
    layers: LegLayers
    owners: BlockOwners
    records_at: int
    records_bytes: int
    _thread: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1, "bad-blocks"))

    def copy_limit(self) -> int | None:
        sectors = self.get("sync_max")
        return int(sectors) << 9 if sectors.isdecimal() else None

    def limit_copy(self, offset: int | None) -> None:
        """Raises the limit, or removes it. md removes it by itself at the end of the copy."""
        if self.copy_limit() not in (None, offset):
            self.put("sync_max", "max" if offset is None else offset >> 9)

    def copied_to(self) -> int:
        sectors = self.get("sync_completed").partition(" ")[0]
        return int(sectors) << 9 if sectors.isdecimal() else 0

    def search(
        self, disks: Mapping[str, str], start: int, length: int, found_max: int, *, only_marked: bool
    ) -> Future[Searched]:
        """Reads about `length` bytes from `start` on."""
        bitmap, chunks = self.marked(min(disks))
        extents, end = bitmap.extents(chunks if only_marked else bitmap.everything, start, length)

        def read() -> Searched:
            unreadable = (offset for first, last in extents for offset in self._unreadable(disks, first, last))
            found = frozenset(itertools.islice(unreadable, found_max))
            return Searched(unreadable=found, next=max(found) + BLOCK_BYTES if len(found) == found_max else end)

        return self._thread.submit(read)

    def readable(self, disks: Mapping[str, str], offsets: Collection[int]) -> Future[set[int]]:
        return self._thread.submit(lambda: {offset for offset in offsets if not self._is_lost(disks, offset)})

    def unused(self, offsets: Collection[int]) -> set[int] | None:
        """Returns None if the file system cannot be asked. Each client record has two copies with a checksum, so an
        unreadable block in front of the file system is as good as zeros."""
        free = self.owners.free([offset - self.records_bytes for offset in offsets if offset >= self.records_bytes])
        if free is None:
            return None
        return {offset for offset in offsets if offset < self.records_bytes or offset - self.records_bytes in free}

    def describe(self, offsets: Collection[int]) -> Future[dict[int, str]]:
        name = self.owners.namer([offset - self.records_bytes for offset in offsets if offset >= self.records_bytes])

        def read() -> dict[int, str]:
            names = name()
            return {offset: names.get(offset - self.records_bytes, "the client records") for offset in offsets}

        return self._thread.submit(read)

    def zero(self, disks: Mapping[str, str], offset: int) -> bool:
        """Returns whether the block is readable afterwards. A block that a client has rewritten is left alone. The
        write bypasses the guard, because its failure must not end the only complete leg."""
        with self.suspended():
            if self._is_lost(disks, offset):
                for disk in disks.values():
                    with suppress(OSError):
                        write_direct(disk, self.records_at + offset, bytes(BLOCK_BYTES))
        return not self._is_lost(disks, offset)

    def copy_as_zeros(self, disks: Mapping[str, str], offset: int) -> None:
        """Lets the copy, which waits at this block, pass it. No client can use the block while it reads as zeros."""
        with self.suspended():
            if self._is_lost(disks, offset):
                for wwid, disk in disks.items():
                    self.layers.mask(wwid, disk, (self.records_at + offset) >> 9, BLOCK_BYTES >> 9)
                self.limit_copy(offset + BLOCK_BYTES)
                until_s = time.monotonic() + _COPY_S
                while self.copied_to() <= offset and self.get("sync_action") != "idle":
                    if time.monotonic() > until_s:
                        raise OSError(errno.ETIMEDOUT, "the copy has not passed an unreadable block")
                    time.sleep(_POLL_S)

    def _unreadable(self, disks: Mapping[str, str], start: int, end: int, level: int = 0) -> Iterator[int]:
        size = _READ_BYTES[level]
        for offset in range(start, end, size):
            length = min(size, end - offset)
            if size == BLOCK_BYTES:
                yield from [offset] if self._is_lost(disks, offset) else []
            elif not self._can_read(disks, offset, length):
                yield from self._unreadable(disks, offset, offset + length, level + 1)

    def _is_lost(self, disks: Mapping[str, str], offset: int) -> bool:
        """Raises OSError if a whole disk has failed, which says nothing about this block."""
        if self._can_read(disks, offset, BLOCK_BYTES):
            return False
        for disk in disks.values():
            read_direct(disk, 0, BLOCK_BYTES)
        return not self._can_read(disks, offset, BLOCK_BYTES)

    def _can_read(self, disks: Mapping[str, str], offset: int, length: int) -> bool:
        for disk in disks.values():
            with suppress(OSError):
                return bool(read_direct(disk, self.records_at + offset, length))
        return False
