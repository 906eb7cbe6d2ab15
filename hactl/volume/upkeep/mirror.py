"""Runs the keeper of a mirror whenever this node owns the volume.

The keeper polls while the mirror is busy. Otherwise it has no task and no timer. It is woken when the kernel announces
a change, and when the sweep's sample of its devices is unusual or hangs.

A slow node has more I/O in flight, so polling would make it slower still. While hactld is short of CPU time and several
mirrors have work, only the sweep and the kernel's announcements start their keepers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from fencing.errors import LostRace
from fencing.mirror import members
from fs.mount._file_system import DeviceWatch
from hactl.background import Job, JobOwner, in_pool
from hactl.volume.local import NodeContext
from hactl.volume.steps.executor import Executor
from hactl.volume.storage.mirror.disk import MirroredDisk
from hactl.volume.storage.mirror.keeper import Activity, MirrorKeeper

GUARDS_PER_REPAIR, GUARDS_PER_WINDOW = 5, 2
GUARDS_PER_FIRST_WINDOW, WINDOW_PAUSE_GROWTH = 0.2, 1.2
"""Even the smallest copy takes about eight steps, while the other mirrors wait for their turn. Its pauses therefore
begin short, and grow."""
POLLED_MAX, CPU_SHARE_MAX = 2, 0.5


def guard_interval_s(heartbeat_ms: int) -> float:
    """A host that needs slow heartbeats cannot afford ten checks a second either."""
    return min(max(heartbeat_ms / 2000, 0.1), 0.5)


class MirrorUpkeep:
    """All methods run on the event loop."""

    def __init__(self, disk: MirroredDisk, executor: Executor, node: NodeContext, owner: JobOwner) -> None:
        self._disk, self._executor, self._node = disk, executor, node
        self._guard, self._repair = Job(owner, None, self._guard_once), Job(owner, None, self._resync)
        self._watch: DeviceWatch | None = None
        self._watched: object = None
        self._is_sampling = self._sample_has_begun = False
        self._is_heartbeat_due = self._is_idle = False
        self._repair_intervals: float = GUARDS_PER_REPAIR
        disk.wake_keeper = self.wake_keeper
        if disk.records.held(disk.volume):  # This is also needed if the volume is only to be released.
            node.background.start(self._adopt())

    async def _adopt(self) -> None:
        with suppress(Exception):
            await self._executor.on_disk(self._disk.verify)

    @property
    def activity(self) -> Activity:
        return Activity.BUSY if self._watch is None or self._guard.is_running else self._disk.activity

    def wake_keeper(self) -> None:
        self._guard.wake()
        self._repair.wake()

    def write_label_heartbeat(self, *, is_idle: bool) -> None:
        """After the heartbeat, an idle mirror needs no look at its copies and comparisons."""
        if self._disk.keeper_if_owned:
            self._is_heartbeat_due, self._is_idle = True, is_idle
            self._guard.wake()

    def sample(self, end_idle: Callable[[], None]) -> None:
        """Must be called in each sweep. `end_idle` is called if the devices are in use or have changed."""
        if self._watch is None:
            if self in self._node.polled_mirrors and not self._guard.is_running:
                self.wake_keeper()
            return
        if not self._is_sampling:
            self._is_sampling = True
            self._node.background.start(self._sample(self._watch, end_idle))
        if self._guard.is_running:
            return
        keeper = self._disk.keeper_if_owned
        # A sample that only awaits its thread shows nothing.
        if self._sample_has_begun or self._disk.activity is Activity.BUSY:
            self.wake_keeper()
        elif keeper and keeper.awaits_a_label:
            self._guard.wake()

    async def _sample(self, watch: DeviceWatch, end_idle: Callable[[], None]) -> None:
        def read() -> bool:
            self._sample_has_begun = True
            try:
                return watch.is_as_expected()
            finally:
                self._sample_has_begun = False

        is_as_expected = False
        with suppress(OSError, RuntimeError):  # The node has no thread to spare.
            is_as_expected = await self._node.batch(read)
        self._is_sampling = False
        if not is_as_expected:
            end_idle()
            self.wake_keeper()

    async def _guard_once(self) -> None:
        with self._node.background.attempt(f"guarding the mirror of volume {self._disk.volume}"):
            if keeper := self._disk.keeper_if_owned:
                await self._guard_with(keeper)
            else:
                self._unwatch()
        await self._repeat_while_busy(self._guard, keeper, 1)

    async def _guard_with(self, keeper: MirrorKeeper) -> None:
        heartbeat, self._is_heartbeat_due = self._is_heartbeat_due, False
        try:
            await in_pool(lambda: self._disk.guard(keeper, heartbeat=heartbeat, is_idle=self._is_idle))
        except LostRace:
            if self._disk.keeper_if_owned is keeper:
                await self._executor.silence()
                await in_pool(keeper.abandon)
        legs = members.having(keeper.handle.proposed, members.COMPLETE)
        if self._watched != (keeper.handle, legs):
            self._unwatch()
        if self._disk.activity is Activity.BUSY:
            self._repair.wake()
        elif self._watch is None:
            with suppress(OSError, KeyError):  # A device has just gone. Without a watch, the keeper polls.
                disks = {wwid: self._node.devices[wwid] for wwid in legs}
                self._watch = watch = await in_pool(keeper.device.watch, disks)
                self._watched = keeper.handle, legs
                asyncio.get_running_loop().add_reader(
                    watch.fileno(), lambda: self.wake_keeper() if watch.acknowledge() else None
                )
                self.wake_keeper()  # Earlier changes were not announced.

    async def _resync(self) -> None:
        disk, was_copying = self._disk, self._disk.copy is not None
        with self._node.background.attempt(f"copying or comparing the mirror of volume {disk.volume}"):
            if keeper := disk.keeper_if_owned:
                disk.copy = await self._executor.on_service(lambda _: disk.resync_legs(keeper))
        if disk.copy is None:
            self._repair_intervals = GUARDS_PER_REPAIR
        elif was_copying:  # A copy waits for this job after each window.
            self._repair_intervals = min(self._repair_intervals * WINDOW_PAUSE_GROWTH, GUARDS_PER_WINDOW)
        else:
            self._repair_intervals = GUARDS_PER_FIRST_WINDOW
        await self._repeat_while_busy(self._repair, keeper, self._repair_intervals)

    async def _repeat_while_busy(self, job: Job, keeper: MirrorKeeper | None, intervals: float) -> None:
        """The pause also limits the rate at which events can start the job."""
        polled = self._node.polled_mirrors
        if keeper:
            await asyncio.sleep(intervals * guard_interval_s(self._node.config.cluster.timing.heartbeat_ms))
        if not keeper or (self._watch is not None and self._disk.activity is not Activity.BUSY):
            polled.discard(self)
            return
        polled.add(self)
        if len(polled) <= POLLED_MAX or self._node.turns.cpu_share <= CPU_SHARE_MAX:
            job.wake()

    def _unwatch(self) -> None:
        watch, self._watch, self._watched = self._watch, None, None
        if watch is not None:
            asyncio.get_running_loop().remove_reader(watch.fileno())
            watch.close()

    def close(self) -> None:
        self._node.polled_mirrors.discard(self)
        self._unwatch()
