"""Reads the layout of a logical volume from LVM's reports (pure). lvs(8) and pvs(8) describe the fields."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from fs.adoption.layout import DataLayout, LunPlace, MapSegment

# With --readonly, LVM takes no lock and repairs no metadata. The volume group may have another host's system ID.
_REPORT = ("--readonly", "--foreign", "--devicesfile", "", "--reportformat", "json", "--units", "s", "--nosuffix")
_SEGMENT = "lv_uuid,lv_attr,segtype,seg_start,seg_size,stripe_size,vg_extent_size,seg_pe_ranges"
LIST_EXTENTS = ("lvm", "pvs", *_REPORT, "--segments", "--options", "pv_name,pe_start,lv_uuid,lv_name")
Row = dict[str, str]


def list_segments(name: str) -> tuple[str, ...]:
    return "lvm", "lvs", *_REPORT, "--segments", "--options", _SEGMENT, "--", name


def rows(report: str) -> list[Row]:
    found: Any = json.loads(report)["report"][0]
    return [row for table in found.values() for row in table]


def layout_of(segments: Sequence[Row], extents: Sequence[Row], start_of: Callable[[str], LunPlace]) -> DataLayout:
    """`start_of` finds a physical volume on its LUN. Raises ValueError unless the volume is plainly mapped."""
    if len({row["lv_uuid"] for row in segments}) != 1:
        raise ValueError("it is not one logical volume")
    if kinds := {row["segtype"] for row in segments} - {"linear", "striped"}:
        raise ValueError(
            f"it is a logical volume of the type {min(kinds)}; only linear and striped ones can be adopted"
        )
    if segments[0]["lv_attr"][0] != "-" or segments[0]["lv_attr"][-2] == "p":
        raise ValueError("it has snapshots, is a snapshot, is being moved, or lacks a physical volume on this node")
    first_extent = {row["pv_name"]: int(row["pe_start"]) for row in extents}

    def place(extent_range: str, extent_sectors: int) -> LunPlace:
        device, _, numbers = extent_range.rpartition(":")
        if device not in first_extent or not device.startswith("/"):
            raise ValueError("it is being moved, or lacks a physical volume on this node")
        start = start_of(device)
        return LunPlace(start.wwid, start.sector + first_extent[device] + int(numbers.split("-")[0]) * extent_sectors)

    def segment(row: Row) -> MapSegment:
        stripes = tuple(place(each, int(row["vg_extent_size"])) for each in row["seg_pe_ranges"].split())
        return MapSegment(int(row["seg_size"]), stripes, int(row["stripe_size"]))

    return DataLayout(tuple(map(segment, sorted(segments, key=lambda row: int(row["seg_start"])))))


def physical_volumes(segments: Sequence[Row], extents: Sequence[Row]) -> set[str]:
    return {row["pv_name"] for row in extents if row["lv_uuid"] == segments[0]["lv_uuid"]}


def neighbours(segments: Sequence[Row], extents: Sequence[Row]) -> list[str]:
    """The other logical volumes on the physical volumes of this one."""
    used = physical_volumes(segments, extents)
    others = (row for row in extents if row["pv_name"] in used and row["lv_uuid"] not in ("", segments[0]["lv_uuid"]))
    return sorted({f"the logical volume {row['lv_name']}" for row in others})
