"""Reads the metadata of an active pool, through the one metadata snapshot that the kernel offers.

The pool frees no block while that snapshot exists, so its reader can be cancelled. Failure raises OSError.
"""

from __future__ import annotations

import errno
import json
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import IO

from fs.mount.thin._devices import PoolDevices
from fs.mount.thin.catalog import FILLERS, Catalog, PoolState
from fs.mount.thin.space.rules import Sharing


class ReaderFailed(OSError):
    """The program was not cancelled, and has ended with an error."""


class MetadataReader:
    def __init__(self, devices: PoolDevices) -> None:
        self._devices = devices
        self._turn, self._starting = threading.Lock(), threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._cancelled = self._closed = False

    @contextmanager
    def reserved(self) -> Iterator[int]:
        """Waits for the previous reader. Yields the place of the snapshot's superblock."""
        with self._turn:
            with self._starting:
                self._cancelled = False
                self._require_wanted()
            self.release()
            self._devices.send("reserve_metadata_snap")
            try:
                yield (self._devices.state() or PoolState()).metadata_snapshot or 0
            finally:
                self.release()

    def release(self) -> None:
        if (self._devices.state() or PoolState()).metadata_snapshot is not None:
            self._devices.send("release_metadata_snap")

    @contextmanager
    def output(self, *argv: str) -> Iterator[IO[bytes]]:
        """Runs a program within `reserved`."""
        with self._starting:
            self._require_wanted()
            argv = ("nice", *argv)
            self._process = process = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        with process:
            assert process.stdout is not None
            yield process.stdout
        if process.returncode < 0:
            raise OSError(errno.ECANCELED, f"{argv[1]} was interrupted")
        if process.returncode:
            raise ReaderFailed(errno.EILSEQ, f"{argv[1]} cannot read the metadata of the snapshot pool")

    @property
    def was_cancelled(self) -> bool:
        return self._cancelled or self._closed

    def _require_wanted(self) -> None:
        if self.was_cancelled:
            raise OSError(errno.ECANCELED, "reading the metadata was cancelled")

    def cancel(self, *, close: bool = False) -> None:
        """With `close`, it waits until the reader has ended, and no other one can begin."""
        with self._starting:
            self._cancelled, self._closed = True, self._closed or close
            if self._process:
                self._process.kill()
        if close:
            with self._turn:
                pass

    def count(self, catalog: Catalog) -> Sharing:
        devices: Sequence[int] = (catalog.live, *catalog.devices.values())
        with self.reserved() as place:
            text = self._read_trees("count", place, devices)
        data, metadata = (
            {frozenset(device for n, device in enumerate(devices) if int(mask) >> n & 1): part[mask] for mask in part}
            for part in json.loads(text)
        )
        return Sharing(devices=tuple(devices[1:]), data=data, metadata=metadata)

    def mapped(self) -> bytes:
        """Returns a byte for each data block up to the last mapped one, which is 1 if a file system has the block.
        A copy relies on the result, so the checksums are verified first."""
        with self.reserved() as place:
            self._check()
            return self._read_trees("mapped", place, FILLERS)

    def check(self) -> None:
        with self.reserved():
            self._check()

    def _check(self) -> None:
        with self.output("/usr/sbin/thin_check", "-q", "-m", self._devices.path("meta")) as printed:
            printed.read()

    def _read_trees(self, verb: str, place: int, devices: Sequence[int]) -> bytes:
        program = (sys.executable, "-P", "-m", "fs.mount.thin.space._sharing", verb, self._devices.path("meta"))
        with self.output(*program, *map(str, (place, *devices))) as printed:
            return printed.read()
