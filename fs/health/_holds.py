"""Finds a device below a file system that holds I/O back on purpose. No disk I/O."""

from __future__ import annotations

from fs.health import _space
from fs.shared._libc import try_read_text


def hold_below(device: str) -> str | None:
    """Describes the hold. A snapshot, a paused mirror and a change of LUNs all suspend a device."""
    for each in _space.disks_below(device):
        if try_read_text(each / "dm/suspended").strip() == "1":
            return f"the device {try_read_text(each / 'dm/name').strip()} is suspended"
        if try_read_text(each / "md/array_state").strip() == "suspended":
            return f"the array {each.name} is suspended"
    pool = _space.SpaceWatch([device]).full_pool()
    return f"the pool {pool} is full" if pool else None
