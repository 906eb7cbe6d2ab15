"""Erases the data of a volume that is being removed."""

from __future__ import annotations

from fencing.devices._zeroing import has_data, zero_data
from fencing.mirror import members
from hactl.errors import HaError
from hactl.volume.offline.disks import Say, visible_disks
from hactl.volume.storage.sets import LunSet


def wipe_volume(luns: LunSet, say: Say) -> list[str]:
    """Returns the WWIDs of the disks that may still have data of the volume. The caller has fenced the others, and
    removes their labels AFTERWARDS, so that the command can be repeated.

    A disk without the volume's label is only read. An interrupted command may have erased it, but it may also have
    another user by now."""
    label, visible = luns.label, {wwid: device for device, wwid in visible_disks()}
    others = {*label.wwids, *label.loose, *luns.left} - luns.devices.keys() - members.having(label, members.WITNESS)
    say(f"overwriting {luns.describe()} with zeros, and reading that back")
    try:
        zero_data(list(luns.labelled.values()), say)
    except OSError as error:
        way_out = "Repeat the command. Without --wipe, it removes the volume and leaves the rest of the data"
        raise HaError(f"volume {label.volume} is only partly erased, and not removed: {error}. {way_out}") from error
    return sorted(wwid for wwid in others if wwid not in visible or _may_have_data(visible[wwid]))


def _may_have_data(device: str) -> bool:
    try:
        return has_data(device)
    except OSError:
        return True
