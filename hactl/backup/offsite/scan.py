"""Walks a snapshot without reading its files, and finds those that a copy must compare or leave out."""

from __future__ import annotations

import os
import stat
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from fs.shared import _libc
from hactl.backup.offsite.record import Baseline, digest

_BATCH_FILES = 20_000
"""rsync keeps a list of files in memory."""
_ADVANCE_FILES, _READ_BYTES = 1000, 1 << 20
_SPARSE_BYTES = 1 << 20
"""The holes of smaller files are not worth a step of their own."""


class FileList:
    """Has one name of each file. A first copy lists all files, so full batches are compressed."""

    def __init__(self) -> None:
        self.count = 0
        self._full: list[bytes] = []
        self._last: list[bytes] = []
        self._linked: set[int] = set()

    def add(self, path: bytes, status: os.stat_result) -> None:
        if status.st_nlink > 1:
            if status.st_ino in self._linked:
                return
            self._linked.add(status.st_ino)
        self.count += 1
        self._last.append(path)
        if len(self._last) == _BATCH_FILES:
            self._full.append(zlib.compress(b"\0".join(self._last), 1))
            self._last = []

    def batches(self) -> Iterator[list[bytes]]:
        for batch in self._full:
            yield zlib.decompress(batch).split(b"\0")
        yield self._last


class SnapshotScan:
    """Paths are relative to `files`. The methods raise OSError only if that directory itself cannot be read."""

    def __init__(self, files: Path, baseline: Baseline, advance: Callable[[str], None]) -> None:
        self.files, self._advance, self._header = files, advance, baseline.next
        self.lacks: dict[bytes, str] = {}
        """Why each of these cannot be copied. That includes everything below a directory."""
        self.changed, self.due = FileList(), FileList()
        """The contents of both must be compared. The files that are due seem unchanged."""
        self.sparse: list[bytes] = []
        """All names of the changed files that have holes."""
        self._unchanged_digests, self._changed_digests = bytearray(), bytearray()
        lacked = []
        for path, status, handle in self._walk():
            file_digest = digest(path, handle, status.st_size, status.st_ctime_ns)
            if baseline.is_unchanged(file_digest, status.st_ctime_ns):
                self._unchanged_digests += file_digest
                if baseline.is_due(handle):
                    self.due.add(path, status)
            else:
                self._changed_digests += file_digest
                self.changed.add(path, status)
                if max(status.st_blocks * 512, _SPARSE_BYTES) < status.st_size:
                    self.sparse.append(path)
            if baseline.lacks and os.fsdecode(path) in baseline.lacks:
                lacked.append(path)
        self.try_reading(lacked)  # rsync would send all of such a file before it reports the error.

    def record(self) -> bytes:
        """Only a complete copy adds files to the record."""
        header = replace(self._header, lacks=tuple(map(os.fsdecode, self.lacks)))
        return header.encode(self._unchanged_digests + (b"" if self.lacks else self._changed_digests))

    def _absolute(self, path: bytes) -> bytes:
        return bytes(self.files) + b"/" + path

    def _walk(self) -> Iterator[tuple[bytes, os.stat_result, bytes]]:
        """Yields each regular file with its handle. rsync compares everything about the other kinds in each run. A path
        beyond PATH_MAX fails like an unreadable one."""
        device, directories, count = self.files.stat().st_dev, [b""], 0
        root = self._absolute(b"")
        while directories:
            directory = directories.pop()
            try:
                names = os.listdir(root + directory)
            except OSError as error:
                if not directory:
                    raise
                self._note(directory, error)
                continue
            for name in names:
                path = directory + b"/" + name if directory else name
                if path.startswith(b".hactl-"):
                    continue
                if (count := count + 1) % _ADVANCE_FILES == 0:
                    self._advance(f"looking for changes in {count} files")
                try:
                    with _libc.Descriptor(os.open(root + path, os.O_PATH | os.O_NOFOLLOW)) as file:
                        status = os.fstat(file)
                        handle = _libc.handle_of(file)[1] if stat.S_ISREG(status.st_mode) else None
                except OSError as error:
                    self._note(path, error)
                    continue
                if handle is not None:
                    yield path, status, handle
                elif stat.S_ISDIR(status.st_mode) and status.st_dev == device:
                    directories.append(path)

    def _note(self, path: bytes, error: OSError) -> None:
        self.lacks[path] = os.strerror(error.errno or 0)

    def status(self, path: bytes) -> os.stat_result | None:
        try:
            return os.lstat(self._absolute(path))
        except OSError:
            return None

    def other_names(self, paths: Iterable[bytes]) -> dict[bytes, bytes]:
        """Maps the other hard links of these files to them. If there are any, this walks the snapshot again."""
        linked = {}
        for path in paths:
            if (status := self.status(path)) and stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
                linked[status.st_ino] = path
        files = self._walk() if linked else ()
        return {path: linked[status.st_ino] for path, status, _ in files if linked.get(status.st_ino, path) != path}

    def try_reading(self, paths: Iterable[bytes]) -> bool:
        """Adds those that cannot be read to `lacks`, with all their names. Returns whether there were new ones."""
        failed = []
        for path in filter(self.has, paths):
            try:
                self._read(path)
            except (FileNotFoundError, NotADirectoryError):
                continue
            except OSError as error:
                self._note(path, error)
                failed.append(path)
        for other, path in self.other_names(failed).items():
            self.lacks[other] = self.lacks[path]
        return bool(failed)

    def _read(self, path: bytes) -> None:
        for key in os.listxattr(absolute := self._absolute(path), follow_symlinks=False):
            os.getxattr(absolute, key, follow_symlinks=False)
        if stat.S_ISLNK(mode := os.lstat(absolute).st_mode):
            os.readlink(absolute)
        elif stat.S_ISREG(mode):
            with open(absolute, "rb", buffering=0) as file:
                while file.read(_READ_BYTES):
                    self._advance("looking for unreadable files")

    def has(self, path: bytes) -> bool:
        """Returns whether the copy is to have that path."""
        while self.lacks and path:
            if path in self.lacks:
                return False
            path = path.rpartition(b"/")[0]
        return True
