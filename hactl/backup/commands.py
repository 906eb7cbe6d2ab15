"""`hactl volume backup`: the backups of a volume on other hosts."""

from __future__ import annotations

import time
from dataclasses import dataclass

import click

from hactl.backup.requests import KINDS, BackupRun, BackupStep, GetBackupSettings, ManageBackup
from hactl.backup.settings import BackupSettings
from hactl.cli import render
from hactl.cli.client import CommandGroup, harmless, named
from hactl.cli.options import VOLUME, json_option
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus, VolumeStatus

DOING = {"copy": "copying the volume", "check": "checking the destination", "prune": "removing old copies"}


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupRow:
    kind: str
    destination: str | None
    every_s: int | None
    next_unix_s: int | None
    success_unix_s: int | None
    running: bool
    error: str | None
    warning: str | None
    began_unix_s: int | None
    step: str | None
    progress: str | None
    progress_unix_s: int | None
    steps: tuple[BackupStep, ...]
    unreadable: tuple[str, ...]
    unreadable_count: int
    damaged: bool


@click.group(
    cls=CommandGroup,
    modules={
        "hactl.backup.configure": "set-restic set-offsite remove",
        "hactl.backup.control": "run cancel",
        "hactl.backup.passthrough": "restic",
        "hactl.backup.restore.commands": "list restore",
    },
)
def backup() -> None:
    """Back up a volume with restic, or copy it to a second site."""


def volume_status(volume: str) -> VolumeStatus:
    return named("volume", volume, call(GetStatus()).volumes)


def stored_settings(volume: str) -> dict[str, BackupSettings]:
    return {kind: BackupSettings.decode(text) for kind, text in call(GetBackupSettings(volume=volume)).items()}


@backup.command("show")
@click.argument("volume", type=VOLUME)
@json_option
def backup_show(volume: str, json_wanted: bool) -> None:
    """Show the destinations, progress and errors of backups."""
    found, stored, rows = volume_status(volume), stored_settings(volume), []
    for kind in (kind for kind in KINDS if kind in stored or kind in found.backups):
        settings, run = stored.get(kind), BackupRun()
        try:
            if found.server and settings:
                run = call(ManageBackup(node=found.server, volume=volume, kind=kind))
        except HaError as error:
            run = BackupRun(warning=f"the latest run is unknown: {error}")
        row = BackupRow(
            kind=kind,
            destination=settings.destination(kind) if settings else None,
            every_s=settings.every_s if settings else None,
            next_unix_s=settings.next_unix_s(int(time.time())) if settings else None,
            success_unix_s=found.backups.get(kind, 0) if found.is_served else None,
            running=run.running,
            error=run.error or None,
            warning=run.warning or None,
            began_unix_s=run.began_unix_s or None,
            step=run.step or None,
            progress=run.progress or None,
            progress_unix_s=run.progress_unix_s or None,
            steps=run.steps,
            unreadable=run.unreadable,
            unreadable_count=run.unreadable_count,
            damaged=run.damaged,
        )
        rows.append(row)
    render.show(rows, "\n\n".join(_describe(volume, row) for row in rows) or "no backup is set", json_wanted)


def _describe(volume: str, row: BackupRow) -> str:
    success = render.utc(row.success_unix_s) if row.success_unix_s else "never"
    retry_unix_s = min(filter(None, (each.retry_unix_s for each in row.steps)), default=None)
    lines = {
        row.kind: row.destination or f"no destination; `hactl volume backup remove {volume} {row.kind}` forgets it",
        "last success": "unknown while the volume is not served" if row.success_unix_s is None else success,
        **{f"last {each.name}": each.done_unix_s and render.utc(each.done_unix_s) for each in row.steps[1:]},
        "running since": row.running and (render.utc(row.began_unix_s) if row.began_unix_s else "an unknown time"),
        "progress": row.running and row.progress_unix_s and _activity(row.step, row.progress),
        "last progress": row.running and row.progress_unix_s and render.utc(row.progress_unix_s),
        "next attempt": not row.running and retry_unix_s and render.utc(retry_unix_s),
        "next run": row.next_unix_s and render.utc(row.next_unix_s),
        "error": row.error,
        "warning": row.warning,
    }
    return "\n".join(f"{name + ':':17}{harmless(text)}" for name, text in lines.items() if text)


def _activity(step: str | None, progress: str | None) -> str:
    return ": ".join(filter(None, (DOING.get(step or "", "starting"), progress)))
