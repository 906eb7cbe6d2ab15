"""Replaces a small text file atomically without allocating space, so that votes and epochs fit on a full disk.

Each file has a spare beside it, and both are padded with blanks to a whole block. A write overwrites the spare, flushes
it, and exchanges the two names. A torn write can therefore damage only the spare, which is never read. The file itself
is always complete and current.

A copy-on-write file system allocates for every write, and one without RENAME_EXCHANGE needs a new spare each time.
Writes are still atomic there, but they can fail when it is full. All functions raise OSError.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

from fs.shared._atomic_file import flush_directory
from fs.shared._libc import Descriptor, exchange

BLOCK_BYTES = 4096
_NOTHING_TO_EXCHANGE = (errno.ENOENT, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP)
"""The file does not exist yet, or its file system cannot exchange names."""


def write(path: Path, text: str, *, mode: int = 0o644, secret: bool = False) -> None:
    """The text is on stable storage when this returns. Its readers must accept trailing blanks. If it is `secret`, the
    previous text does not stay in the spare."""
    with _locked_spare(path, mode) as spare:
        os.fchmod(spare, mode)  # An earlier release may have created it with another mode.
        _overwrite(spare, path, text)
        _publish(path)
    if secret:
        _blank_spare(path, mode)
    with contextlib.suppress(OSError):  # This write has succeeded. The next one reports the lack of space.
        _allocate_spare(path, mode)


def reserve(path: Path, initial: str, *, mode: int = 0o644, secret: bool = False) -> None:
    """Allocates what later writes need. A missing file gets the text `initial`. An existing spare is written only if it
    may have a `secret` text, which a crash or an earlier release has left."""
    if secret:
        _blank_spare(path, mode)
    if not path.exists():
        with _locked_spare(path, mode) as spare:
            if not path.exists():
                _overwrite(spare, path, initial)
                _publish(path)
    _allocate_spare(path, mode)


def _blank_spare(path: Path, mode: int) -> None:
    """Overwrites an earlier text, and keeps its space."""
    if _spare_of(path).exists():
        with _locked_spare(path, mode) as spare:
            _overwrite(spare, path, " " * (os.fstat(spare).st_size - 1))


def _spare_of(path: Path) -> Path:
    return path.with_name(path.name + ".spare")


def _allocate_spare(path: Path, mode: int) -> None:
    with contextlib.suppress(FileNotFoundError):
        if _spare_of(path).stat().st_size >= BLOCK_BYTES:
            return
    with _locked_spare(path, mode) as spare:
        _overwrite(spare, path, "")


@contextlib.contextmanager
def _locked_spare(path: Path, mode: int) -> Iterator[int]:
    """Keeps other threads and processes from writing the same spare."""
    if not path.parent.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        flush_directory(path.parent.parent)
    while True:
        with Descriptor(os.open(_spare_of(path), os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, mode)) as spare:
            fcntl.flock(spare, fcntl.LOCK_EX)
            if _has_name(spare, _spare_of(path)):  # The writer that held the lock may have published it.
                yield spare
                return


def _has_name(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except FileNotFoundError:
        return False


def _overwrite(spare: int, path: Path, text: str) -> None:
    # If the previous writer died before it flushed its exchange, the disk still has the spare under the file's name.
    flush_directory(path.parent)
    content = text.encode()
    content = content.ljust((len(content) // BLOCK_BYTES + 1) * BLOCK_BYTES - 1) + b"\n"
    written = 0
    while written < len(content):
        written += os.pwrite(spare, content[written:], written)
    os.ftruncate(spare, written)
    os.fsync(spare)


def _publish(path: Path) -> None:
    try:
        exchange(_spare_of(path), path)
    except OSError as error:
        if error.errno not in _NOTHING_TO_EXCHANGE:
            raise
        os.rename(_spare_of(path), path)
    flush_directory(path.parent)
