"""Checks that a LUN fits the volume that it is to join. No data is read from a disk or written to it."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from fencing.devices._disk import MIB, size_bytes
from fencing.devices._partitions import ask_for_size, data_bytes, known_data_bytes, room_bytes, sector_bytes
from fencing.errors import FormatRefused
from fencing.label import MIRROR, Label

ADDED_BYTES_MIN = 8 * MIB
"""The smallest data partition of a LUN that is added to an LVM volume: LVM's metadata and one extent."""


def refuse_misfit(device: str, label: Label, present: Mapping[str, str], old: str = "") -> int:
    """Returns how many bytes the data partition of the new LUN `device` needs. FormatRefused if its sectors do not suit
    the volume, or if such a partition does not fit on it.

    `present`: WWID -> device of the volume's LUNs; of a mirror with a witness, one complete leg. `old`: the LUN that is
    replaced.
    """
    settled = {wwid: each for wwid, each in present.items() if wwid not in label.joining} or dict(present)
    model = max(settled.values(), key=sector_bytes)
    own, wanted = sector_bytes(device), sector_bytes(model)
    # An md array has the largest sector size of its members. LVM and a mirror's legs allow only one size.
    if own > wanted or (own < wanted and label.stack != "md"):
        raise FormatRefused(
            f"its sector size is {own} bytes, but that of volume {label.volume} is {wanted}",
            device=device,
            next_action=f"use a LUN with a sector size of {wanted} bytes",
        )
    needed, room = _needed_bytes(label, settled, model, old), room_bytes(device)
    if room < needed:  # The LUN may have been enlarged since the kernel last read its size.
        with suppress(OSError):
            ask_for_size(device)
        room = room_bytes(device)
    if room < needed:
        disk_bytes = size_bytes(device) + needed - room
        raise FormatRefused(
            f"it is too small: its data partition could have {max(room, 0)} bytes, and volume {label.volume} needs "
            f"{needed}",
            device=device,
            next_action=f"use a disk of {-(-disk_bytes // MIB)} MiB or more",
        )
    return needed


def _needed_bytes(label: Label, settled: Mapping[str, str], model: str, old: str) -> int:
    if label.stack in ("", MIRROR):
        return label.data_bytes or data_bytes(model)
    if label.stack != "md":
        return known_data_bytes(settled[old]) if old in settled else ADDED_BYTES_MIN
    # md uses as much of each member as the smallest one has, and that may be the one that is gone.
    sizes = [known_data_bytes(each) for each in settled.values()]
    gone = [label.size_of(old)] if old not in (*settled, *label.joining) and label.size_of(old) > MIB else []
    return min(sizes + [room_bytes(model, disk_bytes) for disk_bytes in gone])
