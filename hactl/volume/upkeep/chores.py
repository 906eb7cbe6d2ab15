"""Runs the work that features do on a served volume. It comes in short steps, and ends when the volume begins to
leave."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

from fs.errors import FsError
from hactl.background import Job
from hactl.errors import RequestRefused
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import Chore, LocalVolume

RETRY_S = 10.0


def start_chores(volume: LocalVolume) -> None:
    """Nothing starts during a grace period, because the returning clients need the CPU and the disks."""
    for chore in volume.node.chores:
        if chore.applies(volume.label) and volume.runtime.machine.phase is VolumePhase.SERVING:
            if chore not in volume.chores:
                purpose = f"{chore.purpose} of volume {volume.label.volume}"
                volume.chores[chore] = Job(volume.jobs, purpose, partial(_attempt, volume, chore))
            if not volume.chores[chore].is_running:
                volume.chores[chore].wake()


def has_chores(volume: LocalVolume) -> bool:
    return bool(volume.failed_chores) or any(job.is_running for job in volume.chores.values())


async def _attempt(volume: LocalVolume, chore: Chore) -> None:
    try:
        with suppress(RequestRefused):  # The volume is leaving.
            await chore.run(volume)
        volume.failed_chores.pop(chore.failure, None)
    except (FsError, OSError, ValueError) as error:
        volume.failed_chores[chore.failure] = f"{chore.failure}: {error}"
        await asyncio.sleep(RETRY_S)
