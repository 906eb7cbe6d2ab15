"""Lends the owner of a file a permission for an instant, and takes it back after any crash.

The loan is first noted in an extended attribute of the file system's root, which NFS clients cannot reach. The journal
keeps the order of the note, the change of the mode, its reversal and the removal of the note, so no flush is needed.
A lock on the root allows one loan at a time, and keeps snapshots from recording it.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager

from fs.errors import Tolerated
from fs.shared import _libc

NOTE = "trusted.hactl.lent-mode"
_NOTED = struct.Struct("<HHi")
"""The mode before and during the loan, and the type of the file handle that follows."""


@contextmanager
def without_loans(root: int) -> Iterator[None]:
    """Ends a loan that a crash has left, and allows no other thread or process to begin one."""
    fcntl.flock(root, fcntl.LOCK_EX)
    try:
        take_back(root)
        yield
    finally:
        fcntl.flock(root, fcntl.LOCK_UN)


@contextmanager
def lent(root: int, file: int, owner_bits: int) -> Iterator[bool]:
    """Yields whether the regular file lacked some of these bits, and has them now. Each thread needs its own `root`."""
    with without_loans(root):
        mode = os.fstat(file).st_mode
        if not stat.S_ISREG(mode) or mode & owner_bits == owner_bits:
            yield False
            return
        mode, (kind, handle) = stat.S_IMODE(mode), _libc.handle_of(file)
        os.setxattr(root, NOTE, _NOTED.pack(mode, mode | owner_bits, kind) + handle)
        try:
            os.chmod(f"/proc/self/fd/{file}", mode | owner_bits)
            yield True
        finally:
            take_back(root)


def take_back(root: int) -> None:
    """Ends the noted loan, if there is one. A mode that was changed meanwhile stays."""
    with Tolerated(errno.ENODATA, errno.EOPNOTSUPP):
        note = os.getxattr(root, NOTE)
        mode, lent_mode, kind = _NOTED.unpack_from(note)
        with Tolerated(errno.ESTALE):
            opened = _libc.open_by_handle(root, kind, note[_NOTED.size :], os.O_PATH | os.O_CLOEXEC)
            with _libc.Descriptor(opened) as file:
                if stat.S_IMODE(os.fstat(file).st_mode) == lent_mode:
                    os.chmod(f"/proc/self/fd/{file}", mode)
        os.removexattr(root, NOTE)
