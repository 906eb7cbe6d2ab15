"""Names and replaces the blocks of a mirror that no complete leg can read. Offsets are bytes of the mirrored area."""

from __future__ import annotations

import errno
import time
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass

from fs.mount.mirror._array import MdArray
from fs.mount.mirror._bitmaps import write_direct
from fs.mount.mirror._block_owners import BlockOwners
from fs.mount.mirror._reader import Scanner, in_background
from fs.mount.mirror.model import BLOCK_BYTES

_COPY_S, _POLL_S = 10.0, 0.01


@dataclass(frozen=True, slots=True, kw_only=True)
class BadBlocks:
    """`disks` arguments have the complete legs by WWID."""

    array: MdArray
    owners: BlockOwners
    records_bytes: int

    def readable(self, disks: Mapping[str, str], offsets: Collection[int]) -> Future[set[int]]:
        return in_background(lambda: {offset for offset in offsets if not self._is_lost(disks, offset)})

    def unused(self, offsets: Collection[int]) -> set[int] | None:
        """Returns None if the file system cannot be asked. Each client record has two copies with a checksum, so an
        unreadable block in front of the file system is as good as zeros."""
        free = self.owners.free([offset - self.records_bytes for offset in offsets if offset >= self.records_bytes])
        if free is None:
            return None
        return {offset for offset in offsets if offset < self.records_bytes or offset - self.records_bytes in free}

    def find_unused(self, offsets: Collection[int]) -> Future[set[int]] | None:
        """As `unused`, for any number of neighbouring blocks of the file system's part, and also in a snapshot pool.
        A block may be in use again when the result arrives."""
        find = self.owners.unused_finder([offset - self.records_bytes for offset in offsets])
        return None if find is None else in_background(lambda: {offset + self.records_bytes for offset in find()})

    def describe(self, offsets: Collection[int]) -> Future[dict[int, str]]:
        name = self.owners.namer([offset - self.records_bytes for offset in offsets if offset >= self.records_bytes])

        def read() -> dict[int, str]:
            names = name()
            return {offset: names.get(offset - self.records_bytes, "the client records") for offset in offsets}

        return in_background(read)

    def zero(self, disks: Mapping[str, str], offset: int) -> bool:
        """Returns whether the block is readable afterwards. A block that a client has rewritten is left alone. The
        write bypasses the guard, because its failure must not end the only complete leg."""
        with self.array.suspended():
            if self._is_lost(disks, offset):
                for disk in disks.values():
                    with suppress(OSError):
                        write_direct(disk, self.array.area.records_at + offset, bytes(BLOCK_BYTES))
        return not self._is_lost(disks, offset)

    def copy_as_zeros(self, disks: Mapping[str, str], offset: int) -> bool:
        """Lets the copy, which waits at this block, pass it. No client can use the block while it reads as zeros.
        Returns False if the block has become readable, and the copy still waits."""
        array = self.array
        with array.suspended():
            if not self._is_lost(disks, offset):
                return False
            for wwid, disk in disks.items():
                array.layers.mask(wwid, disk, (array.area.records_at + offset) >> 9, BLOCK_BYTES >> 9)
            array.put("sync_max", (offset + BLOCK_BYTES) >> 9)
            until_s = time.monotonic() + _COPY_S
            while array.position() <= offset and not array.idle():
                if time.monotonic() > until_s:
                    raise OSError(errno.ETIMEDOUT, "the copy has not passed an unreadable block")
                time.sleep(_POLL_S)
        return True

    def _is_lost(self, disks: Mapping[str, str], offset: int) -> bool:
        return Scanner(self.array.area.records_at).block([*disks.values()], offset) is None
