"""Creates the devices of a volume group from the metadata that are on its members at this moment."""

from __future__ import annotations

import contextlib
import mmap
import os
from functools import partial

from fs.mount import _udev
from fs.mount.lvm import on_disk, tables
from fs.shared import _dm
from fs.shared._libc import Descriptor
from fs.stack import Stack

_BLOCK = 4096


def activate(stack: Stack) -> None:
    """The caller holds the reservation of every member. After a ValueError nothing was created; after an OSError, some
    devices may exist. Loading a snapshot reads its whole exception table."""
    paths: dict[str, str] = {}
    devices = tables.devices(stack.name, {member: _physical_volume(member) for member in stack.members})
    if stack.dm_name not in (device.name for device in devices):
        raise ValueError("the volume group has no volume for the data")
    _udev.pause()
    for device in devices:
        targets = ((sectors, table.format_map(paths)) for sectors, table in device.targets)
        paths[device.name] = _dm.create(device.name, *targets, uuid=device.uuid, read_only=device.read_only)
    _link(paths[stack.dm_name], stack.device)


def _link(device: str, link: str) -> None:
    """udev creates the same link later."""
    with contextlib.suppress(FileExistsError):
        os.symlink(os.path.relpath(device, os.path.dirname(link)), link)
    if os.path.realpath(link) != device:
        raise OSError(f"{link} leads to another device than {device}")


def _physical_volume(member: str) -> on_disk.PhysicalVolume:
    with Descriptor(os.open(member, os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC)) as descriptor:
        return on_disk.physical_volume(partial(_read, descriptor))


def _read(descriptor: int, at: int, length: int) -> bytes:
    """Bypasses the cache, which may be from before another node changed the metadata."""
    skipped = at % _BLOCK
    with mmap.mmap(-1, -(-(skipped + length) // _BLOCK) * _BLOCK) as buffer:
        os.preadv(descriptor, [buffer], at - skipped)
        return buffer[skipped : skipped + length]
