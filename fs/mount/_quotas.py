"""Gives each export with a quota a project, and sets that project's limit.

The limit is set last, so it also records that all files have their project. The next primary therefore continues where
this one stopped. Projects outside `PROJECTS` are the administrator's, and are left alone.
"""

from __future__ import annotations

import errno
import os
import struct
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from posixpath import join

from fs.errors import Tolerated
from fs.kernel._directory import open_below
from fs.rules.table import PROJECTS, project_for
from fs.shared import _libc
from fs.shared._libc import PROJECT_INHERIT, project_of, set_attributes

STEP_S = 0.3
"""Long work returns after this time, so that a planned move need not wait for all of it."""
_QUOTA_ON, _SET_QUOTA, _NEXT_QUOTA = 0x80000202, 0x80000802, 0x80000902
"""QCMD(Q_QUOTAON, Q_SETQUOTA or Q_GETNEXTQUOTA, PRJQUOTA) of quotactl(2)."""
_QUOTA = struct.Struct("=Q16xQ32xII")
"""The hard limits of KiB and of inodes, the valid fields, and the project."""
_ALL_LIMITS = 5
_MARK = 0xAC71 << 32
"""This limit of inodes is never reached. It tells hactl's limits from those that an administrator has set."""
_SKIPPED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EXDEV, errno.EPERM, errno.ENOTTY, errno.ENXIO, errno.EACCES)
"""A client has replaced the entry, something else is mounted there, or the file is immutable."""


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

    def _apply(self, wanted: Mapping[str, int]) -> Iterator[None]:
        if wanted:  # The volume may have been mounted before its label got the option `prjquota`.
            with Tolerated(errno.EEXIST):
                _libc.quotactl(_QUOTA_ON, self._device, 0, bytes(1))
        limits = dict(self._limits())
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
                yield from self._assign(directory, project, wanted)
            elif limits[project] == size:
                continue
            self._set_limit(project, size)

    def _assign(self, top: str, project: int, others: Mapping[str, int]) -> Iterator[None]:
        """A directory gets the project BEFORE it is listed, so that newer files inherit it."""
        paths = [(top, True)]
        while paths:
            path, is_directory = paths.pop()
            with Tolerated(*_SKIPPED), open_below(self._export, path, directory=is_directory) as file:
                if (path == top or path not in others) and (project_of(file) or project) in PROJECTS:
                    set_attributes(file, project=project, flags=PROJECT_INHERIT if is_directory else 0)
                    for entry in os.scandir(file) if is_directory else ():
                        if (inner := entry.is_dir(follow_symlinks=False)) or entry.is_file(follow_symlinks=False):
                            paths.append((join(path, entry.name), inner))
            yield

    def _limits(self) -> Iterator[tuple[int, int]]:
        project = PROJECTS.start - 1
        with Tolerated(errno.ENOENT, errno.ESRCH, errno.ENOSYS):  # There is no further project, or no quota yet.
            while True:
                found = _libc.quotactl(_NEXT_QUOTA, self._device, project + 1, bytes(_QUOTA.size))
                kib, inodes, _, project = _QUOTA.unpack(found)
                if project not in PROJECTS:
                    return
                if inodes == _MARK:
                    yield project, kib << 10

    def _set_limit(self, project: int, size: int) -> None:
        _libc.quotactl(_SET_QUOTA, self._device, project, _QUOTA.pack(size >> 10, _MARK if size else 0, _ALL_LIMITS, 0))
