"""The markers of one kind of backup, and how far its run has come.

Markers are empty files in the volume's root. They need no block, so a full volume takes them. The latest run is
recorded in /run.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path

from fs.shared._atomic_file import write_atomic
from hactl.backup.requests import UNITS, BackupRun
from hactl.errors import HaError
from hactl.protocol.codec import decode

SRV, RUN = Path("/srv"), Path("/run/hactl")
PATIENCE_S = 3600.0
"""A step that makes no progress for this long has failed."""
_PUBLISH_EVERY_S = 1.0
_ANSWER_S = 30.0


@dataclass(frozen=True, slots=True)
class BackupMarkers:
    """The files `.hactl-KIND*`. The time of the one without a suffix is that of the last success, or 0."""

    root: Path
    kind: str

    def _path(self, suffix: str) -> Path:
        return self.root / f".hactl-{self.kind}{suffix}"

    def last_success_unix_s(self) -> int:
        return self.unix_s("") or 0

    def record_success(self, unix_s: float) -> None:
        self.set("", unix_s)

    def unix_s(self, suffix: str) -> int | None:
        try:
            return max(0, int(self._path(suffix).lstat().st_mtime))
        except FileNotFoundError:
            return None

    def open(self, suffix: str, flags: int) -> int:
        """A client that can write to the volume's root may have put a link or a FIFO there."""
        return os.open(self._path(suffix), flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)

    def set(self, suffix: str, unix_s: float) -> None:
        """The marker is durable afterwards. Raises OSError."""
        with open(self.open(suffix, os.O_RDONLY | os.O_CREAT), "rb") as marker:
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


@dataclass(slots=True, kw_only=True)
class Progress:
    """`publish` receives the step and a text whenever the run has advanced, but at most once a second."""

    patience_s: float = PATIENCE_S
    publish: Callable[[str, str], None] = lambda step, text: None
    step: str = ""
    text: str = ""
    _advanced_s: float = field(default_factory=time.monotonic)
    _published_s: float = float("-inf")

    def begin(self, step: str) -> None:
        self.step, self._published_s = step, float("-inf")
        self.advance("")

    def advance(self, text: str | None = None) -> None:
        self.text, self._advanced_s = self.text if text is None else text, time.monotonic()
        if self._advanced_s >= self._published_s + _PUBLISH_EVERY_S:
            self._published_s = self._advanced_s
            self.publish(self.step, self.text)

    def note(self, text: str) -> None:
        """A program that hangs may keep repeating its last report."""
        if text != self.text:
            self.advance(text)

    def is_stalled(self) -> bool:
        return time.monotonic() - self._advanced_s > self.patience_s


def stalled(patience_s: float) -> str:
    return f"it has made no progress for {patience_s / 60:g} minutes, and was stopped"


@dataclass(frozen=True, slots=True)
class RunRecord:
    """A run is the main process of a systemd unit, and writes this record when it begins, advances and ends."""

    volume: str
    kind: str

    @property
    def unit(self) -> str:
        return f"{UNITS[self.kind]}@{self.volume}.service"

    @property
    def _path(self) -> Path:
        return RUN / "backups" / f"{self.volume}.{self.kind}.json"

    def write(self, run: BackupRun) -> None:
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomic(self._path, json.dumps(asdict(run)), stable=False)

    def read(self) -> BackupRun:
        """It waits for no disk. A run that was killed still appears to be running."""
        try:
            return decode(BackupRun, json.loads(self._path.read_text()))
        except FileNotFoundError:
            return BackupRun()

    def process(self) -> int:
        """Asks systemd for the process of the run, and returns 0 if there is none. Raises HaError."""
        command = ["systemctl", "show", "--value", "--property=MainPID", self.unit]
        try:
            return int(subprocess.check_output(command, stdin=subprocess.DEVNULL, timeout=_ANSWER_S))
        except (OSError, subprocess.SubprocessError) as error:
            raise HaError(f"systemd did not report the state of {self.unit}: {error}") from error
