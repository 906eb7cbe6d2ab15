"""Shows the snapshots of a served volume to its clients."""

from __future__ import annotations

import asyncio

from fs.mount._file_system import ThinSnapshots
from hactl.volume.local import LocalVolume
from hactl.volume.upkeep.step import step


async def show_snapshots(volume: LocalVolume, own: ThinSnapshots) -> None:
    """Afterwards clients see exactly the listed snapshots."""
    done = False
    while not done:
        done = await step(volume, lambda _: own.mount_all())
    if views := await step(volume, lambda service: service.nfs.views):
        await asyncio.wrap_future(views.refresh())
