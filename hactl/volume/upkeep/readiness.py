"""Finds out whether a backup node could take a volume now.

While the primary reports a mirror as idle, the last result stays valid and the disks are rarely asked. They are asked
at once when that report ends or grows old, and when the kernel changes the state of a connection to one of them.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from fencing.mirror import members
from fs.mount._file_system import DeviceWatch, connection_states
from hactl.cluster.history.forecast import RecentReplays
from hactl.errors import HaError
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import NOT_CHECKED, OVERDUE_S, READY_S, LocalVolume

CHECK_EVERY_S, IDLE_CHECK_EVERY_S = 2.0, 30.0
_LASTS_S = (READY_S - CHECK_EVERY_S) / 2
"""An older result could expire before a node that becomes a backup again is checked, so that readiness would flap."""
_SILENT_DISK = "its disk has not answered"


class Readiness:
    """All methods run on the event loop."""

    def __init__(self, volume: LocalVolume) -> None:
        self._volume = volume
        self._may_idle = self._is_looking = False
        self._connections: DeviceWatch | None = None
        """Their states before the last check, if that found no blocker while the mirror was idle."""

    def follow(self, is_idle_elsewhere: bool, *, looks: bool) -> bool:
        """Must be called in each sweep. Returns whether the idle state has ended, so that a check is due now."""
        volume = self._volume
        is_backup = volume.runtime.machine.phase is VolumePhase.STANDBY
        self._may_idle = is_backup and is_idle_elsewhere
        if volume.served:  # The state machine checks the disk.
            volume.readiness_blocker, volume.checked_s = None, volume.node.clock.monotonic_s()
        elif not is_backup and volume.node.clock.monotonic_s() - volume.checked_s > _LASTS_S:
            volume.readiness_blocker = volume.readiness_blocker or NOT_CHECKED
        if not self._may_idle:
            self.close()
        if not is_backup:
            return False
        was_idle, volume.is_idle = volume.is_idle, self._connections is not None
        if was_idle and not volume.awaits:
            volume.checked_s = volume.node.clock.monotonic_s()
        if self._connections and looks and not self._is_looking:
            volume.node.background.start(self._look(self._connections))
        return was_idle and not volume.is_idle

    async def _look(self, connections: DeviceWatch) -> None:
        self._is_looking = True
        try:
            if not await self._volume.node.batch(connections.is_as_expected):
                self.close()
        finally:
            self._is_looking = False

    def close(self) -> None:
        connections, self._connections = self._connections, None
        if connections:
            connections.close()

    async def check(self) -> None:
        volume, later = self._volume, asyncio.get_running_loop().call_later
        volume.replay, volume.pool, volume.failed_chores = RecentReplays(), None, {}
        if self._may_idle and not self._connections and not volume.unready():
            disks = list(volume.storage.luns.devices.values())
            with suppress(OSError):  # A device has just gone.
                self._connections = await volume.node.batch(lambda: DeviceWatch((), connection_states(disks)))
        # The previous result expires if this check takes too long, and that must be reported.
        timers = later(READY_S - CHECK_EVERY_S, volume.node.changed), later(OVERDUE_S, volume.note_waiting, True)
        try:
            await _check_readiness(volume)
        finally:
            for timer in timers:
                timer.cancel()
            if volume.readiness_blocker or volume.dropped:
                self.close()


async def _check_readiness(volume: LocalVolume) -> None:
    """Asks the disks and the kernel whether this node could take the volume now."""
    node, executor = volume.node, volume.runtime.executor
    began_s, known, blocker = node.clock.monotonic_s(), volume.label, None
    try:
        volume.awaits = _SILENT_DISK
        found = await executor.on_disk(volume.storage.disk.check)
        if found.volume != volume.runtime.name:
            node.scan_due.set()
            raise HaError(f"it was renamed to {found.volume}, and is not prepared under that name yet")
        if not volume.storage.fits(found):
            node.scan_due.set()
        if not volume.runtime.machine.holding:
            volume.relabel(found)
        volume.awaits = "preparing its export has not finished"
        if volume.readiness_blocker or not node.turns.busy:  # Starting volumes need the CPU more.
            preparing_s = node.clock.monotonic_s()
            await executor.prepare()
            slow = node.clock.monotonic_s() - preparing_s > OVERDUE_S
            if slow and volume.runtime.machine.phase is VolumePhase.STANDBY:
                # The disk's answer would expire before the next check, so that readiness would flap.
                began_s, volume.awaits = node.clock.monotonic_s(), _SILENT_DISK
                await executor.on_disk(volume.storage.disk.check)
    except Exception as error:
        blocker = str(error) or None
        if blocker != volume.readiness_blocker:
            node.scan_due.set()  # The volume may have other LUNs now.
    unready = volume.unready()
    volume.readiness_blocker, volume.checked_s, volume.awaits = blocker, began_s, ""
    volume.note_waiting(False)
    if volume.unready() != unready or not members.is_label_heartbeat(known, volume.label):
        node.changed()
