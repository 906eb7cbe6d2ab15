"""Carries out an administrator's changes to a volume that this node serves."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from fencing.acquisition.handle import label_of
from fencing.devices._partitions import grow_data
from fencing.errors import FencingError, some
from fencing.label import MIRROR, SINCE
from fs.errors import FsError
from fs.model import interfaces
from hactl.cluster.messages import VolumeChange
from hactl.errors import HaError, RequestRefused
from hactl.volume.inventory import Inventory
from hactl.volume.local import LocalVolume
from hactl.volume.state_machine import VolumePhase
from hactl.volume.storage.fenced_disk import HandleLost
from hactl.volume.storage.mirrored import MirroredDisk

_log = logging.getLogger(__name__)

STILL_RECLAIMING = "clients are still coming back from the last move: try again in some seconds"


async def carry_out(wanted: VolumeChange, volumes: Inventory) -> dict[str, Any]:
    """Write other settings into the label of a volume that is served here. They are in force from its next take on,
    on whichever node: that one makes its service from the label that it found. Growth is there at once."""
    volume = volumes.served(wanted.volume)
    result: dict[str, Any] = {}
    try:
        if wanted.cancel:
            result = await volume.change.cancel()
            if volume.disk.handle is not None:
                volumes.relabel(volume, label_of(volume.disk.handle))
        elif wanted.witness or (isinstance(volume.disk, MirroredDisk) and (wanted.joins or wanted.leaves)):
            if volume.label.stack != MIRROR and wanted.witness and not volumes.all_read_labels(SINCE["states"]):
                raise RequestRefused("not every node is known to have a release that can do this")
            volumes.relabel(volume, await volume.change.begin_mirror(wanted))
        elif wanted.sites or wanted.copy_mb_s:
            await volume.change.tune_mirror(wanted)
        elif wanted.joins:
            if not volumes.all_read_labels(SINCE["joining"]):
                raise RequestRefused("not every node is known to have a release that can do this")
            await volume.change.begin(wanted.joins, wanted.leaves)
        elif wanted.grow:
            result = await _grow(volume, wanted, volumes)
        else:
            await _refuse_cut_off(volume, wanted)
            await _refuse_short_grace(volume, wanted)
            served = interfaces(wanted.address) if wanted.address is not None else ()
            await volume.runtime.executor.on_service(lambda service: service.allow(wanted.clients or (), served))
            settings = wanted.settings()
            if wanted.name is not None:
                settings["first_name"] = volume.label.server_name
            volumes.relabel(volume, await volume.runtime.executor.on_disk(lambda: volume.disk.change(settings)))
    except FsError as failed:
        raise HaError(f"volume {failed}") from failed
    except (FencingError, HandleLost, OSError) as failed:
        raise HaError(f"volume {wanted.volume}: {failed}") from failed
    _log.info("volume=%s changed: %s", wanted.volume, result or wanted.settings())
    volumes.changed()
    return result


async def _refuse_cut_off(volume: LocalVolume, wanted: VolumeChange) -> None:
    """Clients of an address that is given up would wait for it for ever."""
    if wanted.address is None or wanted.force:
        return
    dropped = set(interfaces(volume.label.address)) - set(interfaces(wanted.address))
    if dropped and volume.runtime.machine.phase is VolumePhase.RECLAIMING:
        raise RequestRefused(STILL_RECLAIMING)
    if clients := await volume.runtime.executor.on_service(lambda service: service.clients_of(dropped)):
        raise RequestRefused(
            f"{some(clients)} still use the address that is given up: unmount the volume there, then mount the "
            "other address; or repeat this with --force. Nothing was changed"
        )


async def _refuse_short_grace(volume: LocalVolume, wanted: VolumeChange) -> None:
    """Clients learn another lease from the next server. Until then an idle one renews the lease that it has, and
    finds out that late that it must reclaim."""
    if wanted.lease_s is None and wanted.grace_s is None:
        return
    grace_s = volume.label.grace_s if wanted.grace_s is None else wanted.grace_s
    if grace_s < volume.label.grace_s and volume.runtime.machine.phase is VolumePhase.RECLAIMING:
        raise RequestRefused(STILL_RECLAIMING)
    lease_s = await volume.runtime.executor.on_service(lambda service: service.lease_s())
    if grace_s < lease_s:
        raise RequestRefused(
            f"clients have a lease of {lease_s} s until the volume has moved, and the next server must wait for "
            f"them as long: with grace_s = {lease_s} now, and less afterwards. Nothing was changed"
        )


async def _grow(volume: LocalVolume, wanted: VolumeChange, volumes: Inventory) -> dict[str, Any]:
    executor = volume.runtime.executor
    if isinstance(volume.disk, MirroredDisk) or volume.label.stack == MIRROR:
        raise RequestRefused("a mirror cannot grow: `hactl volume remove-leg`, `grow`, then `add-leg`")
    await executor.on_snapshots(lambda own: own.refuse_growth(wanted.snapshot_percent))
    await executor.on_disk(volume.disk.verify)  # a disk that is silent now would not report its new size
    for device in volume.luns.devices.values():
        await asyncio.to_thread(grow_data, device)  # may wait for a path, which the disk's own thread must not
    volumes.relabel(volume, await executor.on_disk(volume.disk.record_sizes))
    before, after = await executor.on_long(lambda service: service.grow(wanted.snapshot_percent))
    return {"bytes_before": before, "bytes_after": after}
