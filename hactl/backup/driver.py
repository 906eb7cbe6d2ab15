"""Stores the backup settings of volumes, gives each a schedule, and ends their runs when a volume leaves."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from hactl.api.directives import store_settings
from hactl.backup.progress import RunRecord
from hactl.backup.requests import (
    BACKUP_SUBJECT,
    CANCEL,
    FORGET,
    KINDS,
    START,
    START_WITH_CHECK,
    BackupRun,
    GetBackupSettings,
    GetLineage,
    ManageBackup,
    SetBackup,
    VolumeLineage,
)
from hactl.backup.schedule import BackupSchedule
from hactl.backup.settings import BackupSettings
from hactl.errors import RequestRefused
from hactl.feature import Feature
from hactl.node import Node
from hactl.problems import Problem
from hactl.protocol.handling import handler
from hactl.protocol.nodes import DirectiveIssued
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import LocalVolume


def backup_of(uuid: str, kind: str) -> str:
    return f"{BACKUP_SUBJECT}{kind} {uuid}"


@dataclass(slots=True, kw_only=True)
class BackupDriver(Feature):
    """All methods run on the event loop. They raise HaError or OSError."""

    node: Node
    systemctl: Callable[..., Awaitable[None]]
    _schedules: dict[tuple[str, str], BackupSchedule] = field(default_factory=dict)
    """By the UUID of the volume, and the kind of backup."""
    _names: set[str] = field(default_factory=set)
    _departed: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        context = self.node.volumes.node
        context.checks = (*context.checks, self._problems)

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
        schedule = self._schedule(volume, request.kind)
        if request.action == FORGET:
            return await schedule.forget()
        if request.action == CANCEL:
            await schedule.cancel(request.after)
        elif request.action in (START, START_WITH_CHECK):
            await schedule.order(request.after, check=request.action == START_WITH_CHECK)
        return await schedule.shown()

    @handler
    async def lineage(self, request: GetLineage) -> VolumeLineage:
        label = self.node.volumes.served(request.volume).label
        return VolumeLineage(lineage=f"{label.volume_uuid} {label.handle_generation}")

    def before_report(self) -> None:
        self._end_departed()
        self._schedules = {key: each for key, each in self._schedules.items() if not each.volume.dropped}
        for volume in self.node.volumes.seen.values():
            for kind in KINDS if volume.runtime.machine.holding else ():
                self._schedule(volume, kind).job.resume()

    def _schedule(self, volume: LocalVolume, kind: str) -> BackupSchedule:
        subject = backup_of(uuid := volume.label.volume_uuid, kind)
        if (uuid, kind) not in self._schedules:
            schedule = BackupSchedule(volume, kind, lambda: self.node.directives[subject], self.systemctl)
            self._schedules[uuid, kind] = schedule
        return self._schedules[uuid, kind]

    def _problems(self, volume: LocalVolume) -> Iterator[Problem]:
        for kind in KINDS:
            if schedule := self._schedules.get((volume.label.volume_uuid, kind)):
                yield from schedule.problems()

    def _end_departed(self) -> None:
        """The mount of a run would keep the volume's disks in use. A run keeps the name that it began with."""
        seen = self.node.volumes.seen
        self._names.update(seen)
        gone = {name for name in self._names if name not in seen or _has_departed(seen[name])}
        for name in gone - self._departed:
            self.node.background.start(self._end_all(name))
        self._departed = gone

    async def _end_all(self, name: str) -> None:
        with self.node.background.attempt("ending the backups of a volume that leaves"):
            for kind in KINDS:
                if (record := RunRecord(name, kind)).read().running:
                    await self.systemctl("stop", record.unit)


def _has_departed(volume: LocalVolume) -> bool:
    machine = volume.runtime.machine
    return not machine.holding or machine.phase in (VolumePhase.LEAVING, VolumePhase.STUCK)
