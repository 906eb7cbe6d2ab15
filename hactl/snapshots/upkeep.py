"""Takes the scheduled snapshots of a served volume, and returns unused blocks to its pool."""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace

from fencing.label import ADAPTIVE, UNPROTECTED, Label
from fs._service import VolumeService
from fs.mount._file_system import ThinSnapshots
from fs.mount.thin.schedule import SnapshotSchedule
from hactl.volume.local import LocalVolume
from hactl.volume.steps.departure import UNITS_S
from hactl.volume.upkeep.step import step

MEASURE_S, _POLL_S = 20.0, 0.1


async def tend_snapshots(volume: LocalVolume) -> None:
    schedule = SnapshotSchedule.parse(volume.label.snapshot_schedule)

    def now_s() -> int:
        return int(volume.node.clock.unix_ms()) // 1000

    if (own := await thin_snapshots(volume)) is None:
        return
    await protect_by_default(volume)
    await _pause_services(volume, await step(volume, lambda _: own.follow(volume.label.protect_days, schedule)))
    await step(volume, lambda _: own.expire(now_s()))
    await publish(volume, own)
    is_due = await step(volume, lambda _: own.is_due(now_s()))
    if is_due or await step(volume, lambda _: own.needs_trim()):
        await trim(volume, own)
    if is_due:
        await step(volume, lambda _: own.make_scheduled(now_s()))
        await publish(volume, own)


async def thin_snapshots(volume: LocalVolume) -> ThinSnapshots | None:
    own = await step(volume, lambda service: service.file_system.snapshots)
    return own if isinstance(own, ThinSnapshots) and own.has_pool else None


async def protect_by_default(volume: LocalVolume) -> None:
    """A volume without a setting gets the default as soon as every node can read it."""

    def protected(label: Label) -> Label:
        return replace(label, protect_days=ADAPTIVE) if label.protect_days == UNPROTECTED else label

    if volume.label.protect_days == UNPROTECTED and not volume.node.other_releases():
        volume.relabel(await volume.runtime.executor.on_disk(lambda: volume.storage.disk.note(protected)))


async def publish(volume: LocalVolume, own: ThinSnapshots) -> None:
    """Afterwards clients see exactly the listed snapshots."""
    await step(volume, lambda _: own.mount_next())
    if views := await step(volume, lambda service: service.nfs.views):
        await asyncio.wrap_future(views.refresh())
    await step(volume, lambda _: own.watch_reads())
    volume.pool = await step(volume, lambda _: own.usage())


async def _pause_services(volume: LocalVolume, refusing: bool) -> None:
    """The services that follow the volume do not write through its exports, so only stopping them protects the pool."""
    executor = volume.runtime.executor
    if volume.served and (refusing or volume.services_paused):
        volume.services_paused = refusing
        await executor.on_service(lambda service: service.units.stop(UNITS_S) if refusing else service.units.start())


async def measure(volume: LocalVolume, own: ThinSnapshots) -> None:
    """Counts what each snapshot would free. On a large volume, the count continues after this has returned."""
    began_s = time.monotonic()
    while not await step(volume, lambda _: own.is_measured(began_s)) and time.monotonic() < began_s + MEASURE_S:
        await asyncio.sleep(_POLL_S)


async def trim(volume: LocalVolume, own: ThinSnapshots) -> None:
    offset: int | None = 0

    def advance(_: VolumeService) -> int | None:
        return own.trim(offset or 0)

    while offset is not None:
        offset = await step(volume, advance)
