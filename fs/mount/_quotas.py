"""Sets the limits of exports and users, and says what they occupy. Failure raises OSError.

Each export with a quota gets a project. Its limit is set last, so it also records that all files have their project.
Until then, an attribute of the export's directory says how far the work has come. The journal keeps these changes in
order, so the next primary continues where this one stopped. Projects outside `PROJECTS` are the administrator's, and
are left alone.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from posixpath import join
from typing import NamedTuple

from fs.errors import Tolerated
from fs.kernel._directory import open_below
from fs.model import SpaceUse
from fs.rules.table import PROJECTS, project_for, within
from fs.shared import _libc
from fs.shared._libc import PROJECT_INHERIT, project_of, set_attributes

STEP_S = 0.3
"""Long work returns after this time, so that a planned move need not wait for all of it."""
_QUOTA_ON, _SET_QUOTA, _NEXT_QUOTA = 0x80000200, 0x80000800, 0x80000900
_USER, _PROJECT = 0, 2
"""A command of quotactl(2) is the sum of one of each."""
_QUOTA = struct.Struct("=6Q16xII")
"""The fields of a `_Record`, the valid fields, and the owner."""
_SPACE_LIMITS, _INODE_LIMITS = 1, 4
_OWNER_MAX = 2**32 - 2
_REACHED, _BATCH = "trusted.hactl.quota-reached", 500
_MARK = 0xAC71 << 32
"""This limit of inodes is never reached. It tells hactl's limits from those that an administrator has set."""
_SKIPPED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EXDEV, errno.EPERM, errno.ENOTTY, errno.ENXIO, errno.EACCES)
"""A client has replaced the entry, something else is mounted there, or the file is immutable."""
_NOT_NOTED = (errno.ENODATA, errno.ENOTSUP, errno.ENOSPC, errno.EDQUOT, errno.E2BIG, errno.ERANGE, errno.EPERM)


class _Record(NamedTuple):
    hard_kib: int = 0
    soft_kib: int = 0
    used_bytes: int = 0
    hard_inodes: int = 0
    soft_inodes: int = 0
    inodes: int = 0


def _records(device: str, kind: int, owners: range) -> Iterator[tuple[int, _Record]]:
    """It waits while the file system is frozen. On ext4, it may cause a commit of the journal."""
    owner = owners.start - 1
    with Tolerated(errno.ENOENT, errno.ESRCH, errno.ENOSYS):  # There is no further owner, or none is counted.
        while owner + 1 in owners:
            *values, _, owner = _QUOTA.unpack(_libc.quotactl(_NEXT_QUOTA + kind, device, owner + 1, bytes(_QUOTA.size)))
            if owner in owners:
                yield owner, _Record(*values)


def user_quotas(device: str) -> dict[int, SpaceUse]:
    """Returns the users that have files or limits. There are none unless the file system counts users."""

    def lower(*limits: int) -> int | None:
        return min(filter(None, limits), default=None)

    return {
        uid: SpaceUse(
            used_bytes=found.used_bytes,
            files=found.inodes,
            limit_bytes=lower(found.hard_kib << 10, found.soft_kib << 10),
            limit_files=lower(found.hard_inodes, found.soft_inodes),
        )
        for uid, found in _records(device, _USER, range(_OWNER_MAX + 1))
        if any(found)
    }


def limit_user(device: str, uid: int, size_bytes: int | None, files: int | None) -> bool:
    """Returns whether that was a change. A hard limit replaces the soft one, 0 removes both, and None keeps both."""
    before = dict(_records(device, _USER, range(uid, uid + 1))).get(uid, _Record())
    wanted = before if size_bytes is None else before._replace(hard_kib=size_bytes >> 10, soft_kib=0)
    wanted = wanted if files is None else wanted._replace(hard_inodes=files, soft_inodes=0)
    _libc.quotactl(_SET_QUOTA + _USER, device, uid, _QUOTA.pack(*wanted, _SPACE_LIMITS | _INODE_LIMITS, 0))
    return wanted != before


def count_directory(export: Path, top: str) -> Iterator[SpaceUse]:
    """Counts as du(1) does, and yields the sum so far. Nothing is open between two of them."""
    used_bytes, files, linked = 0, 0, set[int]()
    work: list[tuple[str, list[str] | None]] = [(top, None)]
    while work:
        path, names = work.pop()
        with Tolerated(*_SKIPPED), open_below(export, path) as directory:
            names = [*os.listdir(directory), "."] if names is None else names
            batch, names[-_BATCH:] = names[-_BATCH:], []
            work += [(path, names)] if names else []
            for name in batch:
                with suppress(FileNotFoundError):
                    found = os.stat(name, dir_fd=directory, follow_symlinks=False)
                    if stat.S_ISDIR(found.st_mode) and name != ".":
                        work.append((join(path, name), None))
                    elif found.st_ino not in linked:
                        used_bytes, files = used_bytes + found.st_blocks * 512, files + 1
                        linked.update([found.st_ino] if found.st_nlink > 1 else ())
        yield SpaceUse(used_bytes=used_bytes, files=files, complete=not work)


class ExportQuotas:
    """One thread at a time calls it. Nothing stays open between two steps."""

    def __init__(self, device: str, export: Path) -> None:
        self._device, self._export = device, export
        self._wanted: Mapping[str, int] | None = None
        self._work: Iterator[None] = iter(())

    def forget(self) -> None:
        self._wanted = None

    def step(self, wanted: Mapping[str, int]) -> bool:
        """Takes the bytes by directory, and returns whether they are in effect. After an OSError, it starts over."""
        if wanted != self._wanted:
            self._work = self._apply(wanted)
        self._wanted, until_s = None, time.monotonic() + STEP_S
        done = all(time.monotonic() < until_s for _ in self._work)
        self._wanted = wanted
        return done

    def uses(self, wanted: Mapping[str, int]) -> dict[str, SpaceUse]:
        """Takes the same as `step`, and returns what each of those directories occupies."""
        records, uses = dict(_records(self._device, _PROJECT, PROJECTS)) if wanted else {}, {}
        for directory, size in wanted.items():
            found = records.get(project_for(directory), _Record())
            complete = found.hard_inodes == _MARK
            uses[directory] = SpaceUse(
                used_bytes=found.used_bytes, files=found.inodes, limit_bytes=size, complete=complete
            )
        return uses

    def _apply(self, wanted: Mapping[str, int]) -> Iterator[None]:
        if wanted:  # The volume may have been mounted before its label got the option `prjquota`.
            with Tolerated(errno.EEXIST):
                _libc.quotactl(_QUOTA_ON + _PROJECT, self._device, 0, bytes(1))
        records = _records(self._device, _PROJECT, PROJECTS)
        limits = {project: found.hard_kib << 10 for project, found in records if found.hard_inodes == _MARK}
        for project in limits.keys() - map(project_for, wanted):
            self._set_limit(project, 0)
        for directory, size in wanted.items():
            project = project_for(directory)
            with open_below(self._export, directory) as top:
                present = project_of(top)
            if present and present not in PROJECTS:
                raise OSError(errno.EEXIST, f"{directory} already belongs to project {present}")
            if present != project or project not in limits:
                self._set_limit(project, 0)
                reached = self._reached(directory) if present == project else ""
                self._note_reached(directory, reached)
                yield from self._assign(directory, project, wanted, reached)
                self._note_reached(directory, "")
            elif limits[project] == size:
                continue
            self._set_limit(project, size)

    def _assign(self, top: str, project: int, others: Mapping[str, int], reached: str) -> Iterator[None]:
        """A directory gets the project BEFORE it is listed, so that newer files inherit it. The entries are visited in
        the order of their names, and those before `reached` are left out."""
        paths, visited, first = [(top, True)], 0, reached.split("/")
        while paths:
            path, is_directory = paths.pop()
            if (is_old := path.split("/") < first) and not within(reached, path):
                continue
            with Tolerated(*_SKIPPED), open_below(self._export, path, directory=is_directory) as file:
                if (path == top or path not in others) and (project_of(file) or project) in PROJECTS:
                    set_attributes(file, project=project, flags=PROJECT_INHERIT if is_directory else 0)
                    for entry in sorted(os.scandir(file) if is_directory else (), key=attrgetter("name"), reverse=True):
                        if (inner := entry.is_dir(follow_symlinks=False)) or entry.is_file(follow_symlinks=False):
                            paths.append((join(path, entry.name), inner))
            if not is_old and (visited := visited + 1) % _BATCH == 0:
                self._note_reached(top, path)
            yield

    def _reached(self, top: str) -> str:
        with Tolerated(errno.ENODATA, errno.ENOTSUP), open_below(self._export, top) as directory:
            return os.fsdecode(os.getxattr(directory, _REACHED))
        return ""

    def _note_reached(self, top: str, path: str) -> None:
        """The attribute only saves work, so it may be missing, or be left at an earlier path."""
        with Tolerated(*_NOT_NOTED), open_below(self._export, top) as directory:
            if path:
                os.setxattr(directory, _REACHED, os.fsencode(path))
            else:
                os.removexattr(directory, _REACHED)

    def _set_limit(self, project: int, size: int) -> None:
        limits = _Record(hard_kib=size >> 10, hard_inodes=_MARK if size else 0)
        argument = _QUOTA.pack(*limits, _SPACE_LIMITS | _INODE_LIMITS, 0)
        _libc.quotactl(_SET_QUOTA + _PROJECT, self._device, project, argument)
