"""The subcommands of `hactl volume snapshot` that create, remove and mount snapshots."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click
from click.core import ParameterSource

from fs.mount import snapshots
from fs.mount.thin.catalog import REMOVE
from fs.mount.thin.protection import may_be_surplus
from fs.mount.thin.schedule import KEPT_MAX
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.options import VOLUME, config_option, yes_option
from hactl.cli.volume.change import is_stopped
from hactl.cli.volume.offline import find_stopped
from hactl.cli.volume.plan import Plan, plan_option
from hactl.cli.volume.show import look
from hactl.errors import HaError
from hactl.snapshots.commands import layer
from hactl.snapshots.commands.calls import agree_to, ask, asks, removal
from hactl.snapshots.requests import SnapshotRow

CLASSIC_MAX = 16
KEEP = 3


@click.command("create")
@click.argument("volume", type=VOLUME)
@click.option(
    "--keep",
    type=click.IntRange(1, KEPT_MAX),
    default=KEEP,
    show_default=True,
    help="Number of snapshots to keep, not counting scheduled ones. The default applies to classic LVM snapshots, "
    f"which share their space equally. The snapshot layer otherwise keeps {KEPT_MAX}, and all protected ones.",
)
@click.option("--keep-all", is_flag=True, help="Remove no other snapshot. The command fails if there is no room.")
@yes_option
@plan_option
@changing
def snapshot_create(volume: str, keep: int, keep_all: bool, yes: bool, planning: bool) -> None:
    """Create a snapshot while clients use the volume.

    Example: hactl volume snapshot create v1 --keep 2
    """
    is_classic = look(volume)[1].snapshot_schedule is None
    spare = click.get_current_context().get_parameter_source("keep") is ParameterSource.DEFAULT
    keep = KEPT_MAX if spare and not is_classic else keep
    if keep > CLASSIC_MAX and is_classic:
        fail(f"--keep cannot exceed {CLASSIC_MAX} for classic LVM snapshots", Exit.USAGE)
    if keep_all and (surplus := _surplus(ask(volume, "list").snapshots, keep, spare=spare)):
        fail(f"a new snapshot would replace {', '.join(surplus)}. Nothing was changed", Exit.REFUSED)
    if planning or asks(yes=yes):
        before, steps = look(volume)[1], removal("it", _surplus(ask(volume, "list").snapshots, keep, spare=spare))
        stall = "clients wait while the file system is frozen, usually for less than a second"
        Plan(steps=("a snapshot is created", *steps), stall=stall, backups=before.ready).agree(planning=planning)
        agree_to(steps, yes=yes)
    done = ask(volume, "create", keep=keep, spare=spare)
    for name in done.removed:
        click.echo(f"snapshot {name} of volume {volume} is removed")
    click.echo(f"snapshot {done.name} of volume {volume} is created")


def _surplus(rows: Sequence[SnapshotRow], keep: int, *, spare: bool) -> list[str]:
    """Returns what the primary will remove. A classic snapshot that ran full always goes."""
    usable = [row for row in rows if not row.scheduled and row.used_percent is not None]
    older = usable[: max(0, len(usable) + 1 - keep)] + [row for row in rows if row.used_percent is None]
    return sorted(row.name for row in older if may_be_surplus(row.protected, spare=spare))


@click.command("remove")
@click.argument("volume", type=VOLUME)
@click.argument("name")
@click.option("--and-older", is_flag=True, help="Also remove all older snapshots, which may share its old data.")
@click.option("--force", is_flag=True, help="Also remove a snapshot that is held.")
@config_option
@changing
def snapshot_remove(volume: str, name: str, and_older: bool, force: bool, config: Path) -> None:
    """Remove a snapshot.

    If the snapshot prevents the volume from starting, stop the volume first.
    """
    stopped = find_stopped(volume, config) if is_stopped(look(volume)[1]) else None
    holds = {each.name: each.holds for each in (stopped.list_snapshots() if stopped else ask(volume, "list").snapshots)}
    names = list(holds)
    if name not in names:
        absent = f"there is no snapshot {name} of volume {volume} (it has: {', '.join(names) or 'none'})"
        if not snapshots.is_name(name):  # No earlier run of this command can have removed it.
            fail(absent, Exit.REFUSED)
        unchanged(absent)
    doomed = names[: names.index(name) + 1] if and_older else [name]
    for held in filter(holds.__getitem__, () if force else doomed):
        fail(f"snapshot {held} is held ({' '.join(holds[held])}); release it, or use --force", Exit.REFUSED)
    for each in doomed:
        if stopped and stopped.luns.label.thin:
            layer.order(volume, config, REMOVE, each)
        elif stopped:
            find_stopped(volume, config).remove_snapshot(each)  # The listing has raised the epoch of the label.
        else:
            for tag in holds[each]:
                ask(volume, "release", each, tag=tag)
            _remove_served(volume, each)
        click.echo(f"snapshot {each} of volume {volume} is removed")


def _remove_served(volume: str, name: str) -> None:
    try:
        ask(volume, "remove", name)
    except HaError:
        if name in (row.name for row in ask(volume, "list").snapshots):  # Otherwise it had to make room meanwhile.
            raise


@click.command("mount")
@click.argument("volume", type=VOLUME)
@click.argument("name", default="")
@changing
def snapshot_mount(volume: str, name: str) -> None:
    """Mount a snapshot at /srv/VOLUME.snapshot.

    Run this command on the primary. Without NAME, it mounts the newest snapshot. Processes that read the snapshot are
    terminated when the volume leaves this node.
    """
    rows = ask(volume, "list", here=True).snapshots
    if rows and any(row.mounted and row.name == (name or rows[-1].name) for row in rows):
        unchanged(f"snapshot {name or rows[-1].name} of volume {volume} is already mounted")
    done = ask(volume, "mount", name, here=True)
    click.echo(f"snapshot {done.name} of volume {volume} is mounted on {done.path}")


@click.command("unmount")
@click.argument("volume", type=VOLUME)
@changing
def snapshot_unmount(volume: str) -> None:
    """Unmount the snapshot of a volume on this node."""
    mounted = any(row.mounted for row in ask(volume, "list", here=True).snapshots)
    ask(volume, "unmount", here=True)
    if not mounted:
        unchanged(f"no snapshot of volume {volume} is mounted")
    click.echo(f"no snapshot of volume {volume} is mounted")
