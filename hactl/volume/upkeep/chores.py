"""The primary's work for snapshots and quotas. It comes in short steps, and ends when the volume begins to leave."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from fs.errors import FsError
from fs.mount.durability.mount_options import enforces_projects
from hactl.errors import RequestRefused
from hactl.snapshots.upkeep import tend_snapshots
from hactl.volume.local import LocalVolume
from hactl.volume.state_machine import VolumePhase
from hactl.volume.upkeep.step import step

RETRY_S = 10.0


def start_chores(volume: LocalVolume) -> None:
    """Nothing starts during a grace period, because the returning clients need the CPU and the disks."""
    label = volume.label
    for what, work, applies in (
        ("its snapshots are not up to date", tend_snapshots, label.thin),
        ("its quotas are not in effect", apply_quotas, enforces_projects(label.mount_options)),
    ):
        if applies and what not in volume.chores and volume.runtime.machine.phase is VolumePhase.SERVING:
            volume.chores.add(what)
            volume.node.background.start(_attempt(volume, what, work))


async def _attempt(volume: LocalVolume, what: str, work: Callable[[LocalVolume], Awaitable[None]]) -> None:
    try:
        with suppress(RequestRefused):  # The volume is leaving.
            await work(volume)
        volume.failed_chores.pop(what, None)
    except (FsError, OSError, ValueError) as error:
        volume.failed_chores[what] = f"{what}: {error}"
        await asyncio.sleep(RETRY_S)
    finally:
        volume.chores.discard(what)


async def apply_quotas(volume: LocalVolume) -> None:
    while not await step(volume, lambda service: service.apply_quotas()):
        pass
