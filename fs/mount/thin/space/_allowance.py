"""Limits how much of its free space a mounted file system hands out, so that `df` is true and writers get ENOSPC.

Both file systems keep some blocks for their own emergencies, and let that number be changed in memory. Unlike a large
file, this needs no disk I/O, keeps no block from being trimmed, and ends with the mount. Failure raises OSError.
"""

from __future__ import annotations

import os
import re
import struct
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from fs.kernel._device import device_number, ioctl, kernel_name
from fs.mount._mount import read_superblock
from fs.shared._libc import try_read_text

_XFS_SET_RESBLKS, _XFS_GET_RESBLKS, _XFS_RESBLKS = 0xC0105872, 0x80105873, struct.Struct("=QQ")


class Allowance(NamedTuple):
    """All are in bytes."""

    size: int = 0
    unused: int = 0
    """What the file system's files leave."""
    withheld: int = 0
    available: int = 0
    """What `df` shows."""
    for_root: int = 0
    """What the file system keeps from other users. It depends on the volume's age, and tune2fs can change it."""


def limit(path: Path, device: str, fstype: str, withheld: Callable[[int], int]) -> Allowance | None:
    """`withheld` takes the unused bytes. Returns None if the device is not mounted there. It may wait while
    the file system is frozen."""
    if os.stat(path).st_dev != os.stat(device).st_rdev:
        return None
    found, setting = os.statvfs(path), Path(f"/sys/fs/ext4/{kernel_name(device)}/reserved_clusters")
    if fstype == "xfs":
        present, taken = _XFS_RESBLKS.unpack(ioctl(path, _XFS_GET_RESBLKS, bytes(_XFS_RESBLKS.size)))
        own, unused = min(found.f_blocks // 20, 8192), found.f_bfree + taken
    else:
        present, own, unused = int(setting.read_text()), min(found.f_blocks // 50, 4096), found.f_bfree
    wanted = max(own, min(unused, withheld(unused * found.f_frsize) // found.f_frsize))
    if wanted != present and fstype == "xfs":
        ioctl(path, _XFS_SET_RESBLKS, _XFS_RESBLKS.pack(wanted, 0))
    elif wanted != present:
        setting.write_text(str(wanted))
    blocks = found.f_blocks, unused, wanted - own, os.statvfs(path).f_bavail
    superblock = read_superblock(device) if fstype == "ext4" else None  # The mount keeps it in the cache.
    for_root = superblock.root_bytes if superblock else 0
    return Allowance(*(count * found.f_frsize for count in blocks))._replace(for_root=for_root)


def unwritten_bytes(device: str) -> int:
    """Returns what the page cache has yet to write to the device, or 0 without debugfs."""
    statistics = try_read_text(f"/sys/kernel/debug/bdi/{device_number(device)}/stats")
    return sum(map(int, re.findall(r"^Bdi(?:Writeback|Reclaimable): +(\d+) kB", statistics, re.MULTILINE))) << 10
