"""The subcommands of `hactl volume snapshot` that only the snapshot layer has.

A command for a stopped volume only writes the label. The next primary does the work, so a mirror keeps both legs."""

from __future__ import annotations

import time
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path

import click

from fencing.errors import some
from fencing.label import ADAPTIVE, UNPROTECTED, Label
from fs.mount.snapshots import name_at
from fs.mount.thin import protection, schedule
from fs.mount.thin.catalog import RESTORE
from fs.mount.thin.protection import may_expire
from fs.mount.thin.schedule import SnapshotSchedule
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.options import VOLUME, config_option, confirm, warn, yes_option
from hactl.cli.volume.change import NO_STALL, change_without_move, is_stopped
from hactl.cli.volume.handles import announced_generation
from hactl.cli.volume.offline import NOT_SERVED, find_stopped
from hactl.cli.volume.plan import Plan, plan_option
from hactl.cli.volume.show import look
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.client import call
from hactl.protocol.nodes import GetOtherReleases
from hactl.protocol.volumes import RescanDisks
from hactl.snapshots.commands.calls import agree_to, listing, removal
from hactl.volume.handles import with_orders
from hactl.volume.settings import checked_schedule

SNAPSHOT_COST = (
    "They take 2 % of the space, and make synchronous writes slower, especially the first overwrite of a block."
)


@click.command("enable", epilog=f"Snapshots have a cost. {SNAPSHOT_COST}")
@click.argument("volume", type=VOLUME)
@plan_option
@config_option
@changing
def snapshot_enable(volume: str, planning: bool, config: Path) -> None:
    """Give a stopped volume hourly and daily snapshots.

    The volume is converted when it next starts. No data is copied, and clients keep their mounts. The conversion cannot
    be undone.
    """
    if look(volume)[1].snapshot_schedule is not None:
        unchanged(f"snapshots are already enabled for volume {volume}")
    stopped = find_stopped(volume, config)
    if stopped.luns.label.data_wwids:
        fail(
            f"volume {volume} was adopted, and must stay readable by its old server. Nothing was changed", Exit.REFUSED
        )
    if stopped.luns.label.stack.startswith("lvm") and stopped.list_snapshots():
        fail(f"remove the classic snapshots of volume {volume} first. Nothing was changed", Exit.REFUSED)
    stopped.require_snapshot_tools()
    steps = (f"the next primary converts the volume, and keeps the snapshots {schedule.DEFAULT}. {SNAPSHOT_COST}",)
    Plan(steps=steps, stall=NOT_SERVED).agree(planning=planning)
    days = first_protect_days()
    find_stopped(volume, config).relabel(
        lambda label: replace(label, thin=True, snapshots=False, snapshot_schedule=schedule.DEFAULT, protect_days=days)
    )
    call(RescanDisks(volume=volume, after="volume snapshot enable"))
    click.echo(f"volume {volume} is converted at `hactl volume start {volume}`")


@click.command("schedule")
@click.argument("volume", type=VOLUME)
@click.argument("periods", nargs=-1, required=True, metavar="PERIOD=NUMBER...")
@yes_option
@plan_option
@config_option
@changing
def snapshot_schedule(volume: str, periods: tuple[str, ...], yes: bool, planning: bool, config: Path) -> None:
    """Set how many scheduled snapshots a volume keeps.

    The periods are minutely, hourly, daily, weekly and monthly. Surplus snapshots are removed after the next scheduled
    one. `none` ends the schedule, and keeps the existing snapshots.

    Example: hactl volume snapshot schedule v1 hourly=24 daily=14
    """
    if not "".join(periods).strip(", "):
        fail("give a schedule such as hourly=24, or none", Exit.USAGE)
    wanted = checked_schedule(" ".join(periods))
    before = look(volume)[1]
    if (before.snapshot_schedule or "") == wanted:
        unchanged(f"volume {volume} already has this schedule")
    rows = []
    if wanted and before.snapshot_schedule is not None and (before.is_served or is_stopped(before)):
        with nullcontext() if before.snapshots else suppress(HaError):  # The conversion may have failed.
            rows = [row for row in listing(volume, config) if row.scheduled]
    expired = SnapshotSchedule.parse(wanted).expired([*(row.name for row in rows), name_at(time.time())])
    doomed = [row.name for row in rows if row.name in expired and may_expire(row.protected)]
    steps = (f"the snapshot schedule becomes {wanted or 'none'}", *removal("the next scheduled snapshot", doomed))
    able = before.ready if before.is_served else None
    Plan(volume=before, steps=steps, stall=NO_STALL, backups=able).agree(planning=planning)
    agree_to(steps[1:], yes=yes)
    change = ChangeSettings(volume=volume, snapshot_schedule=wanted)
    change_without_move(before, change, config, lambda now: now.snapshot_schedule == wanted)
    click.echo(f"the snapshot schedule of volume {volume} is {wanted or 'none'}")


@click.command("restore")
@click.argument("volume", type=VOLUME)
@click.argument("name")
@yes_option
@plan_option
@config_option
@changing
def snapshot_restore(volume: str, name: str, yes: bool, planning: bool, config: Path) -> None:
    """Put a whole stopped volume back to a snapshot.

    NAME may be `newest`, which skips the contents that an earlier restore has replaced. The restore takes effect when
    the volume next starts. Clients that have it mounted then get "Stale file handle", and must mount it again.
    """
    look(volume)
    stopped = find_stopped(volume, config)
    if not stopped.luns.label.thin:
        fail(f"volume {volume} does not have the snapshot layer. Nothing was changed", Exit.REFUSED)
    snapshots = stopped.list_snapshots()
    names = [snapshot.name for snapshot in snapshots]
    if name == "newest":
        name = next((snapshot.name for snapshot in reversed(snapshots) if not snapshot.discarded), name)
    if name not in names:
        fail(f"there is no snapshot {name!r} (it has: {', '.join(names) or 'none'}). Nothing was changed", Exit.REFUSED)
    may_renew = bool(announced_generation(stopped.luns.label))
    steps = (
        f"at its next start, all files of volume {volume} return to snapshot {name}",
        "its present contents become a new snapshot, and the other snapshots stay",
    )
    if clients := stopped.last_clients():
        warn(f"{some(clients)} had the volume mounted when it stopped")
    Plan(steps=steps, stall=NOT_SERVED).agree(planning=planning)
    confirm(f"Undo all changes of volume {volume} since snapshot {name}?", yes=yes)
    order(volume, config, RESTORE, name, may_renew=may_renew)
    click.echo(f"volume {volume} returns to snapshot {name} at `hactl volume start {volume}`")


def order(volume: str, config: Path, verb: str, name: str, *, may_renew: bool = False) -> None:
    stopped = find_stopped(volume, config)
    catalog, before = stopped.catalog(), stopped.luns.label.snapshot_orders
    if catalog is None or name not in catalog.names_after(before):
        fail(f"snapshot {name} has been removed meanwhile. Nothing was changed", Exit.REFUSED)
    if (orders := catalog.with_order(before, verb, name)) == before:
        unchanged(f"volume {volume} already returns to snapshot {name} at its next start")
    find_stopped(volume, config).relabel(lambda label: with_orders(label, orders, catalog, may_renew=may_renew))
    call(RescanDisks(volume=volume, after=f"volume snapshot {verb} {name}"))


@click.command("cancel")
@click.argument("volume", type=VOLUME)
@config_option
@changing
def snapshot_cancel(volume: str, config: Path) -> None:
    """Cancel what a stopped volume would do at its next start.

    That is a restore, the removal of snapshots, or a conversion that has not succeeded yet.
    """
    look(volume)
    stopped = find_stopped(volume, config)
    before = stopped.luns.label
    catalog = stopped.catalog() if before.thin else None
    if not before.thin or (catalog and not catalog.pending(before.snapshot_orders)):
        unchanged(f"nothing is pending for the snapshots of volume {volume}")

    def cancelled(label: Label) -> Label:
        label = with_orders(label, (), catalog)
        return label if catalog else replace(label, thin=False, snapshot_schedule="", protect_days=UNPROTECTED)

    find_stopped(volume, config).relabel(cancelled)
    call(RescanDisks(volume=volume, after="volume snapshot cancel"))
    click.echo(f"volume {volume} starts as it is")


def first_protect_days() -> int:
    """A volume that gets snapshots during a rolling upgrade must stay usable by the nodes of the older release."""
    if behind := [*call(GetOtherReleases())]:
        fixed = f"{some(behind)}: not upgraded, so the snapshots are protected for {protection.DEFAULT_DAYS} days"
        warn(f"{fixed}; later run `hactl volume snapshot protect VOLUME --adaptive`")
        return protection.DEFAULT_DAYS
    return ADAPTIVE
