"""Opens a file of a mounted file system by its inode number, which is all that nfsd reveals about a client's files."""

from __future__ import annotations

import errno
import fcntl
import os
import struct

from fs.errors import Tolerated
from fs.shared import _libc

_FILEID_INO32_GEN, _XFS_FILEID_INO64_GEN = 0x01, 0x81
_XFS_BULKSTAT = 0x8040587F  # XFS_IOC_BULKSTAT, since Linux 5.3
_XFS_REQUEST = struct.Struct("=Q4xI48x192x")
"""struct xfs_bulk_ireq (ino, icount), followed by room for one struct xfs_bulkstat."""
_XFS_REPLY = struct.Struct("=16xI44xQ56xI124x")
"""The same buffer afterwards: ocount, bs_ino and bs_gen."""


def open_inode(top: int, fstype: str, inode: int) -> int | None:
    """Returns an O_PATH descriptor, or None if the file system of the directory `top` has no such inode."""
    with Tolerated(errno.ESTALE):
        handle = _xfs_handle(top, inode) if fstype == "xfs" else _ext4_handle(inode)
        return None if handle is None else _libc.open_by_handle(top, *handle, os.O_PATH | os.O_CLOEXEC)
    return None


def _ext4_handle(inode: int) -> tuple[int, bytes] | None:
    """ext4 accepts generation 0 for every inode (`ext4_nfs_get_inode`)."""
    return (_FILEID_INO32_GEN, struct.pack("=II", inode, 0)) if inode < 1 << 32 else None


def _xfs_handle(top: int, inode: int) -> tuple[int, bytes] | None:
    """XFS insists on the generation. The request returns the first inode in use at or after the given one."""
    count, found, generation = _XFS_REPLY.unpack(fcntl.ioctl(top, _XFS_BULKSTAT, _XFS_REQUEST.pack(inode, 1)))
    return (_XFS_FILEID_INO64_GEN, struct.pack("=QI", inode, generation)) if count and found == inode else None
