"""Creates a directory with its owner, even if a failover comes between the two system calls."""

from __future__ import annotations

import contextlib
import os
import stat

from fs.kernel._libc import Descriptor

_UNFINISHED = stat.S_ISVTX
"""Marks a new directory. The sticky bit has no other use on an empty directory that only its owner may write to."""


def ensure_directory(parent: int, name: str, owner: tuple[int, int]) -> None:
    """Leaves an existing entry unchanged. A new directory is durable before a client can get a file handle for it."""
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
