"""Backs a snapshot up to a restic repository.

restic saves a snapshot even if it could not read some files, and has no option to prevent that. It is therefore killed
at its first read error. If it was faster than that, its snapshot is forgotten.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from hactl.backup.programs import BackupPrograms, ProgramFailed
from hactl.backup.progress import BackupMarkers
from hactl.backup.settings import DAY_S
from hactl.errors import HaError

CHECK_EVERY_S = 7 * DAY_S
CHECKED, INCOMPLETE = "-checked", "-incomplete-"
_LOCKED = "repository is already locked"


class RepositoryLocked(HaError):
    """Another restic uses the repository, or was killed less than 30 minutes ago on another host."""


@dataclass(slots=True, kw_only=True)
class ResticRepository:
    """The methods raise HaError or OSError."""

    programs: BackupPrograms
    volume: str
    markers: BackupMarkers
    _before: dict[str, float] = field(default_factory=dict)
    """The time of each snapshot that the volume had in the repository before this run."""

    def open(self) -> None:
        self._before = self._snapshots()
        with suppress(RepositoryLocked):  # The new backup hides them, and `maintain` tries again.
            self._forget_incomplete()

    def copy(self, files: Path, name: str) -> None:
        try:
            self._restic("backup", "--host", self.volume, "--exclude", f"{files}/.hactl-*", str(files))
        except HaError as error:
            if not isinstance(error, ProgramFailed | RepositoryLocked) or getattr(error, "status", 0) == 3:
                for saved in self._snapshots(files).keys() - self._before:
                    with suppress(OSError):
                        self.markers.set(INCOMPLETE + saved, time.time())
                    self._forget(saved)
            raise
        if not self._snapshots(files).keys() - self._before:
            raise HaError("restic has reported success, but the repository has no new snapshot")

    def maintain(self) -> str:
        """Returns a warning, or "". The check comes first, so that nothing is pruned from a damaged repository."""
        try:
            self._forget_incomplete()
            if not 0 <= time.time() - (self.markers.unix_s(CHECKED) or 0) < CHECK_EVERY_S:
                self._restic("check", "--read-data-subset=5%")
                with suppress(OSError):
                    self.markers.set(CHECKED, time.time())
            if policy := self.programs.settings.forget:
                self._restic("forget", "--host", self.volume, "--prune", *policy)
        except RepositoryLocked:
            return "the repository is locked, so its check and the removal of old backups wait for the next run"
        future = ", ".join(saved[:8] for saved, unix_s in self._before.items() if unix_s > time.time())
        return future and f"`latest` is not this backup, because a clock was wrong; forget the later-dated {future}"

    def _forget_incomplete(self) -> None:
        for saved in self.markers.listed(INCOMPLETE):
            if saved in self._before:
                self._forget(saved)
            self.markers.remove(INCOMPLETE + saved)

    def _forget(self, saved: str) -> None:
        self._restic("forget", saved)
        self.markers.remove(INCOMPLETE + saved)

    def _snapshots(self, files: Path | None = None) -> dict[str, float]:
        only = ("--path", str(files)) if files else ()
        listed = self._restic("snapshots", "--no-lock", "--json", "--host", self.volume, *only, capture=True)
        try:
            return {row["id"]: datetime.fromisoformat(row["time"]).timestamp() for row in json.loads(listed) or ()}
        except (ValueError, TypeError, KeyError):
            raise HaError("restic has printed no list of snapshots") from None

    def _restic(self, *words: str, capture: bool = False) -> bytes:
        """`restic unlock` removes only the locks of processes that are gone."""
        locked = False

        def is_fatal(line: str) -> bool:
            nonlocal locked
            locked = locked or _LOCKED in line
            return words[0] == "backup" and line.startswith("error: ")

        for is_last in (False, True):
            try:
                return self.programs.run([*self.programs.restic(), *words], capture=capture, fatal=is_fatal)
            except ProgramFailed as error:
                if not locked or error.status == 3:
                    raise
            if not is_last:
                locked = False
                self.programs.run([*self.programs.restic(), "unlock"])
        raise RepositoryLocked("another restic has locked the repository; the lock of a killed one lasts 30 minutes")
