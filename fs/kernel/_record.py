"""Reads and writes a record beside a volume's label (`record.py`), past the cache: another node may write it next."""

from __future__ import annotations

import contextlib
import errno
import itertools
import mmap
import os
from collections.abc import Iterator

from fs.errors import Tolerated
from fs.kernel import record
from fs.kernel._io_stats import own_io
from fs.kernel.record import BLOCK_BYTES, COPIES, Room, Written
from fs.shared import _libc


class Record:
    """One process writes it at a time. Failure raises OSError."""

    def __init__(self, room: Room) -> None:
        self._room = room
        self._held: tuple[int, ...] = ()
        self._newest: Written | None = None

    def hold(self) -> None:
        """Until the process ends: nobody else can hold it, and this node counts as using the disk."""
        with contextlib.ExitStack() as opened:
            self._held = self._open(opened, os.O_RDWR | os.O_EXCL | os.O_DSYNC)
            opened.pop_all()

    def read(self) -> bytes:
        """ENODATA: there is none, or it is lost. Any other error says nothing about it."""
        found, failed = [], []
        with self._opened(os.O_RDONLY) as disks:
            for disk, number in itertools.product(disks, range(COPIES)):
                try:
                    found.append(_read(disk, self._place(number), self._copy_bytes, held=bool(self._held)))
                except OSError as error:
                    failed.append(error)
        self._newest = max(filter(None, found), default=None)
        if self._newest is None:
            lost = OSError(errno.ENODATA, "no copy of the record is intact", self._room.partitions[0])
            raise next((error for error in failed if error.errno != errno.ENODATA), lost)  # that is a medium error
        return self._newest.content

    def write(self, content: bytes) -> None:
        """Durable before it returns."""
        if self._newest is None:
            with Tolerated(errno.ENODATA):
                self.read()
        copy = Written(self._newest.number + 1 if self._newest else 1, content)
        data = record.encode(copy)
        if len(data) > self._copy_bytes:
            raise OSError(errno.ENOSPC, f"{len(data)} bytes; at most {self._copy_bytes} fit", self._room.partitions[0])
        failed = []
        with self._opened(os.O_WRONLY | os.O_DSYNC) as disks:
            for disk in disks:
                try:
                    _write(disk, self._place(copy.number), data, held=bool(self._held))
                except OSError as error:
                    failed.append(error)
        if len(failed) == len(self._room.partitions):
            raise failed[0]
        self._newest = copy

    def fits(self, content: bytes) -> bool:
        return len(record.encode(Written(0, content))) <= self._copy_bytes

    @property
    def _copy_bytes(self) -> int:
        return self._room.size // COPIES - self._room.reserved

    def _place(self, number: int) -> int:
        return self._room.offset + number % COPIES * (self._room.size // COPIES)

    @contextlib.contextmanager
    def _opened(self, flags: int) -> Iterator[tuple[int, ...]]:
        with contextlib.ExitStack() as opened:
            yield self._held or self._open(opened, flags)

    def _open(self, opened: contextlib.ExitStack, flags: int) -> tuple[int, ...]:
        """All of them, or none."""
        flags |= os.O_DIRECT | os.O_CLOEXEC
        return tuple(opened.enter_context(_libc.Descriptor(os.open(each, flags))) for each in self._room.partitions)


def _read(disk: int, offset: int, size: int, *, held: bool) -> Written | None:
    """None: there is no whole copy. Only the recorder has `held` a record."""
    with mmap.mmap(-1, size) as buffer:  # begins at a page, as O_DIRECT wants it
        with memoryview(buffer) as view:
            with own_io(disk, BLOCK_BYTES, False, recorder=held):
                os.preadv(disk, [view[:BLOCK_BYTES]], offset)
            needed = record.bytes_needed(buffer[:BLOCK_BYTES], size)
            if needed > BLOCK_BYTES:
                with own_io(disk, needed, False, recorder=held):
                    os.preadv(disk, [view[:needed]], offset)
        return record.decode(buffer[:needed])


def _write(disk: int, offset: int, data: bytes, *, held: bool) -> None:
    with mmap.mmap(-1, len(data)) as buffer, own_io(disk, len(data), True, recorder=held):
        buffer[:] = data
        if os.pwrite(disk, buffer, offset) != len(data):
            raise OSError(errno.EIO, "the record was only partly written")
