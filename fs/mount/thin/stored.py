"""Reads the catalog and the notes of a snapshot layer. Pure. All functions raise ValueError.

An imported disk may contain anything, and names and tags become paths. Only this module of the layer loads cattrs, so
that commands can use the values without it.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import fields
from typing import Any

from fs.kernel import record
from fs.mount.snapshots import made_unix_s, name_at
from fs.mount.thin.catalog import CATALOG_BYTES, Catalog, ThinSnapshot, catalog_offset
from fs.mount.thin.changes import ChangeLog
from fs.mount.thin.layout import PoolLayout
from fs.mount.thin.protection import TAG, Notes
from fs.shared.decode import DecodeError, converter, structure

_MALFORMED = (DecodeError, TypeError, LookupError, AttributeError, RecursionError)


def decode_catalog(content: bytes) -> Catalog:
    try:
        return structure(Catalog, json.loads(content))
    except _MALFORMED as error:
        raise ValueError(f"the catalog is malformed: {error}") from error


def find_catalog(read: Callable[[int, int], bytes]) -> Catalog | None:
    """`read` takes an offset and a length. Returns None if the device has no marker."""
    if (offset := catalog_offset(read(0, record.BLOCK_BYTES))) is None:
        return None
    size = CATALOG_BYTES // record.COPIES
    copies = (read(offset + number * size, size).ljust(size, b"\0") for number in range(record.COPIES))
    if (newest := max(filter(None, map(record.decode, copies)), default=None)) is None:
        raise ValueError("no copy of the catalog is intact")
    return decode_catalog(newest.content)


def decode_notes(content: bytes) -> Notes:
    """It ignores the fields of later releases."""
    try:
        found = json.loads(content)
        for name in ("holds", "read_unix_s"):  # The keys of JSON are text.
            found[name] = {int(device): value for device, value in found[name].items()}
        notes = structure(Notes, {each.name: found[each.name] for each in fields(Notes) if each.name in found})
    except _MALFORMED as error:
        raise ValueError(f"the notes are malformed: {error}") from error
    if not all(TAG.fullmatch(tag) for tags in notes.holds.values() for tag in tags):
        raise ValueError("a hold has a malformed tag")
    return notes


def _snapshot(row: Any, _: object) -> ThinSnapshot:
    name, device, scheduled = row
    if name_at(made_unix_s(name)) != name:
        raise ValueError(f"{name!r} is not the name of a snapshot")
    return ThinSnapshot(name, structure(int, device), structure(bool, scheduled))


converter().register_structure_hook(ThinSnapshot, _snapshot)
converter().register_structure_hook(ChangeLog, lambda value, _: ChangeLog.parse(value))
# cattrs compiles its code at the first use. That takes some milliseconds, for which no failover should wait.
decode_catalog(Catalog(layout=PoolLayout.new(1 << 30), fstype="ext4").encode())
decode_notes(Notes().encode())
