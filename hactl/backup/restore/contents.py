"""Replaces all files and quota limits of a volume that no client can reach.

The file `RESTORING` in its root records how far the restore is, so it follows a failover. While it exists, no service
starts and no backup runs. Each phase can be repeated, and begins only when the one before is on the disks.
"""

from __future__ import annotations

import errno
import json
import os
from dataclasses import asdict, dataclass, replace
from enum import StrEnum

from fs.errors import Tolerated
from fs.model import RESTORING
from fs.rules.table import ExportTable, project_for
from fs.shared._atomic_file import flush_directory, write_atomic
from fs.shared.decode import structure
from hactl.backup.description import FileSurvey, SavedSettings
from hactl.backup.metadata import INHERITS_PROJECT, LOCKS, FileAttributes, path_of, user_entries
from hactl.backup.quotas import QuotaTable, read_quotas
from hactl.backup.restore.choice import ChosenBackup
from hactl.backup.restore.staging import StagingArea, lock, size_text
from hactl.cli.options import warn
from hactl.errors import HaError


class RestorePhase(StrEnum):
    FETCHING = "fetching"
    CLEARING = "clearing"
    PLACING = "placing"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreState:
    before: SavedSettings
    """The settings of the volume before the first attempt."""
    backup: str = ""
    phase: RestorePhase = RestorePhase.FETCHING
    has_old_files: bool = True

    @classmethod
    def read(cls, root: int) -> RestoreState | None:
        try:
            return structure(cls, json.loads((path_of(root) / RESTORING).read_bytes()))
        except FileNotFoundError:
            return None
        except (ValueError, RecursionError) as error:
            raise HaError(f"the file {RESTORING} in the root of the volume is damaged ({error}); delete it") from None

    def write(self, root: int) -> RestoreState:
        write_atomic(path_of(root) / RESTORING, json.dumps(asdict(self)), stable=True, mode=0o600)
        return self

    @staticmethod
    def remove(root: int) -> None:
        os.unlink(RESTORING, dir_fd=root)
        flush_directory(path_of(root))


def lack_of_space(chosen: ChosenBackup, free_bytes: int) -> str | None:
    if (needed := chosen.survey.used_bytes) <= free_bytes:
        return None
    what = f"the files of the backup need {size_text(needed)} beside the present ones, but {size_text(free_bytes)} fit"
    return f"{what}; delete files and snapshots, or enlarge the volume"


def replace_contents(area: StagingArea, chosen: ChosenBackup, state: RestoreState, exports: ExportTable) -> None:
    """Raises HaError or OSError. Without a description, the limits stay, and the `exports` determine the projects."""
    survey = chosen.description.files if chosen.description else _with_projects(exports)
    if state.backup != chosen.backup.id or state.phase is RestorePhase.FETCHING:
        state = replace(state, backup=chosen.backup.id, phase=RestorePhase.FETCHING).write(area.root)
        _fetch(area, chosen, survey)
        state = replace(state, phase=RestorePhase.CLEARING, has_old_files=False).write(area.root)
    if state.phase is RestorePhase.CLEARING:
        area.remove(user_entries(area.root))
        area.sync()
        replace(state, phase=RestorePhase.PLACING).write(area.root)
    for name in user_entries(str(area.tree)) if area.tree.exists() else ():
        os.rename(area.tree / name, name, dst_dir_fd=area.root)
    tops = {name: survey.attributes.get(name, FileAttributes()).flags & LOCKS for name in user_entries(area.root)}
    lock(area.root, {name: flags for name, flags in tops.items() if flags})
    area.discard()
    if chosen.description:
        _set_limits(area.root, chosen.description.quotas)
    area.sync()


def _fetch(area: StagingArea, chosen: ChosenBackup, survey: FileSurvey) -> None:
    area.discard()
    space = os.statvfs(area.root)
    if shortage := lack_of_space(chosen, space.f_bfree * space.f_frsize):
        raise HaError(shortage)
    area.fetch(chosen.contents, "", survey)
    if area.fstype == "ext4":  # e2fsck would report its absence as damage.
        (area.tree / "lost+found").mkdir(0o700, exist_ok=True)
    knows_holes = chosen.description is not None
    locks = area.repair(chosen.contents, survey, knows_holes=knows_holes, placement=lambda _, __, saved, ___: saved)
    lock(area.tree, {path: flags for path, flags in locks.items() if "/" in path})  # The others have yet to move.
    area.sync()


def _with_projects(exports: ExportTable) -> FileSurvey:
    places = {f"export{directory}".rstrip("/"): project_for(directory) for directory in exports.quotas}
    return FileSurvey(attributes={path: FileAttributes(INHERITS_PROJECT, number) for path, number in places.items()})


def _set_limits(root: int, saved: tuple[QuotaTable, ...]) -> None:
    """They include the limits of the exports, which are therefore in effect before the first client writes."""
    wanted = {table.kind: replace(table, limits=()) for table in read_quotas(root)} | {
        each.kind: each for each in saved
    }
    for table in wanted.values():
        with Tolerated(errno.ESRCH, errno.ENOSYS):
            table.apply(root)
            continue
        if table.limits:
            warn(f"{len(table.limits)} {table.kind} quotas are not restored, because the volume had switched them off")
