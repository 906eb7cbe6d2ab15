"""`hactl volume backup run` and `cancel`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import click

from hactl.backup import requests as backups
from hactl.backup.commands import DOING, stored_settings, volume_status
from hactl.backup.requests import KINDS, BackupRun, ManageBackup
from hactl.cli.changes import changing, end_with_plan, plan_option, unchanged
from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.options import VOLUME, warn
from hactl.errors import NoAnswer, RequestRefused
from hactl.protocol.client import call
from hactl.protocol.nodes import GetOtherReleases, refuse_mixed_releases

_UNANSWERED_MAX = 7
_END_S = 200.0
"""systemd kills a run that has not ended after 90 s, and waits as long again."""


def _request(volume: str, kind: str) -> ManageBackup:
    if (server := volume_status(volume).server) is None or kind not in stored_settings(volume):
        why = f"has no {kind} destination; see `hactl volume backup set-{kind} --help`" if server else "is not served"
        fail(f"volume {volume} {why}. Nothing was changed", Exit.REFUSED)
    return ManageBackup(node=server, volume=volume, kind=kind)


def _wait(
    request: ManageBackup, done: Callable[[BackupRun], bool], text: str = "", timeout_s: float = float("inf")
) -> BackupRun:
    def show(run: BackupRun) -> str:
        return text or f"{request.node} is {DOING.get(run.step, 'working')}"

    def read() -> BackupRun:
        """A backup keeps its node busy, and each of these requests may be repeated."""
        for _ in range(_UNANSWERED_MAX):
            with suppress(NoAnswer):
                return call(request)
        return call(request)

    return wait_until(done, read, show, what="the backup", timeout_s=timeout_s, slowly=lambda _: True)


@click.command("run")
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


@click.command("cancel")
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
