"""Computes the device-mapper devices that `vgchange --activate y` would create for a volume group (pure).

Names, UUIDs and tables are exactly LVM's, so its tools manage the devices afterwards. Only linear and striped volumes
and classic snapshots are understood, and only if all members agree. Anything else raises ValueError and is left to LVM.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from fs.mount.lvm.on_disk import PhysicalVolume, Section, parse

Target = tuple[int, str]
"""A number of sectors, and the table that maps them."""

_WRITABLE = {"WRITE", "WRITE_LOCKED"}
"""LVM stores the second word in a volume group with a system ID, so that its old releases do not write there."""
_USUAL = {"READ", "VISIBLE", "RESIZEABLE", "ALLOCATABLE", "NOAUTOACTIVATE", *_WRITABLE}
_SNAPSHOT_KEYS = {"start_extent", "extent_count", "type", "chunk_size", "origin", "cow_store"}


@dataclass(frozen=True, slots=True, kw_only=True)
class MappedDevice:
    """A table names an earlier device of the list as `{NAME}`."""

    name: str
    uuid: str
    targets: tuple[Target, ...]
    read_only: bool = False


def devices(name: str, members: Mapping[str, PhysicalVolume]) -> list[MappedDevice]:
    """Returns them in the order of their creation. `members` are by their paths.

    An origin comes last, because writes to it must find all of its snapshots."""
    texts = {member.text for member in members.values()}
    if len(texts) != 1:
        raise ValueError("the members have different metadata")
    try:
        return _devices(name, parse(texts.pop())[name], {member.uuid: path for path, member in members.items()})
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"the metadata lack {error}") from error


def _devices(name: str, group: Section, paths: Mapping[str, str]) -> list[MappedDevice]:
    physical, logical = group["physical_volumes"], group["logical_volumes"]
    if sorted(map(_uuid, physical.values())) != sorted(paths):
        raise ValueError("the volume group has other members")
    if unusual := set().union(*map(_flags, (group, *physical.values(), *logical.values()))) - _USUAL:
        raise ValueError(f"the metadata have the flags {', '.join(sorted(unusual))}")
    starts = {key: (paths[_uuid(each)], _count(each["pe_start"], least=0)) for key, each in physical.items()}
    snapshots = {key: each["segment1"] for key, each in logical.items() if each["segment1"]["type"] == "snapshot"}
    plain = {
        key: MappedDevice(
            name=f"{name}-{key.replace('-', '--')}",
            uuid=f"LVM-{_uuid(group)}{_uuid(volume)}",
            targets=_targets(volume, _count(group["extent_size"]), starts),
            read_only=not _flags(volume) & _WRITABLE,
        )
        for key, volume in logical.items()
        if key not in snapshots
    }
    if any(snapshot.keys() != _SNAPSHOT_KEYS for snapshot in snapshots.values()):
        raise ValueError("a snapshot is being merged")
    origins = {each["origin"]: plain[each["origin"]] for each in snapshots.values()}
    found = [_layer(origin, "real") for origin in origins.values()]
    for snapshot in snapshots.values():
        origin, store = origins[snapshot["origin"]], plain.pop(snapshot["cow_store"])
        table = f"snapshot {{{origin.name}-real}} {{{store.name}-cow}} P {_count(snapshot['chunk_size'])}"
        found += [replace(_layer(store, "cow"), read_only=False), _above(store, origin, table)]
    tops = {key: _above(each, each, f"snapshot-origin {{{each.name}-real}}") for key, each in origins.items()}
    return [*found, *(plain | tops).values()]


def _layer(device: MappedDevice, suffix: str) -> MappedDevice:
    return replace(device, name=f"{device.name}-{suffix}", uuid=f"{device.uuid}-{suffix}")


def _above(device: MappedDevice, origin: MappedDevice, table: str) -> MappedDevice:
    return replace(device, targets=((sum(sectors for sectors, _ in origin.targets), table),))


def _targets(volume: Section, extent_sectors: int, starts: Mapping[str, tuple[str, int]]) -> tuple[Target, ...]:
    targets, extents = [], 0
    for number in range(1, _count(volume["segment_count"]) + 1):
        segment = volume[f"segment{number}"]
        if segment["type"] != "striped" or segment["start_extent"] != extents:
            raise ValueError(f"a segment has the type {segment['type']}, or is out of order")
        stripes = zip(segment["stripes"][::2], (_count(at, least=0) for at in segment["stripes"][1::2]), strict=True)
        areas = [f"{starts[member][0]} {starts[member][1] + first * extent_sectors}" for member, first in stripes]
        kind = "linear" if len(areas) == 1 else f"striped {len(areas)} {_count(segment['stripe_size'])}"
        targets.append((_count(segment["extent_count"]) * extent_sectors, " ".join((kind, *areas))))
        extents += segment["extent_count"]
    return tuple(targets)


def _count(value: object, *, least: int = 1) -> int:
    if not isinstance(value, int) or value < least:
        raise ValueError(f"the metadata have {value!r} in place of a size or an offset")
    return value


def _uuid(section: Section) -> str:
    return str(section["id"].replace("-", ""))


def _flags(section: Section) -> set[str]:
    return {*section["status"], *section.get("flags", ())}
