"""Reads and sets what a file has beside its contents. Failure raises OSError."""

from __future__ import annotations

import fcntl
import os
import stat
import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from fs.shared._libc import Descriptor, project_of, set_attributes

T = TypeVar("T")
_GET_FLAGS, _SET_FLAGS = 0x80006601 | struct.calcsize("l") << 16, 0x40006602 | struct.calcsize("l") << 16
_FLAGS = struct.Struct("=I")
LOCKS, INHERITS_PROJECT, ONLY_EXT4 = 0x30, 0x2000_0000, 0x3_0000
"""These are the flags `i` and `a`, `P`, and `D` and `T` of chattr(1)."""
_OF_FILES = LOCKS | 0xC8
"""It adds `S`, `d` and `A`. The other flags have no effect, or describe how a file is stored."""
KEPT_FLAGS = _OF_FILES | INHERITS_PROJECT | ONLY_EXT4


@dataclass(frozen=True, slots=True)
class FileAttributes:
    """The flags of chattr(1) and the project number, which neither restic nor rsync copies."""

    flags: int = 0
    project: int = 0

    @classmethod
    def of(cls, file: int) -> FileAttributes:
        return cls(_flags(file) & KEPT_FLAGS, project_of(file))

    def apply(self, file: int) -> None:
        """The file must not be locked yet."""
        set_attributes(file, project=self.project)
        set_flags(file, self.flags, without=KEPT_FLAGS)

    def passed_on(self, status: os.stat_result) -> FileAttributes:
        """Returns what an entry of this directory has if `chattr -R` has treated both alike."""
        flags = self.flags if stat.S_ISDIR(status.st_mode) else self.flags & _OF_FILES
        return FileAttributes(flags, self.project if self.flags & INHERITS_PROJECT else 0)


def _flags(file: int) -> int:
    return int(_FLAGS.unpack_from(fcntl.ioctl(file, _GET_FLAGS, bytes(8)))[0])


def set_flags(file: int, flags: int = 0, *, without: int = 0) -> None:
    if (new := (old := _flags(file)) & ~without | flags) != old:
        fcntl.ioctl(file, _SET_FLAGS, _FLAGS.pack(new) + bytes(4))


def has_attributes(status: os.stat_result) -> bool:
    """Symbolic links and special files cannot be opened for an ioctl."""
    return stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)


def opened(path: str, directory: int | None = None) -> Descriptor:
    return Descriptor(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory))


@dataclass(frozen=True, slots=True, kw_only=True)
class Inode:
    """What a file needs in order to be created again. The ACLs are among the `extended` attributes, whose values are
    hexadecimal."""

    mode: int
    uid: int
    gid: int
    mtime_ns: int
    extended: dict[str, str]

    @classmethod
    def of(cls, file: str | int) -> Inode:
        follow = isinstance(file, int)
        status, names = os.stat(file, follow_symlinks=follow), os.listxattr(file, follow_symlinks=follow)
        extended = {name: os.getxattr(file, name, follow_symlinks=follow).hex() for name in names}
        return cls(
            mode=status.st_mode, uid=status.st_uid, gid=status.st_gid, mtime_ns=status.st_mtime_ns, extended=extended
        )

    def apply(self, file: str | int) -> None:
        """The owner comes first, because its change removes capabilities and the set-user-ID bit. The mode comes after
        the ACLs, because it would otherwise grant the group what is only their mask."""
        follow = isinstance(file, int)
        os.chown(file, self.uid, self.gid, follow_symlinks=follow)
        for name in set(os.listxattr(file, follow_symlinks=follow)) - self.extended.keys():
            os.removexattr(file, name, follow_symlinks=follow)
        for name, value in self.extended.items():
            os.setxattr(file, name, bytes.fromhex(value), follow_symlinks=follow)
        if not stat.S_ISLNK(self.mode):
            os.chmod(file, stat.S_IMODE(self.mode))
        os.utime(file, ns=(self.mtime_ns, self.mtime_ns), follow_symlinks=follow)


def user_entries(root: str | int) -> list[str]:
    """Returns the names in the root of a volume that do not belong to hactl."""
    return sorted(name for name in os.listdir(root) if not name.startswith(".hactl-"))


def visit(tops: Iterable[str], first: T, visitor: Callable[[str, T], tuple[T, Iterable[str]]]) -> None:
    """Calls the visitor with each of the `tops` and with `first`. It returns a value and the names in that directory,
    and is then called with the path of each name and with that value."""
    pending = [(path, first) for path in tops]
    while pending:
        path, above = pending.pop()
        value, names = visitor(path, above)
        pending += ((f"{path}/{name}", value) for name in names)


def path_of(file: int) -> Path:
    """Other programs can use this path too, for as long as the file is open."""
    return Path(f"/proc/{os.getpid()}/fd/{file}")


@contextmanager
def keeping_times(directory: int) -> Iterator[None]:
    before = os.stat(directory)
    yield
    os.utime(directory, ns=(before.st_atime_ns, before.st_mtime_ns))
