"""The stable file: /var/lib/hactl/nodewatch.json, in reserved space, and the thread that waits for the disk.

A disk that is slow must not silence the heartbeats, so the loop hands every new state to this thread and hears of it
through an eventfd when fsync is done. Of several that wait only the newest is written.
"""

from __future__ import annotations

import fcntl
import os
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from nodewatch.config.cluster import StartError
from nodewatch.consensus import _reserved_file
from nodewatch.consensus.stable import Stable, StableCorrupt, from_text, next_generation, to_text

FILE = "nodewatch.json"
_RETRY_S = 1.0


class StableFile:
    """Owned by one process at a time: the lock is held until the process ends, so a new one starts after the old
    ended."""

    def __init__(self, directory: str) -> None:
        self._path = Path(directory, FILE)
        try:
            os.makedirs(directory, mode=0o755, exist_ok=True)
            self._fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StartError(f"{directory} is in use by another hactl-nodewatch; stop that one first") from None
        except OSError as error:
            raise StartError(f"{directory}: {error.strerror}; hactl-nodewatch needs it to store its vote") from error

    def load(self) -> Stable:
        """What was written last; nothing at all on the first start."""
        try:
            with open(self._path, encoding="utf-8") as file:
                return from_text(file.read())
        except FileNotFoundError:
            return Stable()
        except (StableCorrupt, UnicodeDecodeError, OSError) as error:
            raise StartError(
                f"{self._path}: {error}; this node's stored votes are lost. Move the file away and start "
                "hactl-nodewatch again: the node rejoins once it has reached every other node"
            ) from error

    def save(self, stable: Stable) -> None:
        """Returns when it is on the disk. Raises OSError."""
        _reserved_file.write(self._path, to_text(stable), mode=0o600)

    def begin_generation(self, loaded: Stable, wall_clock_ms: int) -> Stable:
        """Returns the state of a new process. Raises StartError.

        A node that cannot write still starts, because it can acknowledge leases and report the fault. Its generation
        must then come from the wall clock: one that was only counted up would be used again by the next process."""
        stored = replace(loaded, generation=next_generation(loaded, wall_clock_ms))
        try:
            self.save(stored)
        except OSError as error:
            if stored.generation != wall_clock_ms:
                raise StartError(
                    f"{self._path}: {error.strerror}, and the clock is earlier than at the last start; make the "
                    "directory writable, or correct the clock"
                ) from error
        return stored


class StableWriter:
    """Writes in a thread; adds 1 to `wake_fd` when `take` has something."""

    def __init__(self, file: StableFile, wake_fd: int, complain: Callable[[str], None]) -> None:
        self._file = file
        self._wake_fd = wake_fd
        self._complain = complain
        self._changed = threading.Condition()
        self._wanted: Stable | None = None
        self._written: Stable | None = None
        threading.Thread(target=self._run, name="stable", daemon=True).start()

    def submit(self, stable: Stable) -> None:
        with self._changed:
            self._wanted = stable
            self._changed.notify()

    def take(self) -> Stable | None:
        """The newest state that is on the disk and was not taken yet."""
        with self._changed:
            written, self._written = self._written, None
            return written

    def _run(self) -> None:
        failed = False
        while True:
            with self._changed:
                while self._wanted is None:
                    self._changed.wait()
                stable, self._wanted = self._wanted, None
            try:
                self._file.save(stable)
            except OSError as error:
                if not failed:
                    self._complain(
                        f"cannot write the state file: {error}; this node cannot vote in elections or revocations"
                    )
                failed = True
                with self._changed:
                    self._changed.wait(_RETRY_S)
                    self._wanted = self._wanted or stable
                continue
            failed = False
            with self._changed:
                self._written = stable
            os.eventfd_write(self._wake_fd, 1)
