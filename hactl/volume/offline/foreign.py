"""Finds another server's file system on the disks of this node, and looks whether it is in use. It only reads.

That server may have changed the disks since this node first saw them, so everything is read from the disks themselves.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from fencing.devices import _device_mapper
from fencing.devices._disk import RawDisk, size_bytes
from fencing.devices._partitions import run_tool
from fs.adoption import lvm_report
from fs.adoption.layout import SECTOR_BYTES, DataLayout, LunPlace, MapSegment
from fs.mount import superblock
from fs.mount.durability import mount_options, xfs_log
from fs.mount.superblock import SuperBlock
from hactl.volume.offline.disks import visible_disks
from hactl.volume.settings import InvalidSetting

_EXTENDED_PARTITIONS = ("0x5", "0xf", "0x85")


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignData:
    """`devices` are its LUNs by WWID, and `neighbours` describes what else is on them."""

    name: str
    layout: DataLayout
    devices: Mapping[str, str]
    neighbours: tuple[str, ...]

    @classmethod
    def find(cls, name: str) -> ForeignData:
        """`name` is a disk, a partition or a logical volume. Raises InvalidSetting if it cannot be adopted."""
        disks = _SharedDisks({wwid: device for device, wwid in reversed(visible_disks())})
        try:
            if _is_logical_volume(name):
                segments = lvm_report.rows(run_tool(lvm_report.list_segments(name)))
                extents = lvm_report.rows(run_tool(lvm_report.LIST_EXTENTS))
                layout = lvm_report.layout_of(segments, extents, lambda device: disks.locate(device).stripes[0])
                used, others = lvm_report.physical_volumes(segments, extents), lvm_report.neighbours(segments, extents)
            else:
                layout, used, others = DataLayout((disks.locate(name),)), {name}, []
            others += disks.other_partitions(used)
        except (OSError, ValueError) as error:
            raise InvalidSetting(f"{name}: {error}") from error
        devices = {wwid: disks.devices[wwid] for wwid in layout.wwids}
        return cls(name=name, layout=layout, devices=devices, neighbours=tuple(others))

    def file_system(self) -> SuperBlock:
        """Raises InvalidSetting if there is none that hactl can serve."""
        found = superblock.parse(self._read(0, superblock.BYTES_NEEDED // SECTOR_BYTES))
        if found is None:
            why = "it has neither XFS nor ext4 with a journal; name the partition or logical volume itself"
        elif not found.self_contained:
            why = "its file system has a journal or real-time section on another device"
        elif stored := mount_options.irreparable(found.stored_options):
            clear = "run `tune2fs -E mount_opts=` on the old server"
            why = f"its superblock has the mount option {stored[0]}, with which a failover could lose data; {clear}"
        elif found.size_bytes > self.layout.size_bytes or any(map(self._is_short, self.devices)):
            why = "its file system is larger than the device that this node sees; rescan the disks"
        else:
            return found
        raise InvalidSetting(f"{self.name}: {why}")

    def _is_short(self, wwid: str) -> bool:
        return size_bytes(self.devices[wwid]) < self.layout.bytes_needed(wwid)

    def user(self) -> str | None:
        """A journal is open from the mount to the unmount, on whichever host. XFS opens it with its first change."""
        dirty = self.file_system().dirty
        if dirty is None:
            try:
                dirty = not xfs_log.ends_cleanly(self._read, xfs_log.RECORD_SECTORS_MAX)
            except (struct.error, IndexError):
                dirty = True
        return f"{self.name} is mounted on some host, or was not unmounted cleanly" if dirty else None

    def _read(self, first: int, count: int) -> bytes:
        data = b""
        for place, sectors in self.layout.pieces(first, count):
            with closing(RawDisk(self.devices[place.wwid], place.wwid)) as disk:
                data += disk.read_unaligned(place.sector * SECTOR_BYTES, sectors * SECTOR_BYTES)
        return data


@dataclass(frozen=True, slots=True)
class _SharedDisks:
    """The whole disks of this node, by WWID. The methods raise OSError or ValueError."""

    devices: Mapping[str, str]

    def locate(self, device: str) -> MapSegment:
        wwid, number = self._disk_of(device)
        if not number:
            return MapSegment(size_bytes(self.devices[wwid]) // SECTOR_BYTES, (LunPlace(wwid, 0),))
        table = _partitions(self.devices[wwid])
        if number not in table:
            raise ValueError(f"{device} is no longer in the partition table")
        start, sectors = table[number]
        return MapSegment(sectors, (LunPlace(wwid, start),))

    def other_partitions(self, used: set[str]) -> list[str]:
        own = set(map(self._disk_of, used))
        return [
            f"partition {number} of {self.devices[wwid]}"
            for wwid in sorted({wwid for wwid, number in own if number})
            for number in _partitions(self.devices[wwid])
            if (wwid, number) not in own
        ]

    def _disk_of(self, device: str) -> tuple[str, int]:
        """The WWID, and the number of the partition or 0."""
        name = os.path.basename(os.path.realpath(device))
        for wwid, disk in self.devices.items():
            whole = os.path.basename(disk)
            parts = {part: number for number, part in _device_mapper.partitions_of(whole).items()}
            if name == whole or name in parts:
                return wwid, parts.get(name, 0)
            if number := _device_mapper.attribute(whole, f"{name}/partition"):
                return wwid, int(number)
        raise ValueError(f"{device} is not a LUN with a WWID, nor a partition of one; see `hactl doctor`")


def _is_logical_volume(name: str) -> bool:
    """One that is not active has no device file."""
    if not Path(name).is_block_device():
        return name.startswith("/dev/mapper/") or name.removeprefix("/dev/").count("/") == 1
    return _device_mapper.attribute(os.path.basename(os.path.realpath(name)), "dm/uuid").startswith("LVM-")


def _partitions(disk: str) -> dict[int, tuple[int, int]]:
    """The start and the length of each partition that can hold data."""
    run_tool(["blockdev", "--flushbufs", disk])
    listed = run_tool(["partx", "--raw", "--noheadings", "--output", "NR,START,SECTORS,TYPE", "-", disk])
    rows = [line.split() for line in listed.splitlines()]
    return {int(row[0]): (int(row[1]), int(row[2])) for row in rows if row[-1] not in _EXTENDED_PARTITIONS}
