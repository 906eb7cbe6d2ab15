"""Enlarges a running mirror.

md can resize a bitmap, but without a superblock it leaves the old size and chunk size in the bitmap's header. The
bitmap is therefore replaced. The label has the new size first, so the old header means "everything" to the next owner.
The new bitmap starts with all bits set, so no write goes unrecorded wherever the process is killed.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from fs.mount.mirror._array import MdArray, demand_stable_writes
from fs.mount.mirror._bitmaps import BITMAP_AT
from fs.mount.mirror.model import Bitmap
from fs.shared import _dm


def grow(array: MdArray, disks: Mapping[str, str], *, records_bytes: int, bitmap: Bitmap, chunks: int) -> None:
    """`bitmap` has the new size, and md copies its `chunks`. The file system begins behind the client records."""
    with array.changing, array.suspended():
        interrupted = array.get("bitmap/location") == "none"
        array.locate_bitmap("none")
        array.layers.make_void((array.data_offset + bitmap.size) >> 9)
        legs = [array.layers.reload(wwid, disk) for wwid, disk in sorted(disks.items())]
        with array.frozen():
            for leg in legs:
                array.put(f"dev-{os.path.basename(leg)}/size", bitmap.size >> 10)
            array.put("component_size", bitmap.size >> 10)
            array.put("resync_start", "none")
        for leg in legs:
            array.area.write(leg, bitmap, bitmap.everything)
        array.locate_bitmap(BITMAP_AT >> 9)
        # The old bitmap also knew what a missing leg lacks.
        is_forgotten = interrupted or array.get("degraded") != "0"
        array.start_resync(bitmap.everything if is_forgotten else chunks)
        table = (bitmap.size - records_bytes) >> 9, f"linear {array.device} {records_bytes >> 9}"
        demand_stable_writes(_dm.load(f"{array.name}-data", table))
