"""`hactl volume backup restic`."""

from __future__ import annotations

import os
import subprocess

import click

from hactl.backup.catalog import for_volume
from hactl.backup.commands import stored_settings
from hactl.backup.programs import BackupPrograms
from hactl.backup.requests import RESTIC
from hactl.cli.changes import unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.options import VOLUME


@click.command("restic", context_settings={"allow_interspersed_args": False})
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
