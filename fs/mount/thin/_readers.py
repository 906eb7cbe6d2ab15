"""Finds out who reads the snapshots of a volume. `run` is the volume's run directory. Nothing here uses the disk."""

from __future__ import annotations

import fcntl
import os
import re
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from fs.kernel._libc import Descriptor

LOCKS = "snapshot-readers"
"""A process takes a shared flock(2) on the file with the snapshot's name in this directory, and THEN checks that the
snapshot is listed."""
_STATISTICS = re.compile(rb"^(/\S*/(\d{8}T\d{6}Z)(?:/\S*)?\t.*)\n(?:\t.*\n)*?\tio_read: ([1-9]\d*)$", re.MULTILINE)
"""An entry of nfsd's `export_stats` that belongs to a snapshot. Its first line has the path, the client and its age."""


class Readers:
    def __init__(self, run: Path) -> None:
        self._locks, self._statistics = run / LOCKS, run / "nfsd/export_stats"
        self._seen: set[tuple[bytes, bytes, bytes]] = set()

    def read_by_clients(self) -> set[str]:
        """Returns the snapshots that were read since the previous call."""
        before = self._seen
        with suppress(FileNotFoundError):  # The volume has no exports.
            self._seen = set(_STATISTICS.findall(self._statistics.read_bytes()))
        return {name.decode() for _, name, _ in self._seen - before}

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
