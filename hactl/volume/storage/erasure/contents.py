"""Reads what `rules.py` needs to know about a device."""

from __future__ import annotations

from fencing.devices._partitions import contents
from hactl.errors import RequestRefused
from hactl.volume.storage.erasure._overlap import overlapping, read_label
from hactl.volume.storage.erasure.rules import DiskContents


def read_contents(device: str) -> DiskContents:
    """Raises RequestRefused if the device cannot be read."""
    try:
        wwids, signatures = overlapping(device), contents(device)
    except OSError as error:
        raise RequestRefused(f"{device} cannot be read ({error})") from error
    labels = {path: read_label(path) for path in wwids}
    return DiskContents(device=device, wwids=wwids, labels=labels, signatures=signatures)
