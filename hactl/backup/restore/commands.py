"""`hactl volume backup list` and `restore`."""

from __future__ import annotations

import fcntl
import os
import shlex
import signal
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypedDict, Unpack

import click

from fencing.errors import FencingError
from fs.errors import FsError
from fs.model import RESTORING
from fs.rules.syntax import table_of
from hactl.backup import options
from hactl.backup.commands import stored_settings
from hactl.backup.programs import BackupPrograms
from hactl.backup.progress import RUN
from hactl.backup.requests import KINDS, OFFSITE, RESTIC
from hactl.backup.restore import checks
from hactl.backup.restore.choice import ChosenBackup, chosen, listed
from hactl.backup.restore.paths import PathRestore, volume_path
from hactl.backup.restore.sources import BackupStore, open_store
from hactl.backup.restore.staging import StagingArea, size_text
from hactl.backup.restore.volume import VolumeRestore, label_here, served_root
from hactl.backup.settings import BackupSettings
from hactl.cli import render
from hactl.cli.changes import changing, end_with_plan, plan_option, unchanged
from hactl.cli.client import Exit, fail, harmless, progress
from hactl.cli.options import VOLUME, config_option, confirm, json_option, say, warn, xfs_risk_option, yes_option
from hactl.cli.volume.show import look
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus
from hactl.volume.settings import check_name


class SourceOptions(TypedDict):
    kind: str | None
    origin: str | None
    repository: str | None
    password_file: Path | None
    env_file: Path | None
    hosts: tuple[str, ...]
    directory: str
    target_volume: str
    ssh_key: str
    known_hosts: str


def _source_options(command: Callable[..., None]) -> Callable[..., None]:
    parameters = (
        click.argument("volume", type=VOLUME),
        click.argument("kind", type=click.Choice(KINDS), required=False),
        click.option("--from", "origin", metavar="VOLUME", help="Volume that was backed up, if it has another name."),
        click.option("--repository", help="restic repository, if it is not the stored one."),
        options.restic_options,
        click.option(
            "--host",
            "hosts",
            multiple=True,
            metavar="[USER@]HOST[:PORT]",
            help="Host of the second site, if it is not the stored one; repeatable.",
        ),
        options.site_options,
        options.ssh_options,
    )
    for parameter in reversed(parameters):
        command = parameter(command)
    return command


def _given_destination(given: SourceOptions) -> dict[str, BackupSettings]:
    ssh: dict[str, Any] = {"ssh_key": given["ssh_key"], "known_hosts": given["known_hosts"]}
    restic = given["repository"], given["password_file"], given["env_file"]
    site = given["hosts"], given["directory"], given["target_volume"]
    if (any(restic) and (any(site) or given["kind"] == OFFSITE)) or (any(site) and given["kind"] == RESTIC):
        fail("give either the options of a restic repository or those of a second site", Exit.USAGE)
    if any(restic):
        return {RESTIC: options.restic_settings(*restic, **ssh)}
    if any(site):
        return {OFFSITE: options.offsite_settings(*site, **ssh)}
    if any(ssh.values()):
        fail("--ssh-key and --known-hosts need --repository or --host", Exit.USAGE)
    return {}


def _stores(volume: str, given: SourceOptions) -> list[BackupStore]:
    check_name(volume)
    check_name(origin := given["origin"] or volume)
    if not (found := _given_destination(given)):
        known = [each.name for each in call(GetStatus()).volumes]
        found = stored_settings(origin) if origin in known else {}
        found = found or (stored_settings(volume) if volume in known else {})
    if not (kinds := [kind for kind in found if given["kind"] in (None, kind)]):
        what = f"this cluster knows no {given['kind'] or 'backup'} destination of volume {origin}"
        fail(f"{what}; name it with --repository or --host, and give its secrets", Exit.USAGE)
    return [open_store(kind, BackupPrograms.of(found[kind]), origin) for kind in kinds]


@click.command("list")
@_source_options
@json_option
def backup_list(volume: str, json_wanted: bool, **given: Unpack[SourceOptions]) -> None:
    """List the backups of a volume, oldest first.

    It uses the stored destinations, unless options name one. The volume need not exist then.

    Example: hactl volume backup list v1
    """
    rows = [backup for backup, _ in listed(_stores(volume, given))]
    shown = [{"id": row.id, "kind": row.kind, "time": render.utc(row.unix_s), "complete": row.complete} for row in rows]
    render.show(rows, render.table("id kind time complete", shown) if rows else "there is no backup", json_wanted)


@click.command("restore")
@_source_options
@click.option("--backup", "wanted", metavar="ID", help="Backup to restore. Default: the last complete one.")
@click.option("--path", metavar="PATH", help="Restore only this file or directory, such as /home/alice.")
@click.option("--to", "place", metavar="PATH", help="Path that the restored file or directory gets. Default: its own.")
@click.option("--without-description", is_flag=True, help="Ignore the saved settings, quota limits and chattr flags.")
@click.option("--cancel", is_flag=True, help="Give up an unfinished restore, and serve the earlier files again.")
@xfs_risk_option
@yes_option
@plan_option
@config_option
@changing
def backup_restore(
    volume: str,
    wanted: str | None,
    path: str | None,
    place: str | None,
    without_description: bool,
    cancel: bool,
    accept_risk: bool,
    yes: bool,
    planning: bool,
    config: Path,
    **given: Unpack[SourceOptions],
) -> None:
    """Restore a path or a whole volume from a backup.

    Without --path, it replaces all files, exports, quotas and settings, and keeps clients out until it has finished.
    Repeat it if it is interrupted. It uses the stored destinations, unless options name one. Run it on the primary.

    \b
    Examples:
      hactl volume backup restore v1 --path /home/alice/report.odt
      hactl volume backup restore v1 --repository /mnt/backup/v1 --password-file password
    """
    if (place is not None and path is None) or (cancel and path is not None):
        fail("--to needs --path, and --cancel excludes it", Exit.USAGE)
    if cancel:
        _cancel(volume, config, planning=planning)
        return
    with chosen(_stores(volume, given), wanted, described=not without_description) as backup:
        if volume not in [each.name for each in call(GetStatus()).volumes]:
            fail(f"there is no volume {volume}. {_how_to_create(volume, backup)}", Exit.REFUSED)
        with _only_restore(volume):
            label = label_here(volume, config)
            if path is None:
                restore = VolumeRestore(name=volume, config=config, label=label, accept_risk=accept_risk)
                _restore_volume(restore, backup, yes=yes, planning=planning)
            else:
                with _root_on_primary(volume) as root:
                    area = StagingArea(root=root, fstype=label.fstype, programs=backup.programs)
                    _restore_path(volume, area, backup, (path, path if place is None else place), yes, planning)


def _how_to_create(volume: str, backup: ChosenBackup) -> str:
    words, size = ["hactl", "volume", "add", volume, "DISKS", "--address", "ADDRESS", "--export", "none"], ""
    if description := backup.description:
        saved, size = description.settings, f" on disks for {size_text(description.files.used_bytes)} of files"
        words[6] = saved.address
        words += ["--fs", saved.fstype] * (saved.fstype != "ext4") + ["--snapshots"] * (
            saved.snapshot_schedule is not None
        )
        words += ["--mount-options", ",".join(saved.mount_options)] * bool(saved.mount_options)
    return f"Create it{size}, and repeat this command:\n  {shlex.join(words)} --format"


@contextmanager
def _only_restore(volume: str) -> Iterator[None]:
    """A restore on another node takes the volume away from this one, and that ends this one."""
    with open(RUN / f"restore-{volume}.lock", "a") as turn:
        try:
            fcntl.flock(turn, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            fail(f"another restore of volume {volume} is running. Nothing was changed", Exit.REFUSED)
        yield


@contextmanager
def _unfinished_on_failure(consequence: str) -> Iterator[None]:
    """A signal must also end restic or rsync, which have sessions of their own."""
    numbers = [number for number in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(number) == signal.SIG_DFL]
    for number in numbers:
        signal.signal(number, signal.default_int_handler)
    try:
        yield
    except KeyboardInterrupt:
        fail(f"the restore was interrupted, or the volume has left this node. {consequence}", Exit.UNKNOWN)
    finally:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)


def _restore_volume(restore: VolumeRestore, backup: ChosenBackup, *, yes: bool, planning: bool) -> None:
    name, steps = restore.name, restore.plan(backup)
    if planning:
        end_with_plan(*steps)
    for step in steps:
        say(step)
    confirm(f"Replace all files and exports of volume {name}?", yes=yes)
    unfinished = f"Volume {name} may be closed to clients; repeat this command, or give up with --cancel"
    with _unfinished_on_failure(unfinished):
        try:
            restore.run(backup)
        except (HaError, FsError, FencingError, OSError) as error:
            fail(f"{str(error).removesuffix('. Nothing was changed')}. {unfinished}", Exit.UNKNOWN)
    click.echo(f"volume {name} is restored from {backup}")
    warn(*backup.lacks())
    if not stored_settings(name):
        click.echo(f"it is not backed up yet; see `hactl volume backup set-{backup.backup.kind} --help`")


def _cancel(volume: str, config: Path, *, planning: bool) -> None:
    restore = VolumeRestore(name=volume, config=config, label=label_here(volume, config), accept_risk=True)
    with _only_restore(volume):
        if (state := restore.state_to_cancel()) is None:
            unchanged(f"volume {volume} has no unfinished restore")
        if planning:
            end_with_plan(f"volume {volume} restarts, and gets back its earlier exports and settings")
        restore.cancel(state)
    click.echo(f"volume {volume} serves its earlier files again; clients must mount it again")


@contextmanager
def _root_on_primary(volume: str) -> Iterator[int]:
    state, found = look(volume)
    if found.server != state.me or not found.is_served:
        where = f"served by {found.server}: run this there" if found.is_served else "not served now"
        fail(f"volume {volume} is {where}. Nothing was changed", Exit.REFUSED)
    with served_root(volume) as root:
        if os.access(RESTORING, os.F_OK, dir_fd=root):
            fail(f"the restore of all of volume {volume} is unfinished. Nothing was changed", Exit.REFUSED)
        yield root


def _restore_path(
    volume: str, area: StagingArea, backup: ChosenBackup, paths: tuple[str, str], yes: bool, planning: bool
) -> None:
    """`paths` has the one in the backup and the one that it gets. The backup's exports explain only the first."""
    (path, place), found = paths, look(volume)[1]
    present = table_of(found.clients, found.exports)
    saved = checks.exports_of(backup.description.settings) if backup.description else present
    source = volume_path(path, volume, saved)
    target = volume_path(place, volume, present if present.exports else saved)
    restore = PathRestore(area=area, chosen=backup, source=source, target=target)
    steps, existing = [f"{place} is restored from {backup}", *backup.lacks(source)], restore.prepare()
    if existing and stat.S_ISDIR(existing.st_mode):
        steps.append("that directory exists: the saved files REPLACE those of the same names in it, and others stay")
    elif existing:
        steps.append(f"it REPLACES the present file, which was modified on {render.utc(int(existing.st_mtime))}")
    if planning:
        end_with_plan(*steps)
    for step in steps[1:]:
        say(step)
    if existing:
        confirm(harmless(f"Overwrite {place} with {backup}?"), yes=yes)
    with _unfinished_on_failure("Each file is either as before or restored; repeat this command"), area.reporting():
        progress(f"restoring {path}")
        restore.run(may_replace=existing is not None)
    click.echo(harmless(steps[0]))
