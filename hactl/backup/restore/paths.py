"""Restores one file or directory into a volume that clients are using.

Each restored file is complete before it gets its name, and it is a new inode. A client that has the replaced file open
therefore cannot write into the restored one. Clients may rename anything meanwhile, so no symbolic link is followed.
Paths are relative to the root of the volume.
"""

from __future__ import annotations

import errno
import os
import stat
from contextlib import suppress
from dataclasses import dataclass, field
from posixpath import basename, dirname, join

from fs.errors import Tolerated
from fs.kernel._directory import open_below
from fs.rules.table import PROJECTS, ExportTable
from hactl.backup.metadata import INHERITS_PROJECT, LOCKS, FileAttributes, Inode, opened, set_flags
from hactl.backup.restore.choice import ChosenBackup
from hactl.backup.restore.staging import StagingArea, lock
from hactl.errors import CommandFailed, Exit, HaError, RequestRefused


def volume_path(text: str, volume: str, exports: ExportTable) -> str:
    """Takes a path as the exports show it, or as the primary has it. Raises HaError."""
    names = [name for name in text.split("/") if name not in ("", ".")]
    if not text.startswith("/") or ".." in names:
        raise CommandFailed(f"{text!r} is not an absolute path without '..'", Exit.USAGE)
    path = f"/{'/'.join(names)}"
    is_exported = any(export.path != "/" for export in exports.around(path))
    if is_exported or names[:2] != ["srv", volume]:
        return f"export{exports.usual_directory(path)}".rstrip("/")
    if len(names) == 2 or names[2].startswith(".hactl-"):
        raise CommandFailed(f"{text!r} is no file of the volume; omit --path to restore all of it", Exit.USAGE)
    return "/".join(names[2:])


def status_below(top: int, path: str) -> os.stat_result | None:
    try:
        with open_below(top, dirname(path)) as parent:
            return os.lstat(basename(path), dir_fd=parent)
    except FileNotFoundError:
        return None
    except NotADirectoryError:
        raise RequestRefused(f"a file or a symbolic link is on the way to /{path}. Nothing was changed") from None


@dataclass(slots=True, kw_only=True)
class PathRestore:
    """`source` is the path in the backup, and `target` the one in the volume. The methods raise HaError or OSError."""

    area: StagingArea
    chosen: ChosenBackup
    source: str
    target: str
    _blocked: list[str] = field(default_factory=list)

    def prepare(self) -> os.stat_result | None:
        """Returns the status of what is at the target. Missing directories on the way come from the backup too."""
        self._lacks_directory()
        return status_below(self.area.root, self.target)

    def _lacks_directory(self) -> bool:
        is_missing = bool(dirname(self.target)) and not status_below(self.area.root, dirname(self.target))
        if is_missing and self.source != self.target:
            raise RequestRefused(f"the volume has no directory /{dirname(self.target)}. Nothing was changed")
        return is_missing

    def run(self, *, may_replace: bool) -> None:
        self.area.discard()
        try:
            self._run(may_replace=may_replace)
        finally:
            with suppress(HaError, OSError):  # The volume has left, and the next restore removes the files.
                self.area.discard()

    def _run(self, *, may_replace: bool) -> None:
        area, chosen = self.area, self.chosen
        area.fetch(chosen.contents, self.source, chosen.survey)
        with opened(str(area.tree)) as tree:
            if status_below(tree, self.source) is None:
                hint = "`hactl volume backup list` shows the others"
                raise RequestRefused(f"{chosen} does not have /{self.source}; {hint}. Nothing was changed")
            if status_below(area.root, self.target) and not may_replace:
                raise RequestRefused("that path was created meanwhile; repeat the command. Nothing was changed")
            while self._lacks_directory():
                self.source = self.target = dirname(self.target)
            knows_holes = chosen.description is not None
            locks = area.repair(chosen.contents, chosen.survey, knows_holes=knows_holes, placement=self._placement)
            area.sync()  # After a crash, a file that has its name must also have its contents.
            with open_below(tree, dirname(self.source)) as old, open_below(area.root, dirname(self.target)) as new:
                self._merge(old, new, basename(self.source), self.target)
        kept = ((self._in_volume(path), flags) for path, flags in locks.items() if path != dirname(self.source))
        lock(area.root, {path: flags for path, flags in kept if path and path not in self._blocked})
        area.sync()
        if self._blocked:
            what = f"{len(self._blocked)} files were not restored, because a directory has their name"
            raise HaError(f"{what}: /{self._blocked[0]} is one of them. Rename it, or use --to")

    def _in_volume(self, path: str) -> str | None:
        if path == self.source or path.startswith(f"{self.source}/"):
            return self.target + path.removeprefix(self.source)
        return dirname(self.target) if path == dirname(self.source) else None

    def _placement(
        self, path: str, status: os.stat_result, saved: FileAttributes, inherited: FileAttributes
    ) -> FileAttributes:
        """A file counts for the quota of the place to which it goes. The kernel would not move it there otherwise."""
        if stat.S_ISDIR(status.st_mode) and (place := self._in_volume(path)) is not None:
            with Tolerated(errno.ENOENT, errno.ENOTDIR, errno.ELOOP), open_below(self.area.root, place) as present:
                return _with_project(saved, FileAttributes.of(present))
        is_own = self.source == self.target and not inherited.project and saved.project not in PROJECTS
        return saved if is_own else _with_project(saved, inherited)

    def _merge(self, old: int, new: int, name: str, target: str) -> None:
        """Moves an entry of the directory `old` into `new`. A directory that exists keeps its other entries."""
        is_directory = stat.S_ISDIR(os.lstat(name, dir_fd=old).st_mode)
        present = status_below(new, new_name := basename(target))
        if present is None or not stat.S_ISDIR(present.st_mode):
            if present and stat.S_ISREG(present.st_mode):
                with Tolerated(errno.EAGAIN), opened(new_name, new) as file:  # A delegated file has no locks.
                    set_flags(file, without=LOCKS)
            if present and is_directory:
                os.unlink(new_name, dir_fd=new)
            os.rename(name, new_name, src_dir_fd=old, dst_dir_fd=new)
        elif not is_directory:
            self._blocked.append(target)
        else:
            with open_below(old, name) as inner, open_below(new, new_name) as place:
                inode, locks = Inode.of(inner), FileAttributes.of(place).flags & LOCKS
                set_flags(place, without=LOCKS)
                try:
                    inode.apply(place)  # No client may see the restored files with wider permissions.
                    for entry in os.listdir(inner):
                        self._merge(inner, place, entry, join(target, entry))
                    os.utime(place, ns=(inode.mtime_ns, inode.mtime_ns))
                finally:
                    set_flags(place, locks)


def _with_project(saved: FileAttributes, other: FileAttributes) -> FileAttributes:
    return FileAttributes(saved.flags & ~INHERITS_PROJECT | other.flags & INHERITS_PROJECT, other.project)
