"""Finds out who reads the snapshots of a volume. `run` is the volume's run directory. Nothing here uses the disk."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from fs.kernel._io_stats import bytes_read
from fs.kernel._libc import Descriptor
from fs.mount.thin._devices import PoolDevices

LOCKS = "snapshot-readers"
"""A process takes a shared flock(2) on the file with the snapshot's name in this directory, and THEN checks that the
snapshot is listed."""


class Readers:
    def __init__(self, run: Path, devices: PoolDevices) -> None:
        self._locks, self._devices = run / LOCKS, devices
        self._watched: dict[str, tuple[int, str, int]] = {}
        """The thin device, the path and the bytes that were read, by the name that device-mapper has."""

    def watch(self) -> None:
        """Later reads are no longer those with which hactld has mounted the snapshots."""
        for name, device in self._devices.loaded_snapshots().items():
            if name not in self._watched and (path := self._devices.path(name)):
                self._watched[name] = device, path, bytes_read(path)

    def read(self) -> set[int]:
        """Returns the thin devices that were read since the previous call. The statistics of nfsd would not do, because
        they leave out server-side copies, which `cp` makes."""
        before, loaded = self._watched, self._devices.loaded_snapshots() if self._watched else {}
        self._watched = {name: (*seen[:2], bytes_read(seen[1])) for name, seen in before.items() if name in loaded}
        return {device for name, (device, _, count) in self._watched.items() if count > before[name][2]}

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
