"""Periodic work on the volumes of this node: the readiness of a backup, the upkeep of a primary, and disk paths."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from fencing.devices._disk import path_states
from fencing.devices._scsi_paths import bring_back, retired
from fencing.mirror import members
from fs.threads._pool import CallQueue
from hactl.background import in_pool
from hactl.cluster.history.forecast import RecentReplays
from hactl.errors import HaError
from hactl.volume.local import OVERDUE_S, READY_S, LocalVolume
from hactl.volume.state_machine import PatienceChanged, VolumePhase
from hactl.volume.storage.io_timeouts import patience_ms, queueing_s
from hactl.volume.storage.redundancy import PathCounter
from hactl.volume.upkeep.chores import start_chores

_log = logging.getLogger(__name__)

POLL_EVERY_S = 2.0
TIMEOUTS_EVERY_S = 60.0
TAKING = frozenset({VolumePhase.MOUNTING, VolumePhase.EXPORTING, VolumePhase.WAITING})
"""Phases with a handle in which the state machine does not check the disk."""
_SILENT_DISK = "its disk has not answered"


async def poll(volume: LocalVolume) -> None:
    """Keeps a backup ready to take over, and the clients of a primary findable, until the volume is dropped."""
    node, executor = volume.node, volume.runtime.executor
    while not volume.dropped:
        with node.background.attempt(f"checking volume {volume.label.volume}"):
            if volume.runtime.machine.phase is VolumePhase.STANDBY:
                volume.replay, volume.pool, volume.failed_chores = RecentReplays(), None, {}
                # The previous result expires if this check takes too long, and that must be reported.
                later = asyncio.get_running_loop().call_later
                timers = later(READY_S - POLL_EVERY_S, node.changed), later(OVERDUE_S, volume.note_waiting, True)
                try:
                    await _check_readiness(volume)
                finally:
                    for timer in timers:
                        timer.cancel()
            elif volume.served:
                # The state machine checks the disk.
                volume.readiness_blocker, volume.checked_s = None, node.clock.monotonic_s()
                if not node.turns.busy:
                    await _tend(volume)
            elif volume.runtime.machine.phase in TAKING:
                with suppress(Exception):  # The handle keeps what is found, and the state machine verifies it.
                    await executor.on_disk(volume.storage.disk.verify)
        await asyncio.sleep(POLL_EVERY_S)


async def _tend(volume: LocalVolume) -> None:
    """The first call also changes the host's network, which makes every other volume read that again."""
    executor = volume.runtime.executor
    with suppress(Exception):
        await executor.tend_clients()
    if not executor.busy:
        found = await executor.inspect()
        volume.services, volume.snapshot_unix_s, volume.snapshot_trouble, volume.usage, volume.backups = found
        volume.replay = volume.replay.add(volume.usage.replay_ms if volume.usage else None)
        start_chores(volume)
    volume.node.background.start(_continue_lun_change(volume))


async def _check_readiness(volume: LocalVolume) -> None:
    """Asks the disks and the kernel whether this node could take the volume now."""
    node, executor = volume.node, volume.runtime.executor
    began_s, label, blocker = node.clock.monotonic_s(), None, None
    try:
        volume.awaits = _SILENT_DISK
        found = await executor.on_disk(volume.storage.disk.check)
        if found.volume != volume.runtime.name:
            node.scan_due.set()
            raise HaError(f"it was renamed to {found.volume}, and is not prepared under that name yet")
        if not volume.storage.fits(found):
            node.scan_due.set()
        volume.awaits = "preparing its export has not finished"
        if volume.readiness_blocker or not node.turns.busy:  # Starting volumes need the CPU more.
            preparing_s = node.clock.monotonic_s()
            await executor.prepare()
            slow = node.clock.monotonic_s() - preparing_s > OVERDUE_S
            if slow and volume.runtime.machine.phase is VolumePhase.STANDBY:
                # The disk's answer would expire before the next check, so that readiness would flap.
                began_s, volume.awaits = node.clock.monotonic_s(), _SILENT_DISK
                await executor.on_disk(volume.storage.disk.check)
        label = found
    except Exception as error:
        blocker = str(error) or None
        if blocker != volume.readiness_blocker:
            node.scan_due.set()  # The volume may have other LUNs now.
    unready, known = volume.unready(), volume.label
    volume.readiness_blocker, volume.checked_s, volume.awaits = blocker, began_s, ""
    volume.note_waiting(False)
    if label is not None and not volume.runtime.machine.holding:
        volume.relabel(label)
    if volume.unready() != unready or not members.is_pulse(known, volume.label):
        node.changed()


async def _continue_lun_change(volume: LocalVolume) -> None:
    before = volume.changes.describe()
    await volume.changes.start_next_step()
    if (now := volume.changes.describe()) != before:
        _log.info("volume=%s %s", volume.label.volume, now or "the change of its LUNs has ended")
        volume.node.changed()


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
