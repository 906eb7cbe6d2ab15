"""What the runs of one kind of backup have achieved.

Empty files in the volume's root record what must follow a failover. They need no block, so a full volume takes them.
The latest run is recorded in /run.
"""

from __future__ import annotations

import fcntl
import json
import os
import signal
import struct
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import BinaryIO

from fs.kernel._atomic_file import write_atomic
from hactl.backup.requests import BackupRun
from hactl.protocol.codec import decode

SRV, RUN = Path("/srv"), Path("/run/hactl")
UNFINISHED = "-unfinished"
"""This marker exists from the beginning of a run until a run succeeds."""
_FLOCK = struct.Struct("@hhqqi4x")


@dataclass(frozen=True, slots=True)
class BackupMarkers:
    """The files `.hactl-KIND*`. The time of the one without a suffix is that of the last success, or 0."""

    root: Path
    kind: str

    def _path(self, suffix: str) -> Path:
        return self.root / f".hactl-{self.kind}{suffix}"

    def unix_s(self, suffix: str = "") -> int | None:
        try:
            return max(0, int(self._path(suffix).lstat().st_mtime))
        except FileNotFoundError:
            return None

    def set(self, suffix: str, unix_s: float) -> None:
        """The marker is durable afterwards. Raises OSError."""
        flags = os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(os.open(self._path(suffix), flags, 0o600), "rb") as marker:
            os.utime(marker.fileno(), (unix_s, unix_s))
            os.fsync(marker)

    def remove(self, suffix: str) -> None:
        self._path(suffix).unlink(missing_ok=True)

    def remove_all(self) -> None:
        for suffix in self.listed(""):
            self.remove(suffix)

    def listed(self, prefix: str) -> list[str]:
        """Returns the rest of each suffix that begins so."""
        start = self._path(prefix).name
        return sorted(name.removeprefix(start) for name in os.listdir(self.root) if name.startswith(start))


@dataclass(frozen=True, slots=True)
class RunRecord:
    """A run holds a POSIX lock for its whole life, so the kernel knows its process. Nothing here waits for a disk."""

    volume: str
    kind: str

    def _path(self, suffix: str) -> Path:
        return RUN / "backups" / f"{self.volume}.{self.kind}.{suffix}"

    def lock(self) -> BinaryIO:
        """Waits for an earlier run. The process must not call `read` afterwards, which would release the lock."""
        self._path("lock").parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        file = self._path("lock").open("ab")
        fcntl.lockf(file, fcntl.LOCK_EX)
        return file

    def write(self, run: BackupRun) -> None:
        write_atomic(self._path("json"), json.dumps(asdict(run)), stable=False)

    def read(self) -> BackupRun:
        running, run = bool(self._process()), BackupRun()
        with suppress(FileNotFoundError):
            run = decode(BackupRun, json.loads(self._path("json").read_text()))
        if run.running and not running and not self._process():
            run = replace(run, error="the run was killed")
        return replace(run, running=running or (run.running and not run.error))

    def end(self) -> None:
        if process := self._process():
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGTERM)

    def _process(self) -> int:
        with suppress(FileNotFoundError), self._path("lock").open("rb") as file:
            found = _FLOCK.unpack(fcntl.fcntl(file, fcntl.F_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0, 0, 0, 0)))
            return 0 if found[0] == fcntl.F_UNLCK else max(0, int(found[4]))
        return 0
