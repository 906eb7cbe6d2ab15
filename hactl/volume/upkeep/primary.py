"""The jobs of the sweep for a volume that this node serves or is taking."""

from __future__ import annotations

import logging
from contextlib import suppress

from hactl.protocol.phases import VolumePhase
from hactl.volume.local import LocalVolume
from hactl.volume.upkeep.chores import start_chores

_log = logging.getLogger(__name__)

TAKING = frozenset({VolumePhase.MOUNTING, VolumePhase.EXPORTING, VolumePhase.WAITING})
"""Phases with a handle in which the state machine does not check the disk."""


async def verify(volume: LocalVolume) -> None:
    with suppress(Exception):  # The handle keeps what is found, and the state machine verifies it.
        await volume.runtime.executor.on_disk(volume.storage.disk.verify)


async def tend_clients(volume: LocalVolume) -> None:
    """The first call also changes the host's network, which makes every other volume read that again."""
    with suppress(Exception):
        await volume.runtime.executor.tend_clients()
    # Both may write the label, so a change of LUNs comes afterwards. It may take long.
    volume.node.background.start(_continue_lun_change(volume))


async def check_services(volume: LocalVolume) -> None:
    volume.services = await volume.runtime.executor.trouble(volume.node.batch)


async def inspect(volume: LocalVolume) -> None:
    if not (executor := volume.runtime.executor).busy:
        volume.snapshot_unix_s, volume.snapshot_trouble, volume.usage, volume.backups = await executor.inspect()
        volume.replay = volume.replay.add(volume.usage.replay_ms if volume.usage else None)
        start_chores(volume)


async def _continue_lun_change(volume: LocalVolume) -> None:
    before = volume.changes.describe()
    await volume.changes.start_next_step()
    if (now := volume.changes.describe()) != before:
        _log.info("volume=%s %s", volume.label.volume, now or "the change of its LUNs has ended")
        volume.node.changed()
