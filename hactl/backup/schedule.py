"""Starts the runs of one kind of backup of one volume when a step is due, and ends those that hang."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from hactl.background import Job
from hactl.backup import problems, steps
from hactl.backup.outcomes import OutcomeStore
from hactl.backup.progress import PATIENCE_S, RunRecord, stalled
from hactl.backup.requests import BEGIN_S, BackupRun
from hactl.backup.settings import BackupSettings
from hactl.backup.steps import Outcomes
from hactl.config.directives import Directive
from hactl.errors import RequestRefused
from hactl.problems import Problem
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import LocalVolume
from hactl.volume.upkeep.step import step

LOOK_EVERY_S, FIRST_LOOK_S = 10.0, 1.0
FIRST_READ_S, READ_S = 15.0, 900.0
"""Outcomes that stay unread for this long are a problem. On a new primary, that must be reported before a notification
takes the absence of the stored problems for their end, which it does after 30 s."""
HUNG_S = PATIENCE_S + 300
"""A run ends a program that hangs. This limit is for a run that hangs itself."""


class _Stop(NamedTuple):
    ident: str
    error: str | None
    """It is None if an administrator has cancelled the run."""


class _LastRead(NamedTuple):
    epoch: int
    serial: object
    """That of the directive with the settings."""
    run: BackupRun
    outcomes: Outcomes
    problems: list[Problem]


class BackupSchedule:
    """All methods run on the event loop, and raise HaError or OSError. Its job ends with the volume, and a disk that
    hangs delays no other job."""

    def __init__(
        self,
        volume: LocalVolume,
        kind: str,
        directive: Callable[[], Directive],
        systemctl: Callable[..., Awaitable[None]],
    ) -> None:
        self.volume, self._kind, self._directive, self._systemctl = volume, kind, directive, systemctl
        purpose = f"starting the {kind} backup of volume {volume.label.volume}"
        self.job = Job(volume.jobs, purpose, self.look, self._period_s)
        self._writing = asyncio.Lock()
        self._last: _LastRead | None = None
        self._doubt: asyncio.TimerHandle | None = None
        self._is_unknown = False
        self._cause: object = None
        """The epoch and the settings under which the steps were last tried."""
        self._stop: _Stop | None = None
        self._ordered_after: str | None = None
        self._seen = (BackupRun(), 0.0)
        """The record of the run, and since when it has been like that."""
        self._awaited: tuple[object, float] = (None, 0.0)
        """The attempt for which the unit was started, and when that was."""

    @property
    def _record(self) -> RunRecord:
        return RunRecord(self.volume.label.volume, self._kind)

    @property
    def _store(self) -> OutcomeStore:
        label = self.volume.label
        return OutcomeStore.of(label.volume, label.volume_uuid, self._kind, self.volume.epoch)

    @property
    def _now_unix_s(self) -> int:
        return int(self.volume.node.clock.unix_ms()) // 1000

    @property
    def _known(self) -> _LastRead | None:
        """Another node may have been the primary since an earlier epoch."""
        return self._last if self._last and self._last.epoch == self.volume.epoch else None

    def _period_s(self) -> float | None:
        if not (self._directive().on and self.volume.runtime.machine.holding):
            return None
        return LOOK_EVERY_S if self._known or self._is_unknown else FIRST_LOOK_S

    def problems(self) -> list[Problem]:
        if not (self.volume.served and self._directive().on):
            return []
        return (self._known.problems if self._known else []) + [problems.unknown(self._kind)] * self._is_unknown

    async def look(self) -> None:
        """Nothing starts during a grace period."""
        if not (self._directive().on and self.volume.served):
            self._end_doubt()
            self._awaited = None, 0.0
            return
        with suppress(RequestRefused):  # The volume is leaving.
            run, outcomes = await self._read()
            await self._end_if_hung(run)
            if not run.running and self.volume.runtime.machine.phase is VolumePhase.SERVING:
                await self._start_if_due(outcomes, run)

    async def shown(self) -> BackupRun:
        """It waits for the volume only after a run has ended, because a snapshot may keep that busy."""
        run, known = await latest_run(self._record), self._known
        if known and known.serial == self._directive().serial and (run.running or run == known.run):
            return problems.summary(run, known.outcomes)
        return problems.summary(*await self._read())

    async def order(self, after: str, *, check: bool) -> None:
        """The order is stored first, so that the next primary carries it out if this one does not."""
        if (run := await latest_run(self._record)).ident == after and not run.running:
            await self._read(lambda outcomes: steps.ordered(outcomes, check=check), after)
            self._ordered_after = after
            await self._systemctl("start", self._record.unit)
        elif self._ordered_after != after:  # That run may make no copy, so it cannot stand for the ordered one.
            raise RequestRefused("another run has just begun; repeat this command")

    async def cancel(self, ident: str) -> None:
        if (run := self._record.read()).running and run.ident == ident:
            self._stop = _Stop(ident, None)
            await self._systemctl("stop", self._record.unit)

    async def forget(self) -> BackupRun:
        if (run := self._record.read()).running:
            await self._systemctl("stop", self._record.unit)
        async with self._writing:
            await step(self.volume, lambda _: self._store.forget())
        self._last = None
        self.volume.backup_limits_s = {kind: s for kind, s in self.volume.backup_limits_s.items() if kind != self._kind}
        return run

    def _settings(self) -> BackupSettings:
        if not (directive := self._directive()).on:
            raise RequestRefused(f"volume {self.volume.label.volume} has no {self._kind} destination")
        return BackupSettings.of(directive)

    async def _end_if_hung(self, run: BackupRun) -> None:
        now_s = self.volume.node.clock.monotonic_s()
        if run != self._seen[0]:
            self._seen = run, now_s
        elif run.running and run.began_unix_s and now_s - self._seen[1] > HUNG_S:  # Release 0.5.0 tells no progress.
            if not (self._stop and self._stop.ident == run.ident):
                self._stop = _Stop(run.ident, stalled(PATIENCE_S))
            await self._systemctl("stop", self._record.unit)

    async def _start_if_due(self, outcomes: Outcomes, last: BackupRun) -> None:
        """A unit ignores a start while it is still ending, so the start is repeated until the step has begun."""
        now_s, epoch, now_unix_s = self.volume.node.clock.monotonic_s(), self.volume.epoch, self._now_unix_s
        due = steps.due_step(outcomes, self._settings(), now_unix_s)
        if (attempt := due and (due, outcomes.of(due))) != self._awaited[0]:
            self._awaited = attempt, now_s
        if due is None:
            return
        if now_s - self._awaited[1] < BEGIN_S:
            await self._systemctl("start", self._record.unit)
            return
        error = f"{self._record.unit} does not begin; its last error: {last.error or 'none'}"
        await self._read(
            lambda before: steps.failed(steps.begun(before, due, epoch, now_unix_s), due, error, now_unix_s), last.ident
        )

    async def _read(
        self, change: Callable[[Outcomes], Outcomes] = lambda outcomes: outcomes, after: str | None = None
    ) -> tuple[BackupRun, Outcomes]:
        """Books the end of a run that could not do that itself. Applies `change` if `after` is still the latest run."""
        settings, serial, within_s = self._settings(), self._directive().serial, READ_S if self._known else FIRST_READ_S
        self._doubt = self._doubt or asyncio.get_running_loop().call_later(within_s, self._report_unknown)
        async with self._writing:
            record, store, now_unix_s = self._record, self._store, self._now_unix_s
            run, cause = await latest_run(record), (store.epoch, serial)
            stop = self._stop if self._stop and self._stop.ident == run.ident else None

            def settled(outcomes: Outcomes) -> Outcomes:
                if stop and stop.error is None:
                    outcomes = steps.cancelled(outcomes, now_unix_s)
                error = stop.error if stop else steps.KILLED if run.error == steps.KILLED else None
                outcomes = steps.abandoned(outcomes, store.epoch, error, now_unix_s)
                outcomes = outcomes if cause == self._cause else steps.hurried(outcomes)
                return change(outcomes) if run.ident == after else outcomes

            def read(_: object) -> Outcomes | None:
                is_idle = not run.running and record.read().ident == run.ident
                return store.change(settings, settled) if is_idle else None

            if (outcomes := await step(self.volume, read)) is not None:
                self._stop, self._cause = None if stop else self._stop, cause
            else:
                outcomes = await step(self.volume, lambda _: store.read(settings))
                run = replace(record.read(), running=True)
            found = problems.of_outcomes(record.volume, self._kind, outcomes, settings, now_unix_s)
            before, self._last = self.problems(), _LastRead(store.epoch, serial, run, outcomes, found)
        self._end_doubt()
        self.volume.backup_limits_s = self.volume.backup_limits_s | {self._kind: settings.overdue_s}
        if self.problems() != before:
            self.volume.node.changed()
        return run, outcomes

    def _end_doubt(self) -> None:
        if self._doubt:
            self._doubt.cancel()
        self._doubt, self._is_unknown = None, False

    def _report_unknown(self) -> None:
        self._is_unknown = True
        self.volume.node.changed()


async def latest_run(record: RunRecord) -> BackupRun:
    """The record is read again, because the run may have ended in order before systemd answered."""
    run = record.read()
    if run.running and not await asyncio.to_thread(record.process) and record.read() == run:
        return replace(run, running=False, error=steps.KILLED)
    return run
