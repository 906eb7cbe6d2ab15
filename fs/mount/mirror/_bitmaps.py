"""Reads and writes the bitmap of a leg.

A small bitmap lies directly in front of the mirrored area. A large one lies between the partition table and the label,
and the leg device then begins there. Each assembly chooses by the size of the mirror, and converts what it finds.
"""

from __future__ import annotations

import errno
import mmap
import os
from contextlib import suppress
from dataclasses import dataclass

from fs.mount.mirror.model import BITMAP_BYTES, BLOCK_BYTES, MOVED, Bitmap
from fs.shared._libc import Descriptor

BITMAP_AT = 4096
"""On a leg device, in bytes. md accepts no bitmap at 0."""
_LARGE_BITMAP_AT = 32 << 10
"""On a disk, in bytes. The partition table ends at 24 KiB at most."""


@dataclass(frozen=True, slots=True)
class BitmapArea:
    """On each disk, the mirrored area begins at `records_at`."""

    records_at: int

    def data_offset(self, room: int) -> int:
        """Returns where the mirrored area begins on a leg device with so much room for its bitmap."""
        return BITMAP_AT + (BITMAP_BYTES if room == BITMAP_BYTES else self.records_at - _LARGE_BITMAP_AT)

    def read(self, leg: str, bitmap: Bitmap) -> int:
        """Returns the chunks of `bitmap` that the leg has marked. A bitmap on a bad sector counts as completely set.
        A leg that has failed as a whole raises OSError instead, because a lost connection must not cost a full copy."""
        try:
            return self._read(leg, bitmap)
        except OSError:
            read_direct(leg, 0, BLOCK_BYTES)
        with suppress(OSError):
            return self._read(leg, bitmap)
        return bitmap.everything

    def _read(self, leg: str, bitmap: Bitmap) -> int:
        small = Bitmap(bitmap.size)
        block = read_direct(leg, self.data_offset(bitmap.room) - BITMAP_BYTES, small.stored_bytes)
        if bitmap != small and block.startswith(MOVED):
            return bitmap.decode(read_direct(leg, BITMAP_AT, bitmap.stored_bytes))
        return bitmap.refined(small.decode(block), small)

    def write(self, leg: str, bitmap: Bitmap, chunks: int) -> None:
        """A large bitmap is durable BEFORE the small one is given up."""
        write_direct(leg, BITMAP_AT, bitmap.encode(chunks))
        if bitmap.room != BITMAP_BYTES:
            write_direct(leg, self.data_offset(bitmap.room) - BITMAP_BYTES, MOVED)


def read_direct(device: str, at: int, length: int) -> bytes:
    with Descriptor(os.open(device, os.O_RDONLY | os.O_DIRECT)) as descriptor, mmap.mmap(-1, length) as buffer:
        if os.preadv(descriptor, [buffer], at) != length:
            raise OSError(errno.EIO, "only a part was read", device)
        return buffer[:]


def flush(device: str) -> None:
    with open(device, "rb", buffering=0) as opened:
        os.fsync(opened)


def write_direct(device: str, at: int, blocks: bytes) -> None:
    flags = os.O_WRONLY | os.O_DIRECT | os.O_DSYNC
    with Descriptor(os.open(device, flags)) as descriptor, mmap.mmap(-1, len(blocks)) as buffer:
        buffer[:] = blocks
        if os.pwrite(descriptor, buffer, at) != len(blocks):
            raise OSError(errno.EIO, "only a part was written", device)
