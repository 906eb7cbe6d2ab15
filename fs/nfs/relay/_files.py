"""Finds the files that nfsd's file handles name. Their format is `struct knfsd_fh` in Linux fs/nfsd/nfsfh.h."""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Callable
from contextlib import suppress

from fs.nfs.relay.calls import Entry
from fs.nfs.relay.repeats import EntryTimes
from fs.shared import _libc

_FSID_BYTES = {1: 4, 6: 16, 7: 24}
"""By the types that `exports/channel.py` uses."""
_VERSION, _EXPORT_ROOT = b"\1\0", 0


class ExportedFiles:
    """`root` is the open root of the volume. `path_of` returns the export that a key of `nfsd.fh` stands for."""

    def __init__(self, root: int, path_of: Callable[[bytes], str | None]) -> None:
        self._root, self._path_of = root, path_of

    def open(self, handle: bytes) -> _libc.Descriptor:
        """Opens it with O_PATH. Raises OSError if it is stale, or belongs to a snapshot."""
        if len(handle) < 4 or handle[:2] != _VERSION:
            raise OSError(errno.ESTALE, "not a file handle of nfsd")
        fsid_type, file_type, end = handle[2], handle[3], 4 + _FSID_BYTES.get(handle[2], 0)
        if (export := self._path_of(b"%d \\x%s" % (fsid_type, handle[4:end].hex().encode()))) is None:
            raise OSError(errno.ESTALE, "not a file handle of an export")
        if file_type == _EXPORT_ROOT:
            return _libc.Descriptor(os.open(export, os.O_PATH | os.O_CLOEXEC))
        return _libc.Descriptor(_libc.open_by_handle(self._root, file_type, handle[end:], os.O_PATH | os.O_CLOEXEC))

    def count_change(self, directory: bytes) -> None:
        """Advances the change attribute of a directory, which is a counter on the disk.

        Other clients may have seen the value after an operation that the crash has undone. Its repeat would lead to the
        same value again, so they would keep the names that they have cached in between until the next change."""
        with suppress(OSError), self.open(directory) as opened:
            os.chown(".", -1, -1, dir_fd=opened)

    def now_ns(self) -> int:
        return time.time_ns()

    def find(self, entry: Entry) -> EntryTimes | None:
        with self.open(entry.directory) as directory:
            try:
                file = os.stat(entry.name, dir_fd=directory, follow_symlinks=False)
            except FileNotFoundError:
                return None
            times = file.st_ctime_ns, file.st_mtime_ns, file.st_atime_ns
            return EntryTimes(file.st_ino, *times, os.fstat(directory).st_ctime_ns, file.st_uid)
