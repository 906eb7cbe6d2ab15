"""Opens and creates directories in places where clients can write."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from fs.shared._libc import Descriptor

_UNFINISHED = stat.S_ISVTX
"""Marks a new directory. The sticky bit has no other use on an empty directory that only its owner may write to."""


def ensure_directory(parent: int, name: str, owner: tuple[int, int]) -> None:
    """Leaves an existing entry unchanged. A new directory is durable before a client can get a file handle for it,
    and gets its owner even if a failover comes between the two system calls."""
    with contextlib.suppress(FileExistsError):
        os.mkdir(name, 0o755 | _UNFINISHED, dir_fd=parent)
    with Descriptor(os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)) as entry:
        found = os.fstat(entry)
        marked = found.st_mode & (_UNFINISHED | stat.S_IWGRP | stat.S_IWOTH) == _UNFINISHED
        if not (stat.S_ISDIR(found.st_mode) and marked and found.st_uid in (0, owner[0])):
            return
        with Descriptor(os.open(".", os.O_RDONLY, dir_fd=entry)) as directory:
            if not os.listdir(directory):
                os.fchown(directory, *owner)
                os.fchmod(directory, stat.S_IMODE(found.st_mode) & ~_UNFINISHED)
                os.fsync(directory)


@contextlib.contextmanager
def open_below(top: Path | int, path: str, *, directory: bool = True, crossing: bool = False) -> Iterator[int]:
    """Follows no symbolic link, and enters another file system only with `crossing`. `top` may be open."""
    flags, names = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, [name for name in path.split("/") if name]
    start, parent = (Path(), top) if isinstance(top, int) else (top, None)
    with Descriptor(os.open(start, flags | os.O_DIRECTORY, dir_fd=parent)) as reached:
        device = os.fstat(reached).st_dev
        for number, name in enumerate(names, start=1):
            kind = os.O_DIRECTORY if directory or number < len(names) else 0
            with Descriptor(os.open(name, flags | kind, dir_fd=reached)) as inner:
                os.dup2(inner, reached, inheritable=False)
            if not crossing and os.fstat(reached).st_dev != device:
                raise OSError(errno.EXDEV, "another file system is mounted there", path)
        yield reached
