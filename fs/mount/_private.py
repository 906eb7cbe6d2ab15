"""hactl's own files in `/srv/VOLUME/.ha`, where nodes of the release before this one look for them, and which clients
may have changed.

The export is a directory beside them, but root on an admitted client can make up a file handle for any inode. So each
name is opened relative to the directory above it, never through a link and without waiting for a FIFO; only a regular
file is read, and only up to a limit. (`MS_NOSYMFOLLOW` protects nfsdcld.)
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path

from fs._atomic_file import write_atomic

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_REMOVED_MAX = 30


@contextlib.contextmanager
def directory(top: Path, *names: str) -> Iterator[int]:
    """A descriptor of TOP/NAME/NAME; only `top` may be reached through links."""
    fd = os.open(top, _DIRECTORY & ~os.O_NOFOLLOW)
    try:
        for name in names:
            below = os.open(name, _DIRECTORY, dir_fd=fd)
            os.close(fd)
            fd = below
        yield fd
    finally:
        os.close(fd)


def read(parent: int, name: str, bytes_max: int) -> bytes:
    """OSError if it is not there, or is no regular file of that size."""
    with open(os.open(name, _READ, dir_fd=parent), "rb") as file:
        found = os.fstat(file.fileno())
        if not stat.S_ISREG(found.st_mode) or found.st_size > bytes_max:
            raise OSError(errno.EINVAL, f"no regular file of at most {bytes_max} bytes", name)
        return file.read(bytes_max)


def replace(parent: int, name: str, data: bytes) -> None:
    """Atomic, and durable before it returns."""
    for each in (name, f"{name}.new"):
        if stat.S_ISDIR(_mode(parent, each)):
            set_aside(parent, each)
    write_atomic(Path(name), data, stable=True, mode=0o600, directory=parent)


class PrivateFile:
    """In a directory that only its parent is trusted to lead to."""

    def __init__(self, path: Path, bytes_max: int) -> None:
        self._path = path
        self._bytes_max = bytes_max

    def _directory(self) -> contextlib.AbstractContextManager[int]:
        return directory(self._path.parents[1], self._path.parent.name)

    def read(self) -> bytes:
        with self._directory() as parent:
            return read(parent, self._path.name, self._bytes_max)

    def write(self, content: bytes) -> None:
        with self._directory() as parent:
            replace(parent, self._path.name, content)


def make_directory(parent: int, name: str) -> str:
    """A directory that only root can enter. Returns the new name of what was in its place, "" if that was nothing."""
    mode = _mode(parent, name)
    aside = set_aside(parent, name) if mode and not stat.S_ISDIR(mode) else ""
    with contextlib.suppress(FileExistsError):
        os.mkdir(name, 0o700, dir_fd=parent)
    fd = os.open(name, _DIRECTORY, dir_fd=parent)
    try:
        found = os.fstat(fd)
        if (found.st_uid, stat.S_IMODE(found.st_mode)) != (os.geteuid(), 0o700):
            os.fchown(fd, os.geteuid(), os.getegid())
            os.fchmod(fd, 0o700)
    finally:
        os.close(fd)
    return aside


def remove_directory(parent: int, name: str, depth: int = 2) -> None:
    """With what hactl had in it. A client may have added more than can be removed in a moment: that stays."""
    with contextlib.suppress(OSError):
        fd = os.open(name, _DIRECTORY, dir_fd=parent)
        try:
            for each in list(itertools.islice(os.scandir(fd), _REMOVED_MAX)):
                if not each.is_dir(follow_symlinks=False):
                    os.unlink(each.name, dir_fd=fd)
                elif depth > 1:
                    remove_directory(fd, each.name, depth - 1)
        finally:
            os.close(fd)
        os.rmdir(name, dir_fd=parent)


def _mode(parent: int, name: str) -> int:
    """Of what has this name, be it a link; 0 if nothing has."""
    try:
        return os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode
    except FileNotFoundError:
        return 0


def set_aside(parent: int, name: str) -> str:
    """Renames what hactl did not make. Returns its new name."""
    aside = f"{name}.refused-{time.time_ns()}"
    os.rename(name, aside, src_dir_fd=parent, dst_dir_fd=parent)
    return aside
