"""Finds out who reads the snapshots of a volume. `run` is the volume's run directory. Nothing here uses the disk."""

from __future__ import annotations

import fcntl
import math
import os
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from fs.kernel._io_stats import bytes_read
from fs.mount.thin._devices import PoolDevices
from fs.shared._libc import Descriptor

LOCKS = "snapshot-readers"
"""A process takes a shared flock(2) on the file with the snapshot's name in this directory, and THEN checks that the
snapshot is listed."""
_COPY_BYTES, _BEGINNING_S = 1 << 20, 60.0
"""Smaller reads may only be the listing of a directory. They count for a short time, because a copy begins so too."""


@dataclass(slots=True)
class _Watched:
    device: int
    path: str
    seen_bytes: int
    reported_bytes: int
    read_s: float = -math.inf


class Readers:
    def __init__(self, run: Path, devices: PoolDevices) -> None:
        self._locks, self._devices = run / LOCKS, devices
        self._watched: dict[str, _Watched] = {}

    def watch(self) -> None:
        """Later reads are no longer those with which hactld has mounted the snapshots."""
        for part, device in self._devices.loaded_snapshots().items():
            if part not in self._watched and (path := self._devices.path(part)):
                self._watched[part] = _Watched(device, path, count := bytes_read(path), count)

    def read(self) -> tuple[set[int], set[int]]:
        """Returns the thin devices that have been read a moment ago, and those of which much was read since they were
        last returned. The statistics of nfsd would not do, because they leave out the server-side copies of `cp`."""
        loaded, now_s, copied = self._devices.loaded_snapshots() if self._watched else {}, time.monotonic(), set()
        self._watched = {part: watched for part, watched in self._watched.items() if part in loaded}
        for watched in self._watched.values():
            if (count := bytes_read(watched.path)) > watched.seen_bytes:
                watched.seen_bytes, watched.read_s = count, now_s
            if count >= watched.reported_bytes + _COPY_BYTES:
                watched.reported_bytes = count
                copied.add(watched.device)
        return {watched.device for watched in self._watched.values() if now_s < watched.read_s + _BEGINNING_S}, copied

    def locked(self) -> set[str]:
        with self.excluded(os.listdir(self._locks) if self._locks.exists() else ()) as names:
            return names

    @contextmanager
    def excluded(self, names: Collection[str]) -> Iterator[set[str]]:
        """Yields those that are locked, and makes new readers of the others wait."""
        with ExitStack() as opened:
            locked = set()
            for name in names:
                self._locks.mkdir(0o700, parents=True, exist_ok=True)
                file = opened.enter_context(Descriptor(os.open(self._locks / name, os.O_RDONLY | os.O_CREAT, 0o600)))
                try:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    locked.add(name)
            yield locked

    def forget(self, names: Collection[str]) -> None:
        for name in names:
            (self._locks / name).unlink(missing_ok=True)
