"""Recognizes the data partition of a volume whose labels are lost. Pure.

Sources: `struct mdp_superblock_1` in Linux's include/uapi/linux/raid/md_p.h, and `fs/stack.py` for hactl's names.
"""

from __future__ import annotations

import struct
import uuid
from contextlib import suppress
from dataclasses import dataclass

from fs.mount import superblock
from fs.mount.lvm.on_disk import ReadFunction, parse, physical_volume
from fs.mount.superblock import SuperBlock
from fs.mount.thin.stored import find_catalog

_SECTOR = 512
_MD_AT, _MD_MAGIC = 4096, 0xA92B4EFC
_MD = struct.Struct("<I12x16s60xI32xQ")
"""The magic number, the array's UUID, the number of members, and the first sector of the data."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Signature:
    """Only LVM and md record the UUID of the volume. `file_system` is known on the members that hold its start."""

    stack: str = ""
    volume_uuid: str = ""
    members: int = 1
    snapshots: bool = False
    file_system: SuperBlock | None = None


def recognize(read: ReadFunction) -> Signature | None:
    """`read` takes offsets from the start of the partition."""
    with suppress(ValueError, KeyError, TypeError, AttributeError, IndexError):
        return _lvm(read)
    magic, identity, members, first = _MD.unpack(read(_MD_AT, _MD.size).ljust(_MD.size, b"\0"))
    if magic == _MD_MAGIC:
        found = _file_system(read, first)
        return Signature(stack="md", volume_uuid=str(uuid.UUID(bytes=identity)), members=members, file_system=found)
    found = _file_system(read, 0)
    return Signature(file_system=found) if found else None


def _lvm(read: ReadFunction) -> Signature:
    member = physical_volume(read)
    [group] = (section for section in parse(member.text).values() if isinstance(section, dict))
    volumes = group["logical_volumes"]
    holder, extent, *others = volumes["data"]["segment1"]["stripes"]
    start = group["physical_volumes"][holder]
    is_first = start["id"].replace("-", "") == member.uuid
    return Signature(
        stack="lvm-stripe" if others else "lvm",
        volume_uuid=str(uuid.UUID(group["system_id"].removeprefix("hactl-"))),
        members=len(group["physical_volumes"]),
        snapshots=len(volumes) > 1,
        file_system=_file_system(read, start["pe_start"] + extent * group["extent_size"]) if is_first else None,
    )


def _file_system(read: ReadFunction, sector: int) -> SuperBlock | None:
    with suppress(ValueError):
        if catalog := find_catalog(lambda offset, count: read(sector * _SECTOR + offset, count)):
            size = catalog.layout.blocks * catalog.layout.block_bytes
            return (
                SuperBlock(
                    fstype=catalog.fstype, dirty=None, had_errors=False, journal_bytes=0, size_bytes=size, thin=True
                )
                if catalog.fstype in superblock.FILE_SYSTEMS
                else None
            )
    return superblock.parse(read(sector * _SECTOR, superblock.BYTES_NEEDED))
