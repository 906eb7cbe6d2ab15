"""The subcommands of `hactl volume snapshot` that keep snapshots from being removed for lack of space."""

from __future__ import annotations

from pathlib import Path

import click

from fs.model import PROTECT_DAYS_MAX
from fs.mount.thin.protection import DEFAULT_TAG, TAG
from hactl.cli.changes import changing, end_with_plan, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.options import VOLUME, config_option
from hactl.cli.volume.change import NO_STALL, change_without_move
from hactl.cli.volume.plan import Plan, plan_option
from hactl.cli.volume.show import look
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.client import call
from hactl.protocol.nodes import GetOtherReleases, refuse_mixed_releases
from hactl.snapshots.commands.calls import ask

tag_option = click.option(
    "--tag", default=DEFAULT_TAG, show_default=True, help="Name of the hold. A snapshot can have several holds."
)


@click.command("protect")
@click.argument("volume", type=VOLUME)
@click.option("--days", type=click.IntRange(0, PROTECT_DAYS_MAX), help="Protect every snapshot up to this age.")
@click.option(
    "--adaptive",
    is_flag=True,
    help="Protect the last day, and for seven days the snapshots before an unusually large change.",
)
@plan_option
@config_option
@changing
def snapshot_protect(volume: str, days: int | None, adaptive: bool, planning: bool, config: Path) -> None:
    """Set which snapshots are kept although space runs out.

    When only protected snapshots are left, the writes of clients fail instead. The schedule still expires them.

    Example: hactl volume snapshot protect v1 --days 7
    """
    if adaptive == (days is not None):
        fail("give either --days or --adaptive", Exit.USAGE)
    before = look(volume)[1]
    if before.snapshot_schedule is None:
        fail(f"volume {volume} does not have the snapshot layer. Nothing was changed", Exit.REFUSED)
    wanted = days, adaptive
    if (before.protect_days, before.adaptive_protection) == wanted:
        unchanged(f"volume {volume} already has this protection")
    if adaptive:
        refuse_mixed_releases(call(GetOtherReleases()), "adaptive protection")
    how = "adaptively" if adaptive else f"for {days} days" if days else "only while held or read"
    step = f"snapshots of volume {volume} are protected {how}"
    able = before.ready if before.is_served else None
    Plan(volume=before, steps=(step,), stall=NO_STALL, backups=able).agree(planning=planning)
    change = ChangeSettings(volume=volume, protect_days=days, adaptive_protection=adaptive or None)
    change_without_move(before, change, config, lambda now: (now.protect_days, now.adaptive_protection) == wanted)
    click.echo(step)


@click.command("hold")
@click.argument("volume", type=VOLUME)
@click.argument("name")
@tag_option
@plan_option
@changing
def snapshot_hold(volume: str, name: str, tag: str, planning: bool) -> None:
    """Keep a snapshot until it is released.

    Neither its schedule nor a lack of space removes it.
    """
    _change_hold(volume, name, tag, held=True, planning=planning)


@click.command("release")
@click.argument("volume", type=VOLUME)
@click.argument("name")
@tag_option
@changing
def snapshot_release(volume: str, name: str, tag: str) -> None:
    """End a hold on a snapshot."""
    _change_hold(volume, name, tag, held=False)


def _change_hold(volume: str, name: str, tag: str, *, held: bool, planning: bool = False) -> None:
    if not TAG.fullmatch(tag):
        fail("a tag begins with a lowercase letter, and has up to 32 of those, digits and hyphens", Exit.USAGE)
    holds = {row.name: row.holds for row in ask(volume, "list").snapshots}
    if name not in holds:
        fail(f"there is no snapshot {name!r} (it has: {', '.join(holds) or 'none'}). Nothing was changed", Exit.REFUSED)
    result = f"snapshot {name} of volume {volume} {'has the' if held else 'has no'} hold {tag}"
    if (tag in holds[name]) == held:
        unchanged(result)
    if planning:
        end_with_plan(
            f"snapshot {name} is kept until `hactl volume snapshot release` ends its hold {tag}",
            "if the volume runs out of space, writes fail instead of removing it",
        )
    ask(volume, "hold" if held else "release", name, tag=tag)
    click.echo(result)
