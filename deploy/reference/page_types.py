"""`python -m deploy.reference.page_types` prints the TypeScript types of the JSON that the Cockpit page reads."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import fields, is_dataclass
from types import NoneType, UnionType
from typing import Any, get_args, get_origin, get_type_hints

from deploy.reference.json_fields import ADDED_FIELDS
from hactl.backup.commands import BackupRow
from hactl.cli.changes import ChangeResult
from hactl.cli.volume.export_list import ExportRow
from hactl.notify.requests import DeliveryRow
from hactl.protocol.history import HistoryEntry
from hactl.protocol.status import WatchedStatus
from hactl.protocol.volumes import VolumeClient
from hactl.snapshots.requests import SnapshotRow
from hactl.usage.requests import VolumeLoad

READ = (
    WatchedStatus, HistoryEntry, ExportRow, VolumeClient, SnapshotRow, BackupRow, ChangeResult, DeliveryRow, VolumeLoad,
)  # fmt: skip
SCALARS = {str: "string", int: "number", float: "number", bool: "boolean", NoneType: "null"}


def declarations() -> Iterator[str]:
    found: list[Any] = list(READ)

    def name(kind: Any) -> str:
        origin, args = get_origin(kind), get_args(kind)
        if origin is UnionType:
            return " | ".join(map(name, args))
        if origin is tuple:
            return f"Array<{name(args[0])}>"
        if origin is Mapping:
            return f"Record<string, {name(args[1])}>"
        if is_dataclass(kind) and kind not in found:
            found.append(kind)
        return SCALARS.get(kind) or str(kind.__name__)

    for kind in found:  # The list grows during the loop.
        hints = get_type_hints(kind)
        members = {field.name.removesuffix("_"): hints[field.name] for field in fields(kind)}
        lines = (f"  {key}: {name(hint)};\n" for key, hint in {**members, **ADDED_FIELDS.get(kind, {})}.items())
        yield f"interface {kind.__name__} {{\n{''.join(lines)}}}"


if __name__ == "__main__":
    print("\n".join(declarations()))
