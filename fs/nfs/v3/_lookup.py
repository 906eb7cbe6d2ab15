"""Finds the directory or file that a MOUNT request names, with no more rights than the caller has over NFS."""

from __future__ import annotations

import errno
import os
import stat
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from posixpath import join
from typing import NamedTuple

from fs.kernel.words import quote
from fs.model import Exportable
from fs.nfs._inodes import open_inode
from fs.nfs.exports._exportd import Located
from fs.rules.access import Credential
from fs.shared import _libc

_HANDLE_BYTES_MAX = 64


class Reached(NamedTuple):
    directory: int
    """A descriptor that the receiver must close."""
    name: str = "."
    """A file is named through its directory, because it may have further links in other exports."""


def look_up(files: Exportable, control: Path, located: Located, user: Credential) -> bytes | str:
    """Returns the file handle, or the path that the request stands for if it leads through a symbolic link.

    The walk uses the volume's own mount, because in the tree it would enter nested exports that do not admit the
    client. The kernel gets the result by its descriptor, so a client cannot replace a directory in between."""
    if not located.below:
        return _file_handle(control, located.domain, located.path)
    with ExitStack() as opened, files.open_root() as volume:

        def kept(fd: int | None) -> int:
            if fd is None:
                raise FileNotFoundError(errno.ENOENT, "the directory was removed")
            opened.callback(os.close, fd)
            return fd

        def same_in(mount: int, fd: int) -> int:
            return kept(open_inode(mount, files.spec.fstype, os.fstat(fd).st_ino))

        export = kept(os.open(located.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
        with ThreadPoolExecutor(1) as thread:
            found = thread.submit(walk, same_in(volume, export), located.below, user).result()
        if isinstance(found, str):
            return join(located.node, found)
        directory = same_in(export, kept(found.directory))
        return _file_handle(control, located.domain, f"/proc/self/fd/{directory}/{found.name}")


def walk(top: int, names: tuple[str, ...], user: Credential) -> Reached | str:
    """Finds a path below `top`. At a symbolic link, it returns the path with that link replaced instead.

    It needs a thread that ends afterwards, because the thread keeps the user's identity."""
    _libc.become_for_files(*user)
    device = os.fstat(top).st_dev
    directory = os.dup(top)
    try:
        for number, name in enumerate(names, start=1):
            if name == ".":
                continue
            with _libc.Descriptor(os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)) as fd:
                found = os.fstat(fd)
                if stat.S_ISLNK(found.st_mode):
                    return join("", *names[: number - 1], os.readlink("", dir_fd=fd), *names[number:])
                if found.st_dev != device:
                    raise PermissionError(errno.EACCES, "another file system is mounted there")
                if stat.S_ISDIR(found.st_mode):
                    os.dup2(fd, directory, inheritable=False)
                    continue
            if number < len(names):
                raise PermissionError(errno.EACCES, "the path leads through a file")
            if not stat.S_ISREG(found.st_mode):
                raise NotADirectoryError(errno.ENOTDIR, "only a directory or a regular file can be mounted")
            return Reached(os.dup(directory), name)
        return Reached(os.dup(directory))
    finally:
        os.close(directory)


def _file_handle(control: Path, domain: str, path: str) -> bytes:
    """The kernel refuses a path that leads out of the domain's exports (`exp_rootfh` in fs/nfsd/export.c)."""
    with open(control / "filehandle", "r+b", buffering=0) as file:
        file.write(f"{quote(domain)} {quote(path)} {_HANDLE_BYTES_MAX}\n".encode())
        return bytes.fromhex(os.read(file.fileno(), 4 * _HANDLE_BYTES_MAX).decode().removeprefix("\\x"))
