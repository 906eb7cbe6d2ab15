"""Starts the runs of one kind of backup of one volume when they are due, and repeats those that fail."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from hactl.background import Job
from hactl.backup.progress import SRV, UNFINISHED, BackupMarkers, RunRecord
from hactl.backup.requests import BackupRun
from hactl.backup.settings import BackupSettings
from hactl.config.directives import Directive
from hactl.errors import RequestRefused
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import LocalVolume
from hactl.volume.upkeep.step import step

START_EVERY_S = 10.0
RETRY_S, RETRY_MAX_S = 60.0, 3600.0
FIRST_RUN_S = 2 * 86400
"""A job that has not had its first success after this time is reported, even if a run is in progress."""


@dataclass(slots=True)
class BackupAttempts:
    """The runs that this node has started under one `cause`, which is the volume's epoch and the settings' serial."""

    cause: object = None
    earlier_run: str = ""
    """The run that had ended before. A move may have interrupted it, which is not a failure."""
    wait_s: float = 0.0
    active_s: float = 0.0
    """When a run was last started, or was seen running."""
    failure: str | None = None
    """What has gone wrong since the last success."""


class BackupSchedule:
    """All methods run on the event loop. Its job ends with the volume, and a disk that hangs delays no other job."""

    def __init__(
        self,
        volume: LocalVolume,
        kind: str,
        directive: Callable[[], Directive],
        systemctl: Callable[..., Awaitable[None]],
    ) -> None:
        self.volume, self.attempts = volume, BackupAttempts()
        self._kind, self._directive, self._systemctl = kind, directive, systemctl
        purpose = f"starting the {kind} backup of volume {volume.label.volume}"
        self.job = Job(volume.jobs, purpose, self.look, self._period_s)

    def _period_s(self) -> float | None:
        return START_EVERY_S if self._directive().on and self.volume.runtime.machine.holding else None

    async def look(self) -> None:
        """Nothing starts during a grace period."""
        if not (directive := self._directive()).on:
            self.attempts = BackupAttempts()
        elif self.volume.runtime.machine.phase is VolumePhase.SERVING:
            with suppress(RequestRefused):  # The volume is leaving.
                await self._start_if_due(directive)

    async def _start_if_due(self, directive: Directive) -> None:
        volume, clock, record = self.volume, self.volume.node.clock, RunRecord(self.volume.label.volume, self._kind)
        cause, run = (volume.epoch, directive.serial), await latest_run(record)
        if self.attempts.cause != cause:
            self.attempts = BackupAttempts(cause, "" if run.running else run.ident)
        attempts, settings, now_unix_s = self.attempts, BackupSettings.of(directive), int(clock.unix_ms()) // 1000
        if run.error and run.ident != attempts.earlier_run:
            attempts.failure = "has failed"
        elif now_unix_s - settings.since_unix_s > FIRST_RUN_S and volume.backups.get(self._kind) == 0:
            attempts.failure = attempts.failure or "has never succeeded"
        elif not run.running:
            attempts.failure = None
        if run.running:
            attempts.active_s = clock.monotonic_s()
        elif not await step(volume, lambda _: _is_due(record.volume, self._kind, settings, now_unix_s)):
            attempts.wait_s = 0.0
        elif clock.monotonic_s() >= attempts.active_s + attempts.wait_s and record.read().ident == run.ident:
            attempts.active_s = clock.monotonic_s()
            attempts.wait_s = min(max(RETRY_S, 2 * attempts.wait_s), RETRY_MAX_S)
            await self._systemctl("start", record.unit)


async def latest_run(record: RunRecord) -> BackupRun:
    """The record is read again, because the run may have ended in order before systemd answered."""
    run = record.read()
    if run.running and not await asyncio.to_thread(record.process) and record.read() == run:
        return replace(run, running=False, error="the run was killed")
    return run


def _is_due(name: str, kind: str, settings: BackupSettings, now_unix_s: int) -> bool:
    markers = BackupMarkers(SRV / name, kind)
    return markers.unix_s(UNFINISHED) is not None or settings.is_due(markers.last_success_unix_s(), now_unix_s)
