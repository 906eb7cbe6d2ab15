"""The mounts of one shelf (`views.py`): a tmpfs, with a bind mount for each view. Failure raises OSError."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from posixpath import basename, dirname
from typing import NamedTuple

from fs.errors import Tolerated
from fs.kernel._directory import open_below
from fs.nfs.exports._tree import FLAGS, bind, bind_in_place, by_descriptor, detach
from fs.shared import _libc

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_MODE = 0o555


class Part(NamedTuple):
    """An export whose old files a view shows."""

    place: str
    """Its path below the view's root."""
    directory: str
    """Its directory on the volume."""
    live: str | None
    """The local path of what it exports now, unless it is missing from the tree."""


class Shelf:
    """Must be mounted before clients see its parent, or they would cache the empty directory below it."""

    def __init__(self, path: str) -> None:
        """Adopts the mounts of an earlier hactld."""
        self.path, name = path, basename(path)
        with _libc.Descriptor(os.open(dirname(path), _DIRECTORY)) as parent:
            with suppress(FileExistsError):
                os.mkdir(name, _MODE, dir_fd=parent)
            with _libc.Descriptor(os.open(name, _DIRECTORY, dir_fd=parent)) as place:
                if is_new := os.fstat(place).st_dev == os.fstat(parent).st_dev:
                    if os.listdir(place):
                        raise OSError(errno.ENOTEMPTY, "a directory of that name contains other files")
                    _mount_empty(place)
            self._descriptor = os.open(name, _DIRECTORY, dir_fd=parent)
        _libc.mount("none", by_descriptor(self._descriptor), "none", _libc.MS_PRIVATE)
        self._live_identity = cache(_identity_at)
        """A nested export is a mount in the tree, so its directory stays the same for as long as this shelf does."""
        self.entries: set[str] = set() if is_new else set(os.listdir(self._descriptor))
        self.attached = {name for name in self.entries if self._is_mount(name)}
        """The entries that have a view. The others are empty, and keep the inode numbers that clients have cached."""

    def _is_mount(self, name: str) -> bool:
        with Tolerated(errno.EIO):  # The snapshot has been removed.
            return os.stat(name, dir_fd=self._descriptor).st_dev != os.fstat(self._descriptor).st_dev
        return True

    def attach(self, name: str, root: Path, part: Part) -> None:
        """Shows the snapshot whose exported directory is `root`, if it has the directory of the part."""
        with ExitStack() as opened:
            if (source := _open_same(root, part, opened)) is None:
                self.discard(name)
                return
            if name in self.attached:
                return
            if name not in self.entries:
                os.mkdir(name, 0, dir_fd=self._descriptor)
                self.entries.add(name)
            target = f"{by_descriptor(self._descriptor)}/{name}"
            bind(source, opened.enter_context(_libc.Descriptor(os.open(target, _DIRECTORY))), target)
        self.attached.add(name)
        os.utime(self._descriptor)  # Clients must look the name up again.

    def nest(self, name: str, root: Path, nested: Sequence[Part]) -> None:
        """Mounts the nested exports in a view.

        An earlier directory in the place of a nested export is hidden, because its rules are no longer known."""
        view = Path(by_descriptor(self._descriptor), name)
        with ExitStack() as opened:

            @cache
            def parent(directory: str) -> int:
                return opened.enter_context(open_below(view, directory, crossing=True))

            for part in nested:
                directory, _, last = part.place.rpartition("/")
                try:
                    place = os.open(last, _DIRECTORY, dir_fd=parent(directory))
                except OSError as error:
                    if error.errno not in _ABSENT:
                        raise
                    continue
                with _libc.Descriptor(place):
                    self._mount_nested(place, f"{view}{part.place}", root, part)

    def _mount_nested(self, place: int, path: str, root: Path, part: Part) -> None:
        """Usually the place is the export's own directory. A client may wait for thousands of these mounts."""
        if part.live and _libc.file_identity(place) == self._live_identity(part.live):
            bind_in_place(place)
            return
        with ExitStack() as opened:
            if (old := _open_same(root, part, opened)) is None:
                _mount_empty(place)
            else:
                bind(old, place, path)

    def detach(self, name: str) -> None:
        """Files that clients have open stay usable."""
        if name in self.attached:
            detach(f"{by_descriptor(self._descriptor)}/{name}")
            self.attached.remove(name)

    def discard(self, name: str) -> None:
        self.detach(name)
        if name in self.entries:
            os.rmdir(name, dir_fd=self._descriptor)
            self.entries.remove(name)

    def close(self) -> None:
        """The mounts stay."""
        os.close(self._descriptor)


def _open_same(root: Path, part: Part, opened: ExitStack) -> int | None:
    """Opens the part's directory in a snapshot. Returns None if another directory had that path then, or none."""
    with Tolerated(*_ABSENT):
        if part.live is not None:
            old = opened.enter_context(open_below(root, part.directory))
            return old if _libc.file_identity(old) == _identity_at(part.live) else None
    return None


def _identity_at(directory: str) -> tuple[int, bytes] | None:
    with Tolerated(*_ABSENT), _libc.Descriptor(os.open(directory, _DIRECTORY)) as opened:
        return _libc.file_identity(opened)
    return None


def _mount_empty(place: int) -> None:
    _libc.mount("hactl", by_descriptor(place), "tmpfs", FLAGS, f"mode={_MODE:o},size=4k")


def remove_place(export: Path, directory: str) -> None:
    """Removes a directory of the volume that was made for a shelf. One that a client has made or filled stays."""
    with suppress(OSError), open_below(export, dirname(directory)) as parent:
        found = os.stat(basename(directory), dir_fd=parent, follow_symlinks=False)
        if found.st_uid == 0 and not found.st_mode & stat.S_IWUSR:
            os.rmdir(basename(directory), dir_fd=parent)
