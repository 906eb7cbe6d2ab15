"""Takes the scheduled snapshots of a served volume, and returns unused blocks to its pool."""

from __future__ import annotations

from fs._service import VolumeService
from fs.mount._file_system import ThinSnapshots
from fs.mount.thin.schedule import SnapshotSchedule
from hactl.volume.local import LocalVolume
from hactl.volume.upkeep.snapshot_views import show_snapshots
from hactl.volume.upkeep.step import step, thin_snapshots


async def tend_snapshots(volume: LocalVolume) -> None:
    schedule = SnapshotSchedule.parse(volume.label.snapshot_schedule)

    def now_s() -> int:
        return int(volume.node.clock.unix_ms()) // 1000

    if (own := await thin_snapshots(volume)) is None:
        return
    await show_snapshots(volume, own)
    is_due = await step(volume, lambda _: own.is_due(schedule, now_s()))
    if is_due or await step(volume, lambda _: own.needs_trim()):
        await trim(volume, own)
    if is_due:
        await step(volume, lambda _: own.make_scheduled(schedule, now_s()))
        await show_snapshots(volume, own)


async def trim(volume: LocalVolume, own: ThinSnapshots) -> None:
    offset: int | None = 0

    def advance(_: VolumeService) -> int | None:
        return own.trim(offset or 0)

    while offset is not None:
        offset = await step(volume, advance)
