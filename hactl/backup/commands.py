"""`hactl volume backup`: the backups of a volume on other hosts."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

import click

from hactl.backup import requests as backups
from hactl.backup.catalog import for_volume
from hactl.backup.programs import BackupPrograms
from hactl.backup.requests import KINDS, RESTIC, BackupRun, BackupStep, GetBackupSettings, ManageBackup
from hactl.backup.settings import BackupSettings
from hactl.cli import render
from hactl.cli.changes import changing, end_with_plan, plan_option, unchanged
from hactl.cli.client import CommandGroup, Exit, fail, harmless, named, wait_until
from hactl.cli.options import VOLUME, json_option, warn
from hactl.errors import HaError, RequestRefused
from hactl.protocol.client import call
from hactl.protocol.nodes import GetOtherReleases, refuse_mixed_releases
from hactl.protocol.status import GetStatus, VolumeStatus

_END_S = 200.0
"""systemd kills a run that has not ended after 90 s, and waits as long again."""
_DOING = {"copy": "copying the volume", "check": "checking the destination", "prune": "removing old copies"}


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
    """Show the destinations of a volume, the progress of a run, and what has gone wrong."""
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
    return ": ".join(filter(None, (_DOING.get(step or "", "starting"), progress)))


def _request(volume: str, kind: str) -> ManageBackup:
    if (server := volume_status(volume).server) is None or kind not in stored_settings(volume):
        why = f"has no {kind} destination; see `hactl volume backup set-{kind} --help`" if server else "is not served"
        fail(f"volume {volume} {why}. Nothing was changed", Exit.REFUSED)
    return ManageBackup(node=server, volume=volume, kind=kind)


def _wait(
    request: ManageBackup, done: Callable[[BackupRun], bool], text: str = "", timeout_s: float = float("inf")
) -> BackupRun:
    def show(run: BackupRun) -> str:
        return text or f"{request.node} is {_DOING.get(run.step, 'working')}"

    return wait_until(done, lambda: call(request), show, what="the backup", timeout_s=timeout_s, slowly=lambda _: True)


@backup.command("run")
@click.argument("volume", type=VOLUME)
@click.argument("kind", type=click.Choice(KINDS))
@click.option("--check", is_flag=True, help="Read all data at the destination after the copy.")
@plan_option
@changing
def backup_run(volume: str, kind: str, check: bool, planning: bool) -> None:
    """Run a backup now, and wait for its end.

    It also repeats a check or a pruning that has failed, and reads all data while damage is known. It continues on the
    primary if you interrupt this command.
    """
    show = _request(volume, kind)
    if check:
        refuse_mixed_releases(call(GetOtherReleases()), "--check")
    if planning:
        destination = stored_settings(volume)[kind].destination(kind)
        end_with_plan(
            f"{show.node} copies a new snapshot of volume {volume} to {destination}",
            *["it then reads all data there"] * (check or call(show).damaged),
            "old copies there expire, as they do after a scheduled run",
            "clients keep working",
        )
    action = backups.START_WITH_CHECK if check else backups.START
    before = _wait(show, lambda run: not run.running, "an earlier run is still active").ident
    try:
        start = replace(show, action=action, after=before)
        _wait(start, lambda run: run.ident != before, f"{show.node} is starting the run", backups.BEGIN_S)
        ended = _wait(show, lambda run: not run.running)
    except RequestRefused as error:
        fail(f"{error}. If the volume has moved, the next primary repeats the run", Exit.UNKNOWN)
    if ended.error:
        fail(f"{ended.error}. See `journalctl -u {backups.UNITS[kind]}@{volume}` on {show.node}", Exit.REFUSED)
    warn(*filter(None, [ended.warning]))
    click.echo(f"the {kind} copy of volume {volume} is complete")


@backup.command("cancel")
@click.argument("volume", type=VOLUME)
@click.argument("kind", type=click.Choice(KINDS))
@changing
def backup_cancel(volume: str, kind: str) -> None:
    """End the run that is active.

    The earlier copies stay as they are. Nothing starts before the next scheduled time, or `hactl volume backup run`.
    """
    show = _request(volume, kind)
    refuse_mixed_releases(call(GetOtherReleases()), "cancelling a run")
    if not (active := call(show)).running:
        unchanged(f"volume {volume} has no active {kind} run")
    cancel = replace(show, action=backups.CANCEL, after=active.ident)
    _wait(cancel, lambda run: not run.running or run.ident != active.ident, f"{show.node} is ending the run", _END_S)
    click.echo(f"the {kind} run of volume {volume} is cancelled")


@backup.command("restic", context_settings={"allow_interspersed_args": False})
@click.argument("volume", type=VOLUME)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def backup_restic(volume: str, arguments: tuple[str, ...]) -> None:
    """Run restic here with the repository and secrets of a volume.

    The exit code is that of restic. `latest` is the last complete backup of this volume, unless you give --host. `init`
    succeeds if the repository exists already.

    Example: hactl volume backup restic v1 snapshots
    """
    if (settings := stored_settings(volume).get(RESTIC)) is None:
        fail(f"volume {volume} has no restic destination; see `hactl volume backup set-restic --help`", Exit.REFUSED)
    programs = BackupPrograms.of(settings)
    arguments = for_volume(arguments, volume)
    try:
        if arguments == ("init",):  # Scripts may run this after `set-restic`, which has created the repository.
            opening = [*programs.restic(), "cat", "config", "--no-lock"]
            if subprocess.run(opening, env=programs.environment, input=b"", capture_output=True).returncode == 0:
                unchanged("the repository exists already")
        os.execvpe("restic", [*programs.restic(), *arguments], programs.environment)
    except FileNotFoundError:
        fail("restic is not installed on this node", Exit.REFUSED)
