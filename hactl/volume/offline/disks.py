"""Finds the disks of a volume on this node, and checks them. Nothing here reserves or writes a disk."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TypedDict

from fencing.acquisition.acquire import Intent
from fencing.acquisition.handle import refuse_unfinished
from fencing.devices import _discover
from fencing.devices._disk import open_lun
from fencing.devices._disk import wwid as wwid_of
from fencing.errors import FencingError, LabelProblem
from fencing.label import Disk, Label
from fencing.mirror.members import COMPLETE
from hactl.config.notation import as_wwid, matching_wwids
from hactl.config.settings import Config
from hactl.errors import RequestRefused
from hactl.protocol.status import VolumeStatus
from hactl.volume.record import Records
from hactl.volume.settings import InvalidSetting
from hactl.volume.storage.sets import LunSet, adopted_luns, devices_of, gather

STABLE, BOOT = Path("/var/lib/hactl"), Path("/run/hactl")
Say = Callable[[str], None]

DEVICE_DIRECTORIES = (Path("/dev/mapper"), Path("/dev"), Path("/dev/disk/by-id"))


class NoDisksSeen(RequestRefused):
    """This node sees no disk with a label of the volume."""


class EpochArguments(TypedDict):
    floor: int
    intent: Intent


def epochs(name: str) -> EpochArguments:
    """The arguments of `fencing.acquisition.acquire` that come from the records of this node."""
    records = Records(STABLE, BOOT)
    return {"floor": records.floor(name), "intent": partial(records.intend, name)}


def visible_disks() -> list[tuple[str, str]]:
    """The device file and WWID of every disk that this host sees."""
    return [(disk.device, disk.wwid) for disk in _discover.disks() if disk.wwid]


def named_wwid(device: str) -> str:
    """Raises InvalidSetting if the device is not a disk."""
    try:
        return wwid_of(device)
    except OSError as error:
        raise InvalidSetting(f"{device}: {error.strerror or error}") from error


def device_named(name: str) -> str:
    """Returns the device file of a disk that is named by a path, a WWID in any form, or a name such as sdb or mpatha.
    Raises InvalidSetting."""
    name = name.strip()
    if "/" in name:
        return name
    devices = {wwid: device for device, wwid in reversed(visible_disks())}
    matches = matching_wwids(name, devices)
    if len(matches) > 1:
        raise InvalidSetting(f"{name!r} matches several disks: {', '.join(matches)}; give the whole WWID")
    files = (str(path) for directory in DEVICE_DIRECTORIES if (path := directory / name[:255]).is_block_device())
    if (device := devices[matches[0]] if matches else next(files, None)) is None:
        raise InvalidSetting(f"no disk with the WWID {name} or that name on this node; see `hactl doctor`")
    return device


def wwid_or_name(disk: str) -> str:
    """Accepts any name of a disk, or the WWID of a disk that may be gone."""
    if "/" in disk:
        return named_wwid(disk)
    if wwid := as_wwid(disk):
        return wwid
    with suppress(InvalidSetting):
        return named_wwid(device_named(disk))
    return disk


def read_disks() -> list[Disk]:
    """Every disk of this node with its label."""
    seen = []
    for disk in _discover.disks():
        with suppress(OSError):  # It has been removed since it was listed.
            seen.append(_discover.look_at(disk.device))
    return seen


def has_no_label(device: str) -> bool:
    """Returns whether the disk has no label that was written for its WWID. One that cannot be read may have one."""
    try:
        disk = _discover.look_at(device)
    except OSError:
        return False
    if isinstance(disk.label, Label):
        return disk.wwid not in disk.label.wwids
    return disk.label is None or getattr(disk.label, "problem", None) is LabelProblem.DAMAGED


def refuse_adopted(device: str) -> None:
    """A disk with adopted data has no label that would protect it from `--force`."""
    if volume := adopted_luns(read_disks()).get(named_wwid(device)):
        raise RequestRefused(f"{device} holds the data of the adopted volume {volume}. Nothing was changed")


def refuse_erased_member(device: str, cluster: Config) -> None:
    """A LUN of a volume looks empty if its first blocks were overwritten. It is still reserved, and only then are the
    other disks read, because one of them may hang."""
    try:
        with closing(open_lun(device)) as lun:
            if not lun.port.read().keys or lun.labels.read():
                return
    except (FencingError, OSError):  # The check of the disk reports this.
        return
    for luns in gather(read_disks(), cluster.cluster.uuid)[0].values():
        if lun.wwid in set(luns.label.all_wwids) - set(luns.label.joining):
            what = f"{device} has no label, but it is a disk of volume {luns.label.volume}"
            raise RequestRefused(f"{what}; see docs/manual/disaster-recovery.md. Nothing was changed")


def refuse_unfinished_adoption(volume: VolumeStatus) -> None:
    """Raises LabelError if this node sees that no node would take the volume."""
    for disk in read_disks():
        if isinstance(disk.label, Label) and disk.label.volume_uuid == volume.uuid:
            refuse_unfinished(disk.label)


def seen_luns(name: str, cluster: Config) -> tuple[LunSet, set[str]]:
    """The disks of a volume that this node sees, which may not be all, and the WWIDs of the disks without a label."""
    seen = read_disks()
    found, _ = gather(seen, cluster.cluster.uuid)
    mine = [luns for luns in found.values() if luns.label.volume == name]
    if not mine:
        raise NoDisksSeen(f"volume {name}: this node sees none of its disks. Nothing was changed")
    if len(mine) > 1:
        what = f"volume {name}: this node sees {len(mine)} volumes with this name"
        raise RequestRefused(f"{what}. Nothing was changed")
    return mine[0], {disk.wwid for disk in seen if disk.label is None}


def served_luns(volume: VolumeStatus, me: str) -> LunSet | None:
    """Returns the label of a volume and its LUNs on this node; of a served mirror, one complete leg. Returns None if
    this node cannot read the label. Only one LUN is read, since others may not answer."""
    listed = _discover.disks()
    complete = [disk.device for disk in listed if volume.mirror.get(disk.wwid) == COMPLETE]
    first = complete[0] if complete else volume.devices.get(me, "").partition(", ")[0]
    if first not in [disk.device for disk in listed]:
        return None
    disk = _discover.look_at(first)
    if not isinstance(disk.label, Label):
        return None
    return LunSet(label=disk.label, devices=devices_of(disk.label, [disk] if complete else listed))


def label_on(volume: VolumeStatus, me: str, devices: Collection[str]) -> Label | None:
    """Returns the label of a volume if all these disks belong to it, and no change of its LUNs is under way."""
    luns = served_luns(volume, me) if volume.change is None else None
    if luns is None or luns.label.joining or luns.label.leaving:  # Between two primaries, no node reports the change.
        return None
    return luns.label if set(map(named_wwid, devices)) <= set(luns.label.wwids) else None
