"""Asks a mounted file system what its blocks belong to. Offsets are bytes of its device (ioctl_getfsmap(2))."""

from __future__ import annotations

import os
import re
import struct
import subprocess
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain

from fs.kernel._device import device_number, mounts
from fs.kernel.mountinfo import Mount
from fs.mount.mirror.model import BLOCK_BYTES
from fs.shared._libc import Descriptor, ioctl_in_place

_GETFSMAP = 0xC0C0583B
_HEAD = struct.Struct("=4I48x")
# device, flags, start, owner, offset in the file, length
_RECORD = struct.Struct("=2I4Q24x")
_SPECIAL_OWNER, _FREE = 0x10, 1
_AROUND_BYTES, _RECORDS_MAX = 256 << 10, 1024
"""Several kernels report the edges of a range incorrectly, so the range is wider than the block."""
_WINDOW_RECORDS_MAX = 1 << 18
_ALL_32, _ALL_64 = 2**32 - 1, 2**64 - 1
_JOURNAL_INODE = "8"
_NAME_CHARS_MAX = 200


@dataclass(slots=True)
class BlockOwners:
    device: str
    _debugfs: subprocess.Popen[bytes] | None = None

    def free(self, offsets: Collection[int]) -> set[int] | None:
        """Returns the blocks that are free in their whole length, or None if the file system is not mounted."""
        if (mount := self._mount()) is None:
            return None
        return {offset for offset in offsets if _owners(mount, offset).get((True, _FREE)) == BLOCK_BYTES}

    def unused_finder(self, offsets: Collection[int]) -> Callable[[], set[int]] | None:
        """Returns a function that selects the free blocks, or None if the file system is not mounted. The blocks lie
        close together, and need a single request, because ext4 goes through all its groups for each one."""
        if (mount := self._mount()) is None:
            return None
        start, end = min(offsets), max(offsets) + BLOCK_BYTES
        extents = _extents(mount, start, end, _RECORDS_MAX + min((end - start) // BLOCK_BYTES, _WINDOW_RECORDS_MAX))
        free = (
            range(max(first + -first % BLOCK_BYTES, start), min(last - BLOCK_BYTES + 1, end), BLOCK_BYTES)
            for owner, first, last in extents
            if owner == (True, _FREE)
        )
        return lambda: set(offsets).intersection(chain.from_iterable(free))

    def namer(self, offsets: Collection[int]) -> Callable[[], dict[int, str]]:
        """Returns a function that describes these blocks. It may take minutes, and does not keep the mount busy."""
        mount, inodes = self._mount(), dict[int, set[str]]()
        size = os.statvfs(mount.path).f_frsize if mount else BLOCK_BYTES
        if mount:  # XFS knows the inode if it has a reverse mapping.
            inodes = {at: {str(owner) for special, owner in _owners(mount, at) if not special} for at in offsets}
        numbers = {at: [str(number) for number in range(at // size, -(-(at + BLOCK_BYTES) // size))] for at in offsets}

        def name() -> dict[int, str]:
            paths = {}
            if mount and mount.fstype == "ext4":
                found = self._look_up("icheck", (number for each in numbers.values() for number in each))
                inodes.update({at: {found[n] for n in numbers[at] if found.get(n, "").isdecimal()} for at in offsets})
                paths = self._look_up("ncheck", set().union(*inodes.values())) | {_JOURNAL_INODE: "the journal"}
            owners = {at: [paths.get(ino, f"inode {ino}") for ino in sorted(inodes.get(at, ()))] for at in offsets}
            return {at: f"{' and '.join(owners[at]) or 'the file system'} (block {numbers[at][0]})" for at in offsets}

        return name

    def stop(self) -> None:
        """debugfs would keep the device from being removed."""
        if self._debugfs is not None:
            self._debugfs.kill()

    def _look_up(self, command: str, numbers: Iterable[str]) -> dict[str, str]:
        argv, output = ["debugfs", "-c", "-R", " ".join([command, *numbers]), self.device], b""
        with suppress(OSError):  # The numbers of the blocks must do.
            quiet = subprocess.DEVNULL
            self._debugfs = subprocess.Popen(argv, stdin=quiet, stdout=subprocess.PIPE, stderr=quiet)
            output = self._debugfs.communicate()[0]
        rows = re.findall(r"^(\d+)\t(.*)$", output.decode(errors="replace"), re.MULTILINE)
        return {number: text.replace("//", "/")[-_NAME_CHARS_MAX:] for number, text in reversed(rows)}

    def _mount(self) -> Mount | None:
        number = device_number(self.device)
        return next((mount for mount in mounts() if mount.device == number), None)


def _owners(mount: Mount, offset: int) -> dict[tuple[bool, int], int]:
    """Returns how many bytes of the block each owner has."""
    owners = dict[tuple[bool, int], int]()
    for owner, start, end in _extents(mount, offset, offset + BLOCK_BYTES, _RECORDS_MAX):
        if (shared := min(end, offset + BLOCK_BYTES) - max(start, offset)) > 0:
            owners[owner] = owners.get(owner, 0) + shared
    return owners


def _extents(mount: Mount, start: int, end: int, count: int) -> list[tuple[tuple[bool, int], int, int]]:
    """Returns the owner, the start and the end of each extent in and around the range. An owner is an inode, unless it
    is marked as special. The list is empty if the request fails, so all blocks count as used."""
    major, minor = map(int, mount.device.split(":"))
    device = minor & 0xFF | major << 8 | (minor & ~0xFF) << 12
    low = _RECORD.pack(device, 0, max(start - _AROUND_BYTES, 0), 0, 0, 0)
    high = _RECORD.pack(device, _ALL_32, end - BLOCK_BYTES + _AROUND_BYTES, _ALL_64, _ALL_64, 0)
    request = _HEAD.pack(0, 0, count, 0) + low + high
    buffer = bytearray(request + bytes(count * _RECORD.size))
    with suppress(OSError), Descriptor(os.open(mount.path, os.O_RDONLY | os.O_DIRECTORY)) as directory:
        ioctl_in_place(directory, _GETFSMAP, buffer)
        records = buffer[len(request) : len(request) + _HEAD.unpack_from(buffer)[3] * _RECORD.size]
        return [
            ((bool(flags & _SPECIAL_OWNER), owner), first, first + length)
            for _, flags, first, owner, _, length in _RECORD.iter_unpack(records)
        ]
    return []
