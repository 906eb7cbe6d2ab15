"""The sweep visits all volumes of this node twice a second, and starts the work that is due for each.

No volume has a timer or a thread for its periodic work. The cheap checks of one sweep share one thread, and a job that
hangs is skipped until it has ended. The volumes take turns for the rarer jobs, so that few of those run at a time.

A volume is *idle* when its primary has seen neither I/O nor a fault nor a change of its label for `IDLE_AFTER_S`. No
client waits for its disks then, so they are asked less often. The checks of its service keep their pace.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import count

from fencing.mirror import members
from hactl.background import Job
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import LocalVolume, NodeContext
from hactl.volume.state_machine.events import CheckMoved
from hactl.volume.state_machine.verdict import CHECK_EVERY_MS
from hactl.volume.storage.mirror.disk import MirroredDisk
from hactl.volume.storage.mirror.keeper import LABEL_HEARTBEAT_S, Activity
from hactl.volume.upkeep import primary
from hactl.volume.upkeep.chores import has_chores
from hactl.volume.upkeep.mirror import MirrorUpkeep
from hactl.volume.upkeep.readiness import CHECK_EVERY_S, IDLE_CHECK_EVERY_S, Readiness

SWEEP_S = CHECK_EVERY_MS / 1000
IDLE_AFTER_S = 10.0
UNQUIET_SWEEPS = 3
"""A mirror that is not quiet for so many sweeps is not idle. The backup nodes then find a common pause of the
storage before the primary gives up."""
_SPARE_MS = 1000
"""The state machine verifies an idle mirror itself if the sweep is this late."""


@dataclass(frozen=True, slots=True)
class VolumeJob:
    purpose: str
    every_s: float
    idle_every_s: float
    run: Callable[[SweptVolume], Awaitable[None]]
    applies: Callable[[SweptVolume], bool]


def _is_backup(swept: SweptVolume) -> bool:
    return swept.volume.runtime.machine.phase is VolumePhase.STANDBY


def _is_taken(swept: SweptVolume) -> bool:
    return swept.volume.runtime.machine.phase in primary.TAKING


def _is_tended(swept: SweptVolume) -> bool:
    """Volumes that are starting need the CPU more."""
    return swept.volume.served and not swept.volume.node.turns.busy


VOLUME_JOBS = (
    VolumeJob(
        "checking the readiness for",
        CHECK_EVERY_S,
        IDLE_CHECK_EVERY_S,
        lambda swept: swept.readiness.check(),
        _is_backup,
    ),
    VolumeJob(
        "verifying the reservation during the start of", 2, 2, lambda swept: primary.verify(swept.volume), _is_taken
    ),
    VolumeJob("recording the clients of", 2, 2, lambda swept: primary.tend_clients(swept.volume), _is_tended),
    VolumeJob("checking the services of", 2, 2, lambda swept: primary.check_services(swept.volume), _is_tended),
    VolumeJob("checking the space and snapshots of", 2, 30, lambda swept: primary.inspect(swept.volume), _is_tended),
)


class SweptVolume:
    """The periodic work on one volume. `turn` shifts its rarer jobs by so many sweeps."""

    def __init__(self, volume: LocalVolume, turn: int) -> None:
        self.volume: LocalVolume = volume
        self.readiness: Readiness = Readiness(volume)
        self._turn = turn
        disk = volume.storage.disk
        self._mirror = (
            MirrorUpkeep(disk, volume.runtime.executor, volume.node, volume.jobs)
            if isinstance(disk, MirroredDisk)
            else None
        )
        self._jobs = {job: Job(volume.jobs, None, partial(self._attempt, job)) for job in VOLUME_JOBS}
        self._label, self._active_s = volume.label, volume.node.clock.monotonic_s()
        self._unquiet_sweeps = 0
        volume.monitor.wake()
        self._start_jobs(lambda job: True)

    async def _attempt(self, job: VolumeJob) -> None:
        """A job that no longer applies succeeds, which ends its problem."""
        with self.volume.node.background.attempt(self._describe(job)):
            if job.applies(self):
                await job.run(self)

    def _describe(self, job: VolumeJob) -> str:
        return f"{job.purpose} volume {self.volume.runtime.name}"

    def check(self) -> None:
        """Starts the checks that belong to every sweep."""
        self.volume.monitor.visit()
        if self._mirror:
            self._mirror.sample(self._end_idle)

    def tend(self, number: int, *, is_idle_elsewhere: bool) -> None:
        """Starts the jobs that are due in the sweep with this number."""

        def is_due(period_s: float) -> bool:
            return (number + self._turn) % round(period_s / SWEEP_S) == 0

        volume = self.volume
        self._follow_use()
        if self._mirror and is_due(LABEL_HEARTBEAT_S):
            self._mirror.write_label_heartbeat(is_idle=volume.is_idle and not is_due(IDLE_CHECK_EVERY_S))
            if volume.is_idle:
                self._verify_in(0, round(LABEL_HEARTBEAT_S * 1000) + _SPARE_MS)
        if self.readiness.follow(is_idle_elsewhere, looks=is_due(CHECK_EVERY_S)):
            self._start_jobs(lambda job: True)
        elif is_due(CHECK_EVERY_S):
            self._start_jobs(lambda job: is_due(job.idle_every_s if volume.is_idle else job.every_s))

    def _start_jobs(self, is_due: Callable[[VolumeJob], bool]) -> None:
        failing = self.volume.node.background.failing
        for job, work in self._jobs.items():
            if not work.is_running and (self._describe(job) in failing or (is_due(job) and job.applies(self))):
                work.wake()

    def _follow_use(self) -> None:
        volume, machine = self.volume, self.volume.runtime.machine
        if machine.phase is VolumePhase.STANDBY:
            self._active_s = volume.node.clock.monotonic_s()
            return
        before, self._label = self._label, volume.storage.disk.label or volume.label
        is_quiet = not self._mirror or (self._mirror.activity is Activity.QUIET and machine.task is None)
        self._unquiet_sweeps = 0 if is_quiet else self._unquiet_sweeps + 1
        is_same = before is self._label or members.is_label_heartbeat(before, self._label)
        has_work = machine.phase is not VolumePhase.SERVING or has_chores(volume)
        if volume.monitor.take_activity() or self._unquiet_sweeps >= UNQUIET_SWEEPS or not is_same or has_work:
            self._end_idle()
        elif volume.node.clock.monotonic_s() - self._active_s >= IDLE_AFTER_S:
            self._set_idle(True)

    def _end_idle(self) -> None:
        self._active_s = self.volume.node.clock.monotonic_s()
        self._set_idle(False)

    def _set_idle(self, is_idle: bool) -> None:
        if is_idle != self.volume.is_idle:
            self.volume.is_idle = is_idle
            if self._mirror:
                self.volume.runtime.changed()
                if not is_idle:
                    self._verify_in(0)

    def _verify_in(self, *delays_ms: int) -> None:
        for delay_ms in delays_ms:
            self.volume.runtime.feed(CheckMoved(delay_ms=delay_ms))

    def close(self) -> None:
        self.volume.monitor.close()
        self.readiness.close()
        if self._mirror:
            self._mirror.close()


class Sweep:
    """All methods run on the event loop."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._volumes: dict[int, SweptVolume] = {}
        self._added = 0

    def add(self, volume: LocalVolume) -> None:
        self._added += 1
        self._volumes[id(volume)] = SweptVolume(volume, self._added)

    def remove(self, volume: LocalVolume) -> None:
        self._volumes.pop(id(volume)).close()

    async def run(self) -> None:
        """Runs until it is cancelled. A late sweep is not made up for."""
        now_s = asyncio.get_running_loop().time
        due_s = now_s()
        for number in count():
            due_s = max(due_s + SWEEP_S, now_s() + SWEEP_S / 2)
            await asyncio.sleep(due_s - now_s())
            self.visit(number)

    def visit(self, number: int) -> None:
        self._node.turns.measure(self._node.clock.monotonic_s())
        for swept in self._volumes.values():
            swept.check()
        idle = self._node.idle_elsewhere()
        for swept in self._volumes.values():
            swept.tend(number, is_idle_elsewhere=swept.volume.label.volume_uuid in idle)
