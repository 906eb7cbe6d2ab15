"""Follows the kernel log for the two storage failures that Linux reports nowhere else."""

from __future__ import annotations

import contextlib
import math
import os
import re
import threading
import time
from collections.abc import Iterator

_REFUSAL = re.compile(rb"critical space allocation error, dev ([\w-]+),")
_ABORT = re.compile(rb"3,[^;]*;Aborting journal on device ([\w-]+)-\d+\.$", re.MULTILINE)
"""`jbd2_journal_abort` names a journal after its device and its inode."""
_NVME_PATH = re.compile(r"(?<=\d)c\d+(?=n\d+$)")
_RECORD_BYTES = 8192
_FRESH_S = 0.6
"""The health check reads the log twice a second anyway."""


class KernelLog:
    """Follows the kernel log from the first call on. May be used by any thread, and never waits."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._fd: int | None = None
        self._lock = threading.Lock()
        self._read_s = -math.inf
        self._refused_s: dict[str, float] = {}
        self._aborted: set[str] = set()

    def refusals(self) -> dict[str, float]:
        """Returns when each disk's newest refusal for lack of space was read, by the kernel's name of the disk."""
        with self._lock:
            self._read()
            return dict(self._refused_s)

    def aborted_journals(self) -> frozenset[str]:
        """Returns the kernel's names of the devices whose ext4 journal was aborted."""
        with self._lock:
            if time.monotonic() - self._read_s >= _FRESH_S:
                self._read()
            return frozenset(self._aborted)

    def forget_journal(self, device: str) -> None:
        """Must precede each mount of the device. A shutdown of the earlier mount has aborted its journal too."""
        with self._lock:
            self._read()
            self._aborted.discard(device)

    def _read(self) -> None:
        self._read_s = time.monotonic()
        with contextlib.suppress(OSError):  # The log is read to its end, or this node cannot read it.
            for record in self._records():
                for found in _REFUSAL.finditer(record):
                    self._refused_s[_NVME_PATH.sub("", found[1].decode())] = time.monotonic()
                if aborted := _ABORT.match(record):
                    self._aborted.add(aborted[1].decode())

    def _records(self) -> Iterator[bytes]:
        if self._fd is None:
            self._fd = os.open(self._path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            os.lseek(self._fd, 0, os.SEEK_END)
        while True:
            with contextlib.suppress(BrokenPipeError):  # Unread records were overwritten.
                if not (record := os.read(self._fd, _RECORD_BYTES)):
                    return
                yield record


LOG = KernelLog("/dev/kmsg")
