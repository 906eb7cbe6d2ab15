"""`hactl volume backup`: the backups of a volume on other hosts."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

import click

from hactl.backup import requests as backups
from hactl.backup.programs import BackupPrograms
from hactl.backup.requests import KINDS, RESTIC, BackupRun, GetBackupSettings, ManageBackup
from hactl.backup.settings import BackupSettings
from hactl.cli import render
from hactl.cli.changes import changing, end_with_plan, plan_option
from hactl.cli.client import CommandGroup, Exit, fail, named, wait_until
from hactl.cli.options import VOLUME, json_option, warn
from hactl.errors import HaError, RequestRefused
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus, VolumeStatus

_BEGIN_S = 90.0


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


@click.group(
    cls=CommandGroup,
    modules={
        "hactl.backup.configure": "set-restic set-offsite remove",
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
    """Show the destinations of a volume, and how their last runs ended."""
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
        )
        rows.append(row)
    render.show(rows, "\n\n".join(_describe(volume, row) for row in rows) or "no backup is set", json_wanted)


def _describe(volume: str, row: BackupRow) -> str:
    success = render.utc(row.success_unix_s) if row.success_unix_s else "never"
    lines = {
        row.kind: row.destination or f"no destination; `hactl volume backup remove {volume} {row.kind}` forgets it",
        "last success": "unknown while the volume is not served" if row.success_unix_s is None else success,
        "next run": "running now" if row.running else row.next_unix_s and render.utc(row.next_unix_s),
        "last run failed": row.error,
        "warning": row.warning,
    }
    return "\n".join(f"{name + ':':17}{text}" for name, text in lines.items() if text)


@backup.command("run")
@click.argument("volume", type=VOLUME)
@click.argument("kind", type=click.Choice(KINDS))
@plan_option
@changing
def backup_run(volume: str, kind: str, planning: bool) -> None:
    """Run a backup now, and wait for its end.

    It continues on the primary if you interrupt this command.
    """
    if (server := volume_status(volume).server) is None or kind not in stored_settings(volume):
        why = f"has no {kind} destination; see `hactl volume backup set-{kind} --help`" if server else "is not served"
        fail(f"volume {volume} {why}. Nothing was changed", Exit.REFUSED)
    if planning:
        end_with_plan(
            f"{server} copies a new snapshot of volume {volume} to {stored_settings(volume)[kind].destination(kind)}",
            "old copies there expire, as they do after a scheduled run",
            "clients keep working",
        )
    show = ManageBackup(node=server, volume=volume, kind=kind)

    def wait(request: ManageBackup, done: Callable[[BackupRun], bool], step: str, timeout_s: float) -> BackupRun:
        return wait_until(
            done, lambda: call(request), lambda _: step, what="the backup", timeout_s=timeout_s, slowly=lambda _: True
        )

    before = wait(show, lambda run: not run.running, "an earlier run is still active", float("inf")).ident
    try:
        start = replace(show, action=backups.START, after=before)
        wait(start, lambda run: run.ident != before, f"{server} is starting the run", _BEGIN_S)
        ended = wait(show, lambda run: not run.running, f"{server} is copying the volume", float("inf"))
    except RequestRefused as error:
        fail(f"{error}. The next primary repeats a run that was interrupted", Exit.UNKNOWN)
    if ended.error:
        fail(f"{ended.error}. See `journalctl -u {backups.UNITS[kind]}@{volume}` on {server}", Exit.REFUSED)
    warn(*filter(None, [ended.warning]))
    click.echo(f"the {kind} copy of volume {volume} is complete")


@backup.command("restic", context_settings={"allow_interspersed_args": False})
@click.argument("volume", type=VOLUME)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def backup_restic(volume: str, arguments: tuple[str, ...]) -> None:
    """Run restic here with the repository and secrets of a volume.

    The exit code is that of restic.

    Example: hactl volume backup restic v1 snapshots
    """
    if (settings := stored_settings(volume).get(RESTIC)) is None:
        fail(f"volume {volume} has no restic destination; see `hactl volume backup set-restic --help`", Exit.REFUSED)
    programs = BackupPrograms.of(settings)
    try:
        os.execvpe("restic", [*programs.restic(), *arguments], programs.environment)
    except FileNotFoundError:
        fail("restic is not installed on this node", Exit.REFUSED)
