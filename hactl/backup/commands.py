"""`hactl volume backup`: the backups of a volume on other hosts."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click

from hactl.backup import requests as backups
from hactl.backup.programs import BackupPrograms
from hactl.backup.requests import KINDS, OFFSITE, RESTIC, BackupRun, GetBackupSettings, ManageBackup, SetBackup
from hactl.backup.settings import KEEP_MAX, BackupSettings, has_password, parse_variables
from hactl.cli import render
from hactl.cli.changes import changing, end_with_plan, plan_option, unchanged
from hactl.cli.client import CommandGroup, Exit, fail, named, wait_until
from hactl.cli.options import VOLUME, json_option, secret_text, warn, whole_seconds
from hactl.errors import HaError, RequestRefused
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus, VolumeStatus

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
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


@click.group(cls=CommandGroup)
def backup() -> None:
    """Back up a volume with restic, or copy it to a second site."""


def _time_of_day(context: click.Context, option: click.Parameter, value: str) -> int:
    if (found := re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])", value.strip())) is None:
        raise click.BadParameter(f"{value!r} is not a time in UTC from 00:00 to 23:59")
    return int(found[1]) * 3600 + int(found[2]) * 60


def _ssh_key(context: click.Context, option: click.Parameter, path: Path | None) -> str:
    if path and not re.fullmatch(r"(?s)-+BEGIN [A-Z ]*PRIVATE KEY-+\s.*PRIVATE KEY-+", text := secret_text(path)):
        raise click.BadParameter(f"{path} is not a private SSH key")
    return "".join(f"{line.strip()}\n" for line in text.splitlines()) if path else ""


def _known_hosts(context: click.Context, option: click.Parameter, path: Path | None) -> str:
    if path and not re.search(r"(?m)^[^#\s]\S*( \S+)? (ssh|ecdsa|sk)-\S+ AAAA", text := secret_text(path)):
        raise click.BadParameter(f"{path} has no line of known_hosts; `ssh-keyscan HOST` prints them")
    return "".join(f"{line.strip()}\n" for line in text.splitlines()) if path else ""


def _shared_options(at: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    options = (
        click.option("--ssh-key", type=_FILE, callback=_ssh_key, help="Private SSH key without a passphrase."),
        click.option("--known-hosts", type=_FILE, callback=_known_hosts, help="File with the destination's host keys."),
        click.option(
            "--at", "at_s", metavar="HH:MM", default=at, show_default=True, callback=_time_of_day, help="Time in UTC."
        ),
        click.option(
            "--every", "every_s", type=whole_seconds(), default="1d", show_default=True, help="Interval between runs."
        ),
    )

    def add(command: Callable[..., None]) -> Callable[..., None]:
        for option in reversed(options):
            command = option(command)
        return command

    return add


@backup.command("set-restic")
@click.argument("volume", type=VOLUME)
@click.argument("repository", required=False)
@click.option("--password-file", type=_FILE, help="File with the password of the repository.")
@click.option("--env-file", type=_FILE, help="File with NAME=value lines for restic, such as the keys of a cloud.")
@click.option("--forget", metavar="OPTIONS", help="Policy for `restic forget`. Without it, all backups are kept.")
@_shared_options("01:30")
@changing
def set_restic(
    volume: str,
    repository: str | None,
    password_file: Path | None,
    env_file: Path | None,
    forget: str | None,
    **rest: Any,
) -> None:
    """Back up a volume to a restic repository on a schedule.

    The cluster stores the settings with the contents of these files, and replaces any earlier ones.

    Example: hactl volume backup set-restic v1 /mnt/backup/v1 --password-file password
    """
    if repository and has_password(repository):
        fail(
            "other users can see arguments; put a URL with a password into --env-file as RESTIC_REPOSITORY", Exit.USAGE
        )
    given = parse_variables(secret_text(env_file)) if env_file else {}
    variables = {name: value for name, value in given.items() if not name.startswith("TARGET_")}
    if password_file:
        variables.pop("RESTIC_PASSWORD_COMMAND", None)
        variables["RESTIC_PASSWORD_FILE"] = str(password_file)
    for name in ("RESTIC_REPOSITORY", "RESTIC_PASSWORD"):
        if path := variables.pop(f"{name}_FILE", None):
            variables[name] = secret_text(Path(path))
    variables |= {name: text for name, text in (("RESTIC_REPOSITORY", repository), ("FORGET", forget)) if text}
    if not re.match(r"/|[a-z0-9]+:|$", variables.get("RESTIC_REPOSITORY", "")):
        fail("the repository must be an absolute path, or begin with its kind, such as sftp: or s3:", Exit.USAGE)
    _store(volume, RESTIC, BackupSettings(variables=variables, **rest))


@backup.command("set-offsite")
@click.argument("volume", type=VOLUME)
@click.argument("hosts", nargs=-1, required=True, metavar="[USER@]HOST[:PORT]...")
@click.option("--directory", default="", help="Ordinary directory for the copies, on a host without hactl.")
@click.option("--target-volume", default="", help="Volume of the second cluster. Default: the same name.")
@click.option("--keep", type=click.IntRange(1, KEEP_MAX), default=14, show_default=True, help="Number of copies.")
@_shared_options("03:30")
@changing
def set_offsite(
    volume: str, hosts: tuple[str, ...], directory: str, target_volume: str, keep: int, **rest: Any
) -> None:
    """Copy a volume to a second site on a schedule.

    The hosts are the servers of another cluster, or one host with --directory. The cluster stores the settings with the
    contents of the files, and replaces any earlier ones.

    Example: hactl volume backup set-offsite v1 198.51.100.14 --directory /srv/copies/v1
    """
    variables = {"HOSTS": " ".join(hosts), "DIRECTORY": directory, "VOLUME": target_volume, "KEEP": str(keep)}
    _store(
        volume, OFFSITE, BackupSettings(variables={f"TARGET_{key}": text for key, text in variables.items()}, **rest)
    )


def _store(volume: str, kind: str, settings: BackupSettings) -> None:
    settings.check(kind)
    if _status(volume).snapshot_schedule is None:
        warn(f"volume {volume} lacks the snapshot layer, so its backups need space for classic LVM snapshots")
    if not call(SetBackup(volume=volume, kind=kind, private=settings.encode())).changed:
        unchanged(f"volume {volume} already has these settings")
    click.echo(f"volume {volume} is copied to {settings.destination(kind)}; see `hactl volume backup show {volume}`")


def _status(volume: str) -> VolumeStatus:
    return named("volume", volume, call(GetStatus()).volumes)


def _settings(volume: str) -> dict[str, BackupSettings]:
    return {kind: BackupSettings.decode(text) for kind, text in call(GetBackupSettings(volume=volume)).items()}


@backup.command("show")
@click.argument("volume", type=VOLUME)
@json_option
def backup_show(volume: str, json_wanted: bool) -> None:
    """Show the destinations of a volume, and how their last runs ended."""
    found, stored, rows = _status(volume), _settings(volume), []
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
    if (server := _status(volume).server) is None or kind not in _settings(volume):
        why = f"has no {kind} destination; see `hactl volume backup set-{kind} --help`" if server else "is not served"
        fail(f"volume {volume} {why}. Nothing was changed", Exit.REFUSED)
    if planning:
        end_with_plan(
            f"{server} copies a new snapshot of volume {volume} to {_settings(volume)[kind].destination(kind)}",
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


@backup.command("remove")
@click.argument("volume", type=VOLUME)
@click.argument("kind", type=click.Choice(KINDS))
@changing
def backup_remove(volume: str, kind: str) -> None:
    """Stop backing up a volume, and forget the settings.

    The data at the destination stays. The cluster no longer has its password afterwards.
    """
    found = _status(volume)
    changed = call(SetBackup(volume=volume, kind=kind)).changed
    if found.server and (changed or kind in found.backups):
        call(ManageBackup(node=found.server, volume=volume, kind=kind, action=backups.FORGET))
    elif changed:
        warn("repeat this command while the volume is served, or the alert HactlBackupOld will fire")
    else:
        unchanged(f"volume {volume} has no {kind} destination")
    click.echo(f"the {kind} destination of volume {volume} is removed")


@backup.command("restic", context_settings={"allow_interspersed_args": False})
@click.argument("volume", type=VOLUME)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def backup_restic(volume: str, arguments: tuple[str, ...]) -> None:
    """Run restic here with the repository and secrets of a volume.

    The exit code is that of restic.

    Example: hactl volume backup restic v1 snapshots
    """
    if (settings := _settings(volume).get(RESTIC)) is None:
        fail(f"volume {volume} has no restic destination; see `hactl volume backup set-restic --help`", Exit.REFUSED)
    programs = BackupPrograms.of(settings)
    try:
        os.execvpe("restic", [*programs.restic(), *arguments], programs.environment)
    except FileNotFoundError:
        fail("restic is not installed on this node", Exit.REFUSED)
