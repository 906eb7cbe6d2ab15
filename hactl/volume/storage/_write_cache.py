"""Makes the kernel send every flush to a SCSI disk, whatever cache mode the disk reports."""

from __future__ import annotations

import errno
import os

from fencing.devices import _device_mapper


def drops_flushes(device: str) -> bool:
    return _device_mapper.attribute(os.path.basename(device), "queue/write_cache") == "write through"


def always_flush(device: str) -> None:
    """Declares a write cache, which no rescan takes back. It may wait for the disk's I/O, and raises OSError."""
    disk = _device_mapper.SYS_BLOCK / os.path.basename(device)
    for cache_type in disk.glob("device/scsi_disk/*/cache_type"):
        cache_type.write_text("temporary write back\n")
    if drops_flushes(device):  # Another program has switched flushes off in the block layer.
        (disk / "queue/write_cache").write_text("write back\n")
    if drops_flushes(device):
        raise OSError(errno.EIO, "the kernel does not send flushes to this disk", device)
