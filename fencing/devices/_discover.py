"""Which disks this node sees, and which volumes are on them. Reads only.

`disks` asks the kernel, and never waits for a disk; `look_at` asks one disk, and may wait for ever.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable
from dataclasses import replace

import pyudev

from fencing.devices import _device_mapper
from fencing.devices._disk import LABEL_OFFSETS, DiskLabels, size_bytes, wwid
from fencing.devices._partitions import follow_growth
from fencing.errors import FencingError, LabelError, LabelProblem
from fencing.label import MAGIC, Disk, Label

_WHOLE_DISKS = re.compile(r"sd[a-z]+|dm-\d+|nvme\d+n\d+")


def disks() -> list[Disk]:
    """Every whole disk that could carry a volume, by device name, as the kernel lists it; paths of a multipath device
    only as that device, also before it is there."""
    context, found = pyudev.Context(), []
    for name in sorted(filter(_WHOLE_DISKS.fullmatch, os.listdir("/sys/block"))):  # udev's own list costs much more
        with contextlib.suppress(OSError, pyudev.DeviceNotFoundError):  # it is gone meanwhile
            if name.startswith("dm-") and not _device_mapper.is_multipath(name):
                continue
            if _may_carry_a_volume(pyudev.Devices.from_sys_path(context, f"/sys/block/{name}")):
                found.append(_listed(f"/dev/{name}"))
    return [disk for disk in found if disk.size_bytes]


def one_of_each(disks: Iterable[Disk]) -> list[Disk]:
    """Several paths that no multipath device unites are one disk: the first that can be read."""
    best: dict[str, Disk] = {}
    for disk in disks:
        known = best.setdefault(disk.wwid or disk.device, disk)
        if isinstance(known.label, FencingError) and not isinstance(disk.label, FencingError):
            best[disk.wwid] = disk
    return list(best.values())


def _listed(device: str) -> Disk:
    size = size_bytes(device)
    try:
        return Disk(device=device, wwid=wwid(device), size_bytes=size, label=None)
    except OSError as error:
        return Disk(device=device, wwid="", size_bytes=size, label=None, problem=error.strerror or str(error))


def look_at(device: str) -> Disk:
    """One disk, whatever state it is in. OSError only if it is gone or no whole disk."""
    disk = _listed(device)
    if not disk.wwid:
        return disk
    with contextlib.closing(DiskLabels(device, disk.wwid)) as labels:
        try:
            found = labels.read()
        except FencingError as error:
            return replace(disk, label=error, foreign=_has_other_data(labels, error))
    if not found:
        return disk
    with contextlib.suppress(OSError):  # whoever uses the disk finds that it is too small
        follow_growth(device, found.label.size_of(disk.wwid))
    return replace(disk, label=found.label, problem=found.damage, size_bytes=size_bytes(device))


def look_again(known: Disk) -> Disk:
    """As `look_at`, for a device that the kernel still lists with the same WWID and size. It reads only the label."""
    with contextlib.suppress(FencingError), contextlib.closing(DiskLabels(known.device, known.wwid)) as labels:
        if known.wwid and not known.problem and not isinstance(old := known.label, FencingError):
            found = labels.read()
            if found is None and old is None:
                return known
            if found and old and not found.damage and _place(found.label, known) == _place(old, known):
                return replace(known, label=found.label)
    return look_at(known.device)


def _place(label: Label, disk: Disk) -> object:
    return label.volume_uuid, label.epoch, label.wwids, label.size_of(disk.wwid)


def device_generation() -> object:
    """Returns a value that changes whenever the kernel adds, changes or removes any device."""
    with contextlib.suppress(OSError), open("/sys/kernel/uevent_seqnum", "rb", buffering=0) as counter:
        return counter.read(64)
    return object()


def _has_other_data(labels: DiskLabels, error: FencingError) -> bool:
    with contextlib.suppress(OSError):
        if isinstance(error, LabelError) and error.problem is LabelProblem.DAMAGED:
            return all(labels.read_unaligned(offset, len(MAGIC)) != MAGIC for offset in LABEL_OFFSETS)
    return False


def _may_carry_a_volume(device: pyudev.Device) -> bool:
    name = device.sys_name
    if device.properties.get("DM_MULTIPATH_DEVICE_PATH") == "1":
        return False
    return not any(map(_device_mapper.is_multipath, _device_mapper.holders_of(name)))
