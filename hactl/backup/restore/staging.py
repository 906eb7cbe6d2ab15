"""The directory on the volume in which restored files are completed before they take their place.

No client can reach it, and the present files stay until all new ones are on the disks. Each path leads through a file
descriptor, so nothing is written below the mount point after the volume has left. Failure raises HaError or OSError.
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from posixpath import basename, dirname

import click

from fs.errors import Tolerated
from fs.kernel._directory import open_below
from fs.shared._libc import syncfs
from hactl.backup.description import FileSurvey
from hactl.backup.metadata import (
    KEPT_FLAGS,
    LOCKS,
    ONLY_EXT4,
    FileAttributes,
    Inode,
    has_attributes,
    keeping_times,
    opened,
    path_of,
    set_flags,
    user_entries,
    visit,
)
from hactl.backup.programs import BackupPrograms, ProgramFailed
from hactl.backup.restore.sources import BackupContents

WORK = ".hactl-restore"
_REPORT_S = 30.0
_UNKNOWN_HOLES_BYTES = 1 << 20
"""Without a description, each file of this size is searched for zeros."""
Placement = Callable[[str, os.stat_result, FileAttributes, FileAttributes], FileAttributes]
"""It takes a path, its status, its saved attributes and those that its directory passes on. It returns its new ones."""


@dataclass(slots=True, kw_only=True)
class StagingArea:
    """`root` is the open root directory of the volume."""

    root: int
    fstype: str
    programs: BackupPrograms

    @property
    def tree(self) -> Path:
        return path_of(self.root) / WORK / "files"

    def discard(self) -> None:
        self.remove([WORK])

    def remove(self, names: Iterable[str]) -> None:
        """Removes entries of the root, even if they contain immutable files."""
        paths = [str(path_of(self.root) / name) for name in names]
        remove = ["rm", "--recursive", "--force", "--one-file-system", "--", *paths]
        try:
            self.programs.run(remove, on_line=lambda line: True)
        except ProgramFailed:
            with suppress(ProgramFailed):  # chattr refuses symbolic links and special files.
                self.programs.run(["chattr", "-R", "-f", "-ia", *paths], on_line=lambda line: True)
            self.programs.run(remove)

    def fetch(self, contents: BackupContents, path: str, survey: FileSurvey) -> None:
        """The new directory passes on neither ACLs nor flags."""
        self.tree.parent.mkdir(0o700)
        with opened(str(self.tree.parent)) as work:
            Inode(mode=stat.S_IFDIR | 0o700, uid=0, gid=0, mtime_ns=0, extended={}).apply(work)
            FileAttributes().apply(work)
        contents.fetch(path, self.tree, survey)

    def repair(
        self, contents: BackupContents, survey: FileSurvey, *, knows_holes: bool, placement: Placement
    ) -> dict[str, int]:
        """Adds what the program has lost. A locked file cannot be moved, so it returns the locks by path instead."""
        with opened(str(self.tree)) as tree:
            repairs = _TreeRepair(
                tree=tree,
                programs=self.programs,
                survey=survey,
                sparse=frozenset(survey.sparse) if knows_holes else None,
                has_holes=contents.keeps_holes,
                flags=KEPT_FLAGS if self.fstype == "ext4" else KEPT_FLAGS & ~ONLY_EXT4,
                placement=placement,
            )
            visit(user_entries(tree), (FileAttributes(), FileAttributes()), repairs.repair)
        return repairs.locks

    def sync(self) -> None:
        syncfs(self.root)

    @contextmanager
    def reporting(self) -> Iterator[None]:
        """Prints how much the volume has grown, because neither program reports its progress in a usable way."""
        ended = threading.Event()

        def report() -> None:
            with suppress(OSError):  # The volume has left.
                first = shown = _used_bytes(self.root)
                while not ended.wait(_REPORT_S):
                    if (used := _used_bytes(self.root)) > shown:
                        self.programs.progress.advance(text := f"{size_text(used - first)} are written")
                        click.echo(f"  {text}", err=True)
                    first, shown = min(first, used), used

        threading.Thread(target=report, daemon=True).start()
        try:
            yield
        finally:
            ended.set()


def _used_bytes(root: int) -> int:
    space = os.statvfs(root)
    return (space.f_blocks - space.f_bfree) * space.f_frsize


def size_text(count: int) -> str:
    return f"{count / 2**30:,.1f} GiB" if count >> 30 else f"{count / 2**20:.0f} MiB"


def lock(top: Path | int, locks: dict[str, int]) -> None:
    for path, flags in locks.items():
        with open_below(top, path, directory=False) as file:
            set_flags(file, flags)


_Both = tuple[FileAttributes, FileAttributes]
"""The saved attributes of a directory, and those that it got."""


@dataclass(slots=True, kw_only=True)
class _TreeRepair:
    tree: int
    programs: BackupPrograms
    survey: FileSurvey
    sparse: frozenset[str] | None
    has_holes: bool
    flags: int
    placement: Placement
    locks: dict[str, int] = field(default_factory=dict)
    _created: dict[tuple[int, int], str] = field(default_factory=dict)
    """A path of each special file with several names that was created again, by its old inode and its project."""

    def repair(self, path: str, above: _Both) -> tuple[_Both, Iterable[str]]:
        full = f"{path_of(self.tree)}/{path}"
        with Tolerated(errno.ENAMETOOLONG):  # rsync can create a longer path than this one may be.
            status = os.lstat(full)
            saved = self.survey.attributes.get(path) or above[0].passed_on(status)
            given = self.placement(path, status, saved, above[1].passed_on(status))
            if not has_attributes(status):
                self._create_again(path, status, above[1].passed_on(status).project)
                return above, ()
            if stat.S_ISREG(status.st_mode):
                self._restore_holes(path, status)
            if given != FileAttributes():
                with opened(full) as file:
                    replace(given, flags=given.flags & self.flags & ~LOCKS).apply(file)
            if given.flags & LOCKS:
                self.locks[path] = given.flags & LOCKS
            return (saved, given), os.listdir(full) if stat.S_ISDIR(status.st_mode) else ()
        return above, ()

    def _restore_holes(self, path: str, status: os.stat_result) -> None:
        """Both programs may also make holes in a file that had none, and that would change the usage of its owner."""
        was_sparse = status.st_size >= _UNKNOWN_HOLES_BYTES if self.sparse is None else path in self.sparse
        needs_holes = was_sparse and not self.has_holes
        needs_blocks = self.sparse is not None and not was_sparse and status.st_blocks * 512 < status.st_size
        if needs_holes or needs_blocks:
            with open(path_of(self.tree) / path, "r+b") as file:
                inode = Inode.of(file.fileno())
                if needs_holes:
                    self.programs.run(["fallocate", "--dig-holes", str(path_of(file.fileno()))])
                else:
                    os.posix_fallocate(file.fileno(), 0, status.st_size)
                inode.apply(file.fileno())

    def _create_again(self, path: str, status: os.stat_result, project: int) -> None:
        """A symbolic link or a special file gets the project of its directory only when it is created. With another
        one, it would count for the wrong quota, and could not be renamed."""
        full, is_link = f"{path_of(self.tree)}/{path}", stat.S_ISLNK(status.st_mode)
        if not project and not (is_link and path in self.survey.link_targets):
            return
        inode, target = Inode.of(full), is_link and (self.survey.link_targets.get(path) or os.readlink(full))
        with open_below(self.tree, dirname(path)) as parent, keeping_times(parent):
            os.unlink(name := basename(path), dir_fd=parent)
            if first := self._created.get((status.st_ino, project)):
                os.link(first, name, dst_dir_fd=parent, follow_symlinks=False)
                return
            if target:
                os.symlink(target, name, dir_fd=parent)
            else:
                os.mknod(name, status.st_mode, status.st_rdev, dir_fd=parent)
            inode.apply(full)
        if status.st_nlink > 1:
            self._created[status.st_ino, project] = full
