"""`hactl volume backup set-restic`, `set-offsite` and `remove`: the destinations of a volume."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from hactl.backup import requests as backups
from hactl.backup.commands import volume_status
from hactl.backup.requests import KINDS, OFFSITE, RESTIC, ManageBackup, SetBackup
from hactl.backup.settings import KEEP_MAX, BackupSettings, has_password, parse_variables
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.options import VOLUME, secret_text, warn, whole_seconds
from hactl.protocol.client import call

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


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


@click.command("set-restic")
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


@click.command("set-offsite")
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
    if volume_status(volume).snapshot_schedule is None:
        warn(f"volume {volume} lacks the snapshot layer, so its backups need space for classic LVM snapshots")
    if not call(SetBackup(volume=volume, kind=kind, private=settings.encode())).changed:
        unchanged(f"volume {volume} already has these settings")
    click.echo(f"volume {volume} is copied to {settings.destination(kind)}; see `hactl volume backup show {volume}`")


@click.command("remove")
@click.argument("volume", type=VOLUME)
@click.argument("kind", type=click.Choice(KINDS))
@changing
def backup_remove(volume: str, kind: str) -> None:
    """Stop backing up a volume, and forget the settings.

    The data at the destination stays. The cluster no longer has its password afterwards.
    """
    found = volume_status(volume)
    changed = call(SetBackup(volume=volume, kind=kind)).changed
    if found.server and (changed or kind in found.backups):
        call(ManageBackup(node=found.server, volume=volume, kind=kind, action=backups.FORGET))
    elif changed:
        warn("repeat this command while the volume is served, or the alert HactlBackupOld will fire")
    else:
        unchanged(f"volume {volume} has no {kind} destination")
    click.echo(f"the {kind} destination of volume {volume} is removed")
