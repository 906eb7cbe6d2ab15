"""Stores the backup settings of volumes, starts the runs that are due, and ends them when a volume leaves."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

from hactl.api.directives import store_settings
from hactl.background import Job
from hactl.backup.progress import SRV, UNFINISHED, BackupMarkers, RunRecord
from hactl.backup.requests import (
    BACKUP_SUBJECT,
    FORGET,
    KINDS,
    START,
    BackupRun,
    GetBackupSettings,
    ManageBackup,
    SetBackup,
)
from hactl.backup.settings import BackupSettings
from hactl.config.directives import Directive
from hactl.errors import RequestRefused
from hactl.feature import Feature
from hactl.node import Node
from hactl.protocol.handling import handler
from hactl.protocol.nodes import DirectiveIssued
from hactl.volume.local import LocalVolume
from hactl.volume.state_machine import VolumePhase
from hactl.volume.upkeep.step import step

START_EVERY_S = 10.0
RETRY_S, RETRY_MAX_S = 60.0, 3600.0
FIRST_RUN_S = 2 * 86400
"""A job that has not had its first success after this time is reported, even if a run is in progress."""


def backup_of(uuid: str, kind: str) -> str:
    return f"{BACKUP_SUBJECT}{kind} {uuid}"


@dataclass(slots=True)
class BackupAttempts:
    """The runs that this node has started under one `cause`, which is the volume's epoch and the settings' serial."""

    cause: object
    earlier_run: str = ""
    """The run that had ended before. A move may have interrupted it, which is not a failure."""
    wait_s: float = 0.0
    active_s: float = 0.0
    """When a run was last started, or was seen running."""


@dataclass(slots=True, kw_only=True)
class BackupDriver(Feature):
    """All methods run on the event loop. They raise HaError or OSError."""

    node: Node
    systemctl: Callable[..., Awaitable[None]]
    _attempts: dict[tuple[str, str], BackupAttempts] = field(default_factory=dict)
    _looking: set[tuple[str, str]] = field(default_factory=set)
    _departed: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        Job(self.node.jobs, "starting backups", self.start_due, START_EVERY_S)

    def subjects_of(self, volume_uuid: str) -> Iterable[str]:
        return [backup_of(volume_uuid, kind) for kind in KINDS]

    def _uuid(self, volume: str) -> str:
        if not (facts := self.node.facts()).reports_of(volume):
            raise RequestRefused(f"no node reports a volume {volume!r}; see `hactl status`")
        return facts.uuid(volume)

    @handler
    async def settings(self, request: GetBackupSettings) -> Mapping[str, str]:
        uuid = self._uuid(request.volume)
        return {kind: found.value for kind in KINDS if (found := self.node.directives[backup_of(uuid, kind)]).on}

    @handler
    async def store(self, request: SetBackup) -> DirectiveIssued:
        node, settings = self.node, None
        if request.kind not in KINDS or not node.view.leader:
            why = "there is no leader now" if request.kind in KINDS else "that kind of backup is unknown"
            raise RequestRefused(f"{why}. Nothing was changed")
        before = node.directives[subject := backup_of(self._uuid(request.volume), request.kind)]
        if request.private:
            (wanted := BackupSettings.decode(request.private)).check(request.kind)
            old = BackupSettings.of(before) if before.on else None
            is_same = old is not None and old.destination(request.kind) == wanted.destination(request.kind)
            since_unix_s = old.since_unix_s if old and is_same else int(node.clock.unix_ms()) // 1000
            settings = replace(wanted, since_unix_s=since_unix_s)
        return await store_settings(node, subject, settings)

    @handler
    async def carry_out(self, request: ManageBackup) -> BackupRun:
        volume = self.node.volumes.served(request.volume)
        if request.kind not in KINDS:
            raise RequestRefused("that kind of backup is unknown")
        record, markers = RunRecord(request.volume, request.kind), BackupMarkers(SRV / request.volume, request.kind)
        run = await _latest_run(record)
        if request.action == START and run.ident == request.after and not run.running:
            await self.systemctl("start", record.unit)
        elif request.action == FORGET:
            await self._end(record)
            await step(volume, lambda _: markers.remove_all())
        return run

    def before_report(self) -> None:
        """Ends the runs of departing volumes, because the mount of a run would keep the volume's disks in use."""
        gone = {name for name, volume in self.node.volumes.seen.items() if _has_departed(volume)}
        for name in gone - self._departed:
            self.node.background.start(self._end_all(name))
        self._departed = gone

    async def _end_all(self, name: str) -> None:
        with self.node.background.attempt("ending the backups of a volume that leaves"):
            for kind in KINDS:
                await self._end(RunRecord(name, kind))

    async def _end(self, record: RunRecord) -> None:
        if record.read().running:
            await self.systemctl("stop", record.unit)

    async def start_due(self) -> None:
        """Nothing starts during a grace period. A volume whose disks hang delays no other one."""
        for name, volume in self.node.volumes.seen.items():
            for kind in KINDS if volume.runtime.machine.phase is VolumePhase.SERVING else ():
                directive = self.node.directives[backup_of(volume.label.volume_uuid, kind)]
                if not directive.on:
                    volume.failed_backups.pop(kind, None)
                elif (name, kind) not in self._looking:
                    self._looking.add((name, kind))
                    self.node.background.start(self._look(name, volume, kind, directive))

    async def _look(self, name: str, volume: LocalVolume, kind: str, directive: Directive) -> None:
        with self.node.background.attempt(f"starting the {kind} backup of volume {name}"), suppress(RequestRefused):
            try:
                await self._start_if_due(name, volume, kind, directive)
            finally:
                self._looking.discard((name, kind))

    async def _start_if_due(self, name: str, volume: LocalVolume, kind: str, directive: Directive) -> None:
        cause, clock = (volume.epoch, directive.serial), self.node.clock
        attempts, run = self._attempts.get((name, kind)), await _latest_run(record := RunRecord(name, kind))
        if attempts is None or attempts.cause != cause:
            attempts = self._attempts[name, kind] = BackupAttempts(cause, "" if run.running else run.ident)
            volume.failed_backups.pop(kind, None)
        settings, now_unix_s = BackupSettings.of(directive), int(clock.unix_ms()) // 1000
        if run.error and run.ident != attempts.earlier_run:
            volume.failed_backups[kind] = "has failed"
        elif now_unix_s - settings.since_unix_s > FIRST_RUN_S and volume.backups.get(kind) == 0:
            volume.failed_backups.setdefault(kind, "has never succeeded")
        elif not run.running:
            volume.failed_backups.pop(kind, None)
        if run.running:
            attempts.active_s = clock.monotonic_s()
        elif not await step(volume, lambda _: _is_due(name, kind, settings, now_unix_s)):
            attempts.wait_s = 0.0
        elif clock.monotonic_s() >= attempts.active_s + attempts.wait_s and record.read().ident == run.ident:
            attempts.active_s = clock.monotonic_s()
            attempts.wait_s = min(max(RETRY_S, 2 * attempts.wait_s), RETRY_MAX_S)
            await self.systemctl("start", record.unit)


async def _latest_run(record: RunRecord) -> BackupRun:
    """The record is read again, because the run may have ended in order before systemd answered."""
    run = record.read()
    if run.running and not await asyncio.to_thread(record.process) and record.read() == run:
        return replace(run, running=False, error="the run was killed")
    return run


def _has_departed(volume: LocalVolume) -> bool:
    machine = volume.runtime.machine
    return not machine.holding or machine.phase in (VolumePhase.LEAVING, VolumePhase.STUCK)


def _is_due(name: str, kind: str, settings: BackupSettings, now_unix_s: int) -> bool:
    markers = BackupMarkers(SRV / name, kind)
    return markers.unix_s(UNFINISHED) is not None or settings.is_due(markers.last_success_unix_s(), now_unix_s)
