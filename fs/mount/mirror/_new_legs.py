"""Lets mkfs write to both legs of a new mirror, so that no first copy is needed."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from fs.errors import Tolerated
from fs.mount.mirror._bitmaps import write_direct
from fs.mount.mirror._layers import is_intact, region_sectors, remove_mapped
from fs.mount.mirror.model import BITMAP_BYTES, Bitmap
from fs.shared import _dm
from fs.shared._libc import Descriptor


@contextmanager
def both_legs(disks: Sequence[str], data_bytes: int, *, records_at: int, data_at: int) -> Iterator[str]:
    """Yields a device for the file system, and then gives the legs a clean bitmap. Raises OSError if a write did not
    reach both. The device disappears even if this process is killed."""
    name, sectors = f"hactl_new_{os.urandom(8).hex()}", data_bytes >> 9
    places = " ".join(f"{disk} {data_at >> 9}" for disk in disks)
    device = _dm.create(name, (sectors, f"mirror core 2 {region_sectors(sectors)} nosync {len(disks)} {places}"))
    try:
        with Descriptor(os.open(device, os.O_RDONLY)) as descriptor:
            _dm.remove(name, deferred=True)
            yield device
            os.fsync(descriptor)
            if not is_intact(_dm.status(name)):
                raise OSError(errno.EIO, f"a write to {' or '.join(disks)} has failed")
    finally:
        with Tolerated(errno.ENXIO):
            remove_mapped(name)
    for disk in disks:
        write_direct(disk, records_at - BITMAP_BYTES, Bitmap(data_at - records_at + data_bytes).encode(0))
