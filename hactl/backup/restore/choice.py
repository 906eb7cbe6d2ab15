"""Chooses the backup to restore, and reads what it says about the volume."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from hactl.backup.description import FileSurvey, VolumeDescription
from hactl.backup.programs import BackupPrograms
from hactl.backup.restore import checks
from hactl.backup.restore.sources import BackupContents, BackupStore, StoredBackup
from hactl.cli import render
from hactl.cli.options import warn
from hactl.errors import HaError, RequestRefused

_SHOWN = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class ChosenBackup:
    backup: StoredBackup
    programs: BackupPrograms
    contents: BackupContents
    description: VolumeDescription | None
    exports_file: bytes | None
    """An off-site copy of release 0.5.0 has it instead of a description."""

    @property
    def survey(self) -> FileSurvey:
        return self.description.files if self.description else FileSurvey()

    def __str__(self) -> str:
        return f"the {self.backup.kind} backup {self.backup.id} of {render.utc(self.backup.unix_s)}"

    def lacks(self, path: str = "") -> list[str]:
        """Returns the lines that say what a restore of this path lacks."""
        missing = self.contents.lacks(self.survey)
        near = [each for each in missing.paths if not path or _overlap(each, path)]
        lines = [f"the backup lacks /{each:.300}" for each in near[:_SHOWN]]
        if unnamed := missing.count - len(missing.paths) + len(near[_SHOWN:]):
            lines.append(f"the backup lacks {unnamed:,} more paths")
        return lines


def _overlap(one: str, other: str) -> bool:
    return f"{one}/".startswith(f"{other}/") or f"{other}/".startswith(f"{one}/")


def listed(stores: Sequence[BackupStore]) -> list[tuple[StoredBackup, BackupStore]]:
    """Returns the backups of all destinations, oldest first."""
    try:
        return sorted(((each, store) for store in stores for each in store.backups()), key=lambda pair: pair[0].unix_s)
    except HaError as error:
        if len(stores) == 1:
            raise
        raise HaError(f"{error}. To use only one destination, add `restic` or `offsite` to the command") from error


@contextmanager
def chosen(stores: Sequence[BackupStore], wanted: str | None, *, described: bool = True) -> Iterator[ChosenBackup]:
    """By default, it is the last complete backup that has files. A new volume is backed up as soon as it gets a
    destination, and that backup must not hide those of the lost volume."""
    backups = listed(stores)
    candidates = [pair for pair in backups if (pair[0].id == wanted if wanted else pair[0].complete)]
    for backup, store in reversed(candidates):
        with store.opened(backup) as contents:
            data = contents.description() if described else None
            description = None if data is None else checks.decoded(data)
            if description and not description.files.count and not wanted:
                warn(f"the backup {backup.id} is skipped, because it has no files")
                continue
            if not wanted and not (newest := backups[-1][0]).complete:
                warn(f"the later backup {newest.id} is incomplete; `--backup {newest.id} --plan` shows what it lacks")
            exports = contents.exports_file() if described and not description else None
            yield ChosenBackup(
                backup=backup, programs=store.programs, contents=contents, description=description, exports_file=exports
            )
            return
    if not backups:
        raise RequestRefused("the destination has no backup of that volume; if it had another name, add --from NAME")
    what = f"there is no backup {wanted!r}" if wanted else "no backup is complete and has files"
    raise RequestRefused(f"{what}; choose one from `hactl volume backup list` with --backup. Nothing was changed")
