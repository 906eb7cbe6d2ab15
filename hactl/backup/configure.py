"""`hactl volume backup set-restic`, `set-offsite` and `remove`: the destinations of a volume."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from hactl.backup import requests as backups
from hactl.backup import trial
from hactl.backup.commands import stored_settings, volume_status
from hactl.backup.options import offsite_settings, restic_options, restic_settings, site_options, ssh_options
from hactl.backup.requests import KINDS, OFFSITE, RESTIC, ManageBackup, SetBackup
from hactl.backup.settings import DAY_S, KEEP_MAX, BackupSettings, InvalidBackup
from hactl.backup.trial import ProbeDestination, ProbeResult
from hactl.cli.changes import changing, end_with_plan, plan_option, unchanged
from hactl.cli.client import named, progress
from hactl.cli.options import VOLUME, warn, whole_seconds
from hactl.errors import HaError, RequestRefused
from hactl.protocol.client import call
from hactl.protocol.nodes import GetOtherReleases, refuse_mixed_releases
from hactl.protocol.status import ClusterStatus, GetStatus, VolumeStatus


def _time_of_day(context: click.Context, option: click.Parameter, value: str) -> int:
    if (found := re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])", value.strip())) is None:
        raise click.BadParameter(f"{value!r} is not a time in UTC from 00:00 to 23:59")
    return int(found[1]) * 3600 + int(found[2]) * 60


def _shared_options(at: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    options = (
        ssh_options,
        click.option(
            "--at", "at_s", metavar="HH:MM", default=at, show_default=True, callback=_time_of_day, help="Time in UTC."
        ),
        click.option(
            "--every", "every_s", type=whole_seconds(), default="1d", show_default=True, help="Interval between runs."
        ),
        click.option("--no-probe", is_flag=True, help="Store the settings without trying or creating the destination."),
        plan_option,
    )

    def add(command: Callable[..., None]) -> Callable[..., None]:
        for option in reversed(options):
            command = option(command)
        return command

    return add


@click.command("set-restic")
@click.argument("volume", type=VOLUME)
@click.argument("repository", required=False)
@restic_options
@click.option("--forget", metavar="OPTIONS", help="Policy for `restic forget`. Without it, all backups are kept.")
@_shared_options("01:30")
@changing
def set_restic(volume: str, forget: str | None, planning: bool, no_probe: bool, **rest: Any) -> None:
    """Back up a volume to a restic repository on a schedule.

    Each server of the volume tries the repository first, and a missing one is created. The cluster stores the settings
    with the contents of these files, and replaces any earlier ones.

    Example: hactl volume backup set-restic v1 /mnt/backup/v1 --password-file password
    """
    settings = restic_settings(**rest)
    if settings.local_path and Path(os.path.realpath(settings.local_path)).is_relative_to(f"/srv/{volume}"):
        raise InvalidBackup(f"the repository is inside volume {volume}, so it would be lost with the volume")
    if forget:
        settings = replace(settings, variables=settings.variables | {"FORGET": forget})
    _set(volume, RESTIC, settings, planning=planning, probing=not no_probe)


@click.command("set-offsite")
@click.argument("volume", type=VOLUME)
@click.argument("hosts", nargs=-1, required=True, metavar="[USER@]HOST[:PORT]...")
@site_options
@click.option("--keep", type=click.IntRange(1, KEEP_MAX), default=14, show_default=True, help="Number of copies.")
@_shared_options("03:30")
@changing
def set_offsite(volume: str, keep: int, planning: bool, no_probe: bool, **rest: Any) -> None:
    """Copy a volume to a second site on a schedule.

    The hosts are the servers of another cluster, or one host with --directory. Each server of the volume tries them
    first, and a missing directory is created. The cluster stores the settings with the contents of the files, and
    replaces any earlier ones.

    Example: hactl volume backup set-offsite v1 198.51.100.14 --directory /srv/copies/v1
    """
    settings = offsite_settings(**rest)
    settings = replace(settings, variables=settings.variables | {"TARGET_KEEP": str(keep)})
    _set(volume, OFFSITE, settings, planning=planning, probing=not no_probe)


def _set(name: str, kind: str, settings: BackupSettings, *, planning: bool, probing: bool) -> None:
    settings.check(kind)
    state, destination = call(GetStatus()), settings.destination(kind)
    volume = named("volume", name, state.volumes)
    if volume.snapshot_schedule is None:
        warn(f"volume {name} lacks the snapshot layer, so its backups need space for classic LVM snapshots")
    elif "KEEP" in settings.variables:
        raise InvalidBackup("KEEP counts only classic LVM snapshots; remove it, and use --forget '--keep-last 14'")
    old = stored_settings(name).get(kind)
    if old is not None and old == replace(settings, since_unix_s=old.since_unix_s):
        settings = old  # Its variables may be in another order.
    elif settings.every_s > DAY_S:
        refuse_mixed_releases(call(GetOtherReleases()), "an interval of several days")
    if planning and settings is not old:
        steps = [f"each server of volume {name} tries {destination}, which is created if it is missing"] * probing
        end_with_plan(*steps, f"the cluster stores the {kind} settings of volume {name}")
    if not state.leader:
        raise RequestRefused("there is no leader now. Nothing was changed")
    created = probing and not planning and _probe(state, volume, kind, settings, old)
    if planning or not (call(SetBackup(volume=name, kind=kind, private=settings.encode())).changed or created):
        unchanged(f"volume {name} already has these settings")
    click.echo(f"volume {name} is copied to {destination}; see `hactl volume backup show {name}`")


def _probe(
    state: ClusterStatus, volume: VolumeStatus, kind: str, settings: BackupSettings, old: BackupSettings | None
) -> bool:
    """Returns whether the destination was created. Raises RequestRefused.

    The stored destination may be full or down, which must not keep its schedule or its policy from being changed."""
    destination = settings.destination(kind)
    request = ProbeDestination(volume=volume.name, kind=kind, private=settings.encode())
    is_stored = old is not None and old.destination(kind) == destination
    may_have_backups = is_stored and (not volume.is_served or bool(volume.backups.get(kind)))
    try:
        servers, is_shared = _servers(state, volume)
        progress(f"trying {destination} on {', '.join(servers)}")
        if created := trial.must_create(findings := _ask(request, servers), is_shared=is_shared):
            if may_have_backups:
                raise RequestRefused("it has disappeared with its backups, or its file system is not mounted")
            findings = _create(request, servers, destination)
    except RequestRefused as error:
        if old is None or not settings.has_access_of(old):
            raise RequestRefused(f"cannot use {destination}: {error}. The settings were not stored") from None
        warn(f"cannot use {destination} now: {error}")
        return False
    warn(*trial.warnings(findings))
    return created


def _create(request: ProbeDestination, servers: list[str], destination: str) -> dict[str, ProbeResult]:
    """Returns what the servers find afterwards. Raises RequestRefused."""
    trial.must_create(_ask(replace(request, create=True), servers[:1]), is_shared=False)
    click.echo(f"{servers[0]} has created {destination}")
    if trial.must_create(findings := _ask(request, servers), is_shared=False):
        raise RequestRefused("it has disappeared again")
    return findings


def _servers(state: ClusterStatus, volume: VolumeStatus) -> tuple[list[str], bool]:
    """Returns the servers that can try a destination now, and whether the volume has several. Raises RequestRefused."""
    servers = [node for node in state.nodes if volume.is_meant_for(node.name) and not node.votes_only]
    others, able = call(GetOtherReleases()), []
    for node in servers:
        if not node.reachable or node.daemon != "ok":
            warn(f"{node.name} is down and cannot try the destination; repeat this command when it is back")
        elif node.name in others:
            warn(f"{node.name} cannot try the destination with its release; repeat this command after the upgrade")
        else:
            able.append(node.name)
    if not able:
        raise RequestRefused("no server of the volume can try it now; --no-probe skips that")
    return able, len(servers) > 1


def _ask(request: ProbeDestination, servers: list[str]) -> dict[str, ProbeResult]:
    """The servers take turns, because restic 0.14 waits for a minute if another one's lock disappears as it reads."""

    def ask(node: str) -> ProbeResult:
        try:
            return call(replace(request, node=node))
        except HaError as error:
            return ProbeResult(error=str(error))

    return {node: ask(node) for node in servers}


@click.command("remove")
@click.argument("volume", type=VOLUME)
@click.argument("kind", type=click.Choice(KINDS))
@plan_option
@changing
def backup_remove(volume: str, kind: str, planning: bool) -> None:
    """Stop backing up a volume, and forget the settings.

    The data at the destination stays. The cluster no longer has its password afterwards.
    """
    found = volume_status(volume)
    if planning and (kind in stored_settings(volume) or (found.server and kind in found.backups)):
        end_with_plan(
            f"the cluster forgets the {kind} settings of volume {volume}", "the data at the destination stays"
        )
    changed = not planning and call(SetBackup(volume=volume, kind=kind)).changed
    if found.server and (changed or kind in found.backups):
        call(ManageBackup(node=found.server, volume=volume, kind=kind, action=backups.FORGET))
    elif changed:
        warn("repeat this command while the volume is served, or the alert HactlBackupOld will fire")
    else:
        unchanged(f"volume {volume} has no {kind} destination")
    click.echo(f"the {kind} destination of volume {volume} is removed")
