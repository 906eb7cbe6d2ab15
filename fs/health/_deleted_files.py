"""Finds the deleted files that NFSv4 clients have open, which do not survive a move. Reading them can block."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from fs.kernel import _device, mountinfo
from fs.kernel.mountinfo import Mount
from fs.mount._mount import SRV
from fs.nfs._inodes import open_inode
from fs.nfs._nfsd import RUN
from fs.shared import _libc

_ADDRESS = re.compile(r'^address: "\[?(.*?)\]?:\d+"$', re.MULTILINE)
_OPEN = re.compile(
    r'^- \S+: \{ type: open,[^"]*superblock: "(\w+):(\w+):(\d+)"(?:, filename: "(.*?)", owner)?', re.MULTILINE
)


def collect(name: str) -> dict[str, list[str]]:
    """Maps the address of each such client of the volume to the last names of its files."""
    mounts, found = _device.mounts(), dict[str, set[str]]()
    volume = mountinfo.at(mounts, str(SRV / name)) or mountinfo.at(mounts, str(SRV / name / "export"))
    if volume is None:
        return {}
    for client in (RUN / name / "nfsd/clients").glob("*"):
        with contextlib.suppress(FileNotFoundError):  # The client has left.
            address = _ADDRESS.search(_text(client / "info"))
            if address and (files := set(_deleted(volume, _text(client / "states")))):
                found.setdefault(address[1], set()).update(files)
    return {address: sorted(files) for address, files in sorted(found.items())}


def _deleted(volume: Mount, states: str) -> Iterator[str]:
    with _libc.Descriptor(os.open(volume.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)) as top:
        for major, minor, inode, path in set(_OPEN.findall(states)):
            if f"{int(major, 16)}:{int(minor, 16)}" == volume.device and not _links(top, volume.fstype, int(inode)):
                yield path.rpartition("/")[2] or f"inode {inode}"


def _links(top: int, fstype: str, inode: int) -> int:
    """Some kernels refuse to open an inode without links by its handle."""
    if (fd := open_inode(top, fstype, inode)) is None:
        return 0
    with _libc.Descriptor(fd):
        return os.fstat(fd).st_nlink


def _text(path: Path) -> str:
    return path.read_text(errors="replace")
