"""Watches the paths to the disks of this node's volumes, and reads their timeouts."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from fencing.devices._disk import path_states
from fencing.devices._scsi_paths import bring_back, retired
from fs.kernel.threads._pool import CallQueue
from hactl.background import in_pool
from hactl.volume.local import LocalVolume
from hactl.volume.state_machine.events import PatienceChanged
from hactl.volume.storage.io_timeouts import patience_ms, queueing_s
from hactl.volume.storage.redundancy import PathCounter

_log = logging.getLogger(__name__)

TIMEOUTS_EVERY_S = 60.0


@dataclass(slots=True)
class PathWatch:
    """Looks after the paths to the disks of all volumes."""

    volumes: Mapping[str, LocalVolume]
    _queue: CallQueue = field(default_factory=CallQueue)
    _counter: PathCounter = field(default_factory=PathCounter)

    async def follow_timeouts(self) -> None:
        """Tells each state machine how long I/O would wait for its disks. During a pause, multipathd shows only the
        time that is left, so nothing is read then."""
        due = [
            volume
            for volume in self.volumes.values()
            if volume.node.clock.monotonic_s() >= volume.timeouts_due_s and volume.runtime.machine.doubt_ms is None
        ]
        if not due:
            return
        devices = [list(volume.storage.luns.devices.values()) for volume in due]
        found = await in_pool(queueing_s, {device for each in devices for device in each})
        for volume, own in zip(due, devices, strict=True):
            volume.timeouts_due_s = volume.node.clock.monotonic_s() + TIMEOUTS_EVERY_S
            limit_s = volume.node.config.cluster.storage_pause_s
            patience = patience_ms(volume.label, (found[device] for device in own), limit_s)
            volume.runtime.feed(PatienceChanged(patience_ms=patience))

    async def bring_back(self) -> None:
        """Restores the paths that an acquisition took out of use, once their transport is up. It may wait forever."""
        with suppress(OSError):
            if not retired():
                return
            for address in await asyncio.get_running_loop().run_in_executor(self._queue, bring_back):
                _log.info("path=%s: its transport is up again; rescanned", address)

    async def count(self) -> None:
        """Reads the state of the paths from the kernel; no disk is asked."""
        devices = {device for volume in self.volumes.values() for device in volume.storage.luns.devices.values()}
        states = await in_pool(path_states, devices)
        for volume in self.volumes.values():
            before, luns = volume.paths, volume.storage.luns.devices.items()
            volume.paths = self._counter.count({wwid: states[device] for wwid, device in luns if device in states})
            if volume.paths != before:
                volume.node.changed()
                if volume.paths.trouble != before.trouble:
                    news = volume.paths.trouble or "all paths to its disks work again"
                    _log.info("volume=%s %s", volume.label.volume, news)
