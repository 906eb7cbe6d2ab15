"""Notices that the storage refuses writes for lack of space, as an array does when its thin pool is full.

The kernel turns the SCSI sense DATA PROTECT 27h/07h and the NVMe status Capacity Exceeded into BLK_STS_NOSPC. A file
system whose journal fails that way reports only EIO, and a test write would not show it either, because blocks that
were written before still have their space. The block layer's message in the kernel log is the only record of the cause
(`blk_print_req_error` in block/blk-mq.c).
"""

from __future__ import annotations

import contextlib
import math
import re
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from fs.kernel._device import kernel_name
from fs.mount.durability._kernel_log import LOG
from fs.shared import _dm

SYS_BLOCK = Path("/sys/class/block")
_FULL_POOL = re.compile(r"thin-pool \d+ ((\d+)/\2 |.* out_of_data_space )")
"""The status of a pool that has no blocks left for metadata, or for data."""


class SpaceWatch:
    """Watches the disks below the devices of one volume."""

    def __init__(self, devices: Iterable[str]) -> None:
        self._devices = tuple(devices)
        self._known = LOG.refusals()
        self._refused_s = -math.inf

    def since_refusal_s(self) -> float:
        """Returns the time since one of the disks last refused a write, or infinity. No disk I/O."""
        if (refused := LOG.refusals()) != self._known:
            disks = {disk.name for device in self._devices for disk in disks_below(device)}
            times = [at_s for disk, at_s in refused.items() - self._known.items() if disk in disks]
            self._known, self._refused_s = refused, max([self._refused_s, *times])
        return time.monotonic() - self._refused_s

    def full_pool(self) -> str | None:
        """Returns the name of a full dm-thin pool of this host below the devices. Such a pool logs no refusals."""
        below = {disk for device in self._devices for disk in disks_below(device)}
        for name in sorted(path.read_text().strip() for disk in below for path in disk.glob("dm/name")):
            *_, status = _dm.status(name) or ("",)
            if _FULL_POOL.match(status):
                return name
        return None


def disks_below(device: str) -> Iterator[Path]:
    """Yields the directory in sysfs of the device's whole disk, and those of all devices below it."""
    with contextlib.suppress(OSError):  # The device was removed meanwhile.
        found = (SYS_BLOCK / kernel_name(device)).resolve()
        yield (disk := found.parent if (found / "partition").exists() else found)
        for lower in (disk / "slaves").glob("*"):
            yield from disks_below(str(lower))
