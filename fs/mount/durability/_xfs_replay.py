"""Replays an XFS log through the page cache, which is several times faster than a plain mount.

XFS reads each log record with separate requests, three times over, and waits for the writes of each transaction before
it starts the next. On a loop device, the reads come from readahead, and repeated writes of a block become one. The loop
device passes cache flushes on, so XFS sees an ordinary disk with a write cache, and an interruption is a crash to it.

The file system is never attached anywhere. It and the loop device last only as long as this process has them open, and
the loop device keeps the disk open exclusively. A later mount therefore cannot overlap with the replay.
"""

from __future__ import annotations

import os
from contextlib import suppress

from fs.errors import FsError
from fs.kernel import _loop
from fs.kernel._tools import load_modules
from fs.mount.durability import xfs_log
from fs.shared import _libc


def prepare(volume: str) -> None:
    """Loads the loop module and creates a free device, which would take too long during a failover."""
    with suppress(OSError, FsError):
        load_modules(volume, ["loop"])
        _loop.free_device()


def replay(device: str, options: str) -> bool:
    """Returns whether the log needed a replay. After an OSError, a plain mount can still replay it."""
    size = xfs_log.SECTOR_BYTES
    with open(device, "rb", buffering=0) as log:  # udev probes a disk that was open for writing.
        os.posix_fadvise(log.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        if xfs_log.ends_cleanly(lambda first, count: os.pread(log.fileno(), count * size, first * size)):
            return False
    disk = os.open(device, os.O_RDWR | os.O_EXCL)
    with _libc.Descriptor(disk), _loop.attached(disk, size) as loop:
        _libc.mount_briefly(loop, "xfs", options.split(","))
        os.fsync(disk)
    return True
