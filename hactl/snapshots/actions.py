"""Carries out an administrator's request about the snapshots of a volume that this node serves."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from fencing.label import ADOPTED
from fs.errors import FsError
from fs.mount import snapshots
from fs.mount._file_system import Snapshots
from hactl.background import in_pool
from hactl.errors import RequestRefused
from hactl.protocol.codec import convert
from hactl.snapshots.requests import ManageSnapshots, SnapshotRow
from hactl.snapshots.upkeep import measure, publish, thin_snapshots, trim
from hactl.volume.admin import as_ha_error
from hactl.volume.local import LocalVolume
from hactl.volume.upkeep.step import step

SnapshotResult = dict[str, object] | None
"""The fields of `SnapshotReply` that belong to the verb. A removal tells how many snapshots are `left`."""


async def snapshot(volume: LocalVolume, request: ManageSnapshots) -> SnapshotResult:
    """A volume that begins to leave this node does not wait for a new snapshot, which is refused then."""
    executor = volume.runtime.executor
    if volume.label.stack == ADOPTED:
        raise RequestRefused(f"volume {request.volume} was adopted, so hactl cannot make snapshots of it")
    with as_ha_error(request.volume):
        if volume.label.thin:
            return await _thin_snapshot(volume, request)
        if request.verb == "create":
            await _note_snapshots(volume, True)
            own = await executor.on_service(lambda service: service.file_system.snapshots)
            await in_pool(own.flush)
            if not volume.served or volume.label.volume != request.volume:
                raise volume.node.not_served(request.volume)
        new = snapshots.name_at(volume.node.clock.unix_ms() / 1000)
        result = await executor.on_snapshots(lambda own: _on_snapshots(request, own, new))
        if result == {"left": 0}:
            await _note_snapshots(volume, False)
    return result


async def _thin_snapshot(volume: LocalVolume, request: ManageSnapshots) -> SnapshotResult:
    if (own := await thin_snapshots(volume)) and request.verb == "create":
        await trim(volume, own)
    if own and request.verb == "measure":
        await measure(volume, own)
    new = snapshots.name_at(volume.node.clock.unix_ms() / 1000)
    result = await step(volume, lambda service: _on_snapshots(request, service.file_system.snapshots, new))
    if own and request.verb in ("create", "remove"):
        with suppress(RequestRefused, FsError, OSError):  # The change is durable, and the upkeep tries this again.
            await publish(volume, own)
    return result


async def _note_snapshots(volume: LocalVolume, present: bool) -> None:
    """The label shows snapshots from BEFORE the first one is made until the last one is gone."""
    if volume.label.snapshots is not present:
        disk, executor = volume.storage.disk, volume.runtime.executor
        volume.relabel(await executor.on_disk(lambda: disk.note(lambda label: replace(label, snapshots=present))))


def _on_snapshots(request: ManageSnapshots, own: Snapshots, new: str) -> SnapshotResult:
    match request.verb:
        case "create":
            name, removed = own.make(new, request.keep, spare=request.spare)
            return {"name": name, "removed": removed}
        case "remove":
            return {"left": own.remove(request.name)}
        case "mount":
            return {"name": own.mount(request.name), "path": str(own.path)}
        case "unmount":
            own.unmount()
        case "hold" | "release":
            own.hold(request.name, request.tag, held=request.verb == "hold")
        case "list" | "measure":
            mounted = own.mounted()
            rows = (convert(SnapshotRow, each, mounted=each.name == mounted) for each in own.listed())
            return {"snapshots": tuple(rows)}
        case _:
            raise RequestRefused(f"this release does not support the snapshot action {request.verb!r}")
    return None
