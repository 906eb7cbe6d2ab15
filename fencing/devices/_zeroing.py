"""Overwrites disks with zeros, and reads that back. Failure raises OSError.

Only what does not read as zeros is written, so a thin disk stays thin, and a repetition merely reads what is done.
A discard is not used, because many disks keep the data behind it.
"""

from __future__ import annotations

import errno
import mmap
import os
import random
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import closing, suppress
from datetime import timedelta
from io import FileIO

from fencing.devices._disk import LABEL_AREA_END, MIB

BLOCK_BYTES = 4096
_ZEROS = bytes(MIB)
_FLUSHED_BYTES = 256 * MIB
_DISKS_AT_ONCE = 8
_PROGRESS_S = 30.0
_HEAD_BYTES, _SAMPLES = 8 * MIB, 512


class _DirectDisk:
    """Bypasses this host's cache, which may be older than the disk."""

    def __init__(self, device: str, mode: str = "r", end: int | None = None) -> None:
        self._file = FileIO(device, mode, opener=lambda path, flags: os.open(path, flags | os.O_DIRECT))
        self._device, self.size = device, end or self._file.seek(0, os.SEEK_END)
        self._buffer, self._zeros = (memoryview(mmap.mmap(-1, MIB)) for _ in range(2))

    def close(self) -> None:
        self._file.close()

    def read(self, at: int, length: int = MIB) -> bytes | None:
        """Returns None if a sector cannot be read."""
        piece = self._buffer[: min(length, self.size - at)]
        with suppress(OSError):
            return bytes(piece) if os.preadv(self._file.fileno(), [piece], at) == len(piece) else None
        return None

    def is_zero(self, at: int) -> bool:
        return (data := self.read(at)) is not None and _ZEROS.startswith(data)

    def zero(self, start: int, end: int) -> None:
        written = [at for at in range(start, min(end, self.size), MIB) if not self.is_zero(at)]
        try:
            for at in written:
                os.pwrite(self._file.fileno(), self._zeros[: self.size - at], at)
            os.fsync(self._file.fileno())
            for at in written:
                if not self.is_zero(at):
                    raise OSError(errno.EIO, f"the MiB at byte {at} does not read as zeros after it was overwritten")
        except OSError as error:
            error.filename = self._device
            raise


def zero_data(devices: Sequence[str], say: Callable[[str], None], *, end: int | None = None) -> None:
    """Erases everything from the label's area to the `end`. The beginning of each disk is erased first, so that no node
    can mount what an interruption leaves."""
    left, stopped = dict[str, int](), threading.Event()
    for device in devices:
        with closing(_DirectDisk(device, "r+", end)) as disk:
            disk.zero(LABEL_AREA_END, LABEL_AREA_END + _HEAD_BYTES)
            left[device] = disk.size

    def zero_rest(device: str) -> None:
        with closing(_DirectDisk(device, "r+", end)) as disk:
            for start in range(LABEL_AREA_END + _HEAD_BYTES, disk.size, _FLUSHED_BYTES):
                if stopped.is_set():
                    return
                disk.zero(start, start + _FLUSHED_BYTES)
                left[device] = max(disk.size - start - _FLUSHED_BYTES, 0)

    total, began_s = sum(left.values()), time.monotonic()
    with ThreadPoolExecutor(_DISKS_AT_ONCE) as threads:
        try:
            running = {threads.submit(zero_rest, device) for device in devices}
            while running:
                ended, running = wait(running, _PROGRESS_S, FIRST_EXCEPTION)
                for job in ended:
                    job.result()
                if running and (done := total - sum(left.values())):
                    left_s = round((time.monotonic() - began_s) * (total - done) / done)
                    say(f"{100 * done // total}% is erased; the rest takes about {timedelta(seconds=left_s)}")
        finally:
            stopped.set()


def has_data(device: str) -> bool:
    """Returns whether anything behind the label's area does not read as zeros."""
    with closing(_DirectDisk(device)) as disk:
        return not all(map(disk.is_zero, range(LABEL_AREA_END, disk.size, MIB)))


def samples_differ(first: str, second: str, data_bytes: int) -> bool:
    """Compares the beginning of the data of two disks, and some blocks of the rest. Those are denser near the
    beginning, because a snapshot pool has its metadata there, and fills up from there."""
    shares = ((number + random.random()) / _SAMPLES for number in range(_SAMPLES))
    places = [(at, min(MIB, data_bytes - at)) for at in range(0, min(_HEAD_BYTES, data_bytes), MIB)]
    places += [(int(data_bytes * share**2) & -BLOCK_BYTES, BLOCK_BYTES) for share in shares]
    with closing(_DirectDisk(first)) as one, closing(_DirectDisk(second)) as other:
        return any(one.read(LABEL_AREA_END + at, size) != other.read(LABEL_AREA_END + at, size) for at, size in places)
