"""The verbs of `hactl volume` for mirrors with a witness (docs/manual/mirrors.md)."""

from __future__ import annotations

import math
from pathlib import Path

import click

from fencing.label import SINCE
from hactl.cli.changes import changing, in_history, unchanged
from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.options import DISK, VOLUME, config_option, confirm, megabytes, whole_seconds, yes_option
from hactl.cli.volume.change import NO_STALL, able_server, look, set_volume
from hactl.cli.volume.create import refuse_older_nodes
from hactl.cli.volume.luns import change_mirror, confirmed_status
from hactl.cli.volume.plan import Plan, backups, plan_option, planned_move, stall_of_move
from hactl.config.settings import load
from hactl.protocol.changes import Compared, CompareLegs, TuneMirror
from hactl.protocol.client import call
from hactl.protocol.codec import decode
from hactl.protocol.placement import StopVolume
from hactl.protocol.status import VolumeStatus
from hactl.protocol.volumes import RescanDisks
from hactl.volume.offline.disks import label_on, refuse_misfits, refuse_short_partition, wwid_or_name
from hactl.volume.offline.recovery import ForcedLeg
from hactl.volume.offline.rules import refuse_servable


@click.command("add-leg")
@click.argument("name", type=VOLUME)
@click.argument("disk", type=DISK)
@click.option("--witness", type=DISK, required=True, help="Mirror witness: a small, empty disk on a third array.")
@plan_option
@config_option
@changing
def volume_add_leg(name: str, disk: str, witness: str, planning: bool, config: Path) -> None:
    """Convert a volume on one LUN into a mirror.

    The empty DISK becomes the second leg. Clients keep working.

    Example: hactl volume add-leg v1 /dev/sdc --witness /dev/sdd
    """
    state, before = confirmed_status(name)
    if before.mirror and label_on(before, state.me, (disk, witness)):
        unchanged(f"volume {name} is already a mirror on {disk}")
    if not before.mirror and not before.change:  # else the command is repeated, perhaps since a node failed
        refuse_older_nodes()
    refuse_misfits(before, state.me, (disk,), "")
    one = _plan_with_move(name, f"{disk} becomes a leg and gets a full copy; {witness} is the mirror witness", planning)
    change_mirror(one, config, new=disk, witness=witness)
    click.echo(f"volume {name} is a mirror; `hactl status` shows the copy until {disk} is complete")


@click.command("remove-leg")
@click.argument("name", type=VOLUME)
@click.argument("disk")
@plan_option
@config_option
@changing
def volume_remove_leg(name: str, disk: str, planning: bool, config: Path) -> None:
    """Convert a mirror into a volume on one LUN.

    The leg DISK and the mirror witness are emptied. Clients keep working.
    """
    before = look(name)[1]
    if not before.mirror:  # A mirror is not read here, because the leg that is to leave may hang.
        before = confirmed_status(name, must_read=True)[1]
    if before.is_served and not before.mirror and not before.change:  # the command is repeated
        unchanged(f"volume {name} is not a mirror with a witness: there is nothing to remove")
    if wwid_or_name(disk) not in before.mirror and not before.change:
        fail(f"volume {name} is not a served mirror on {disk}; see `hactl volume show {name}`", Exit.REFUSED)
    refuse_short_partition(before.mirror, wwid_or_name(disk))
    one = _plan_with_move(name, f"{disk} and the mirror witness are emptied, which leaves only ONE copy", planning)
    change_mirror(one, config, old=disk)
    click.echo(f"volume {name} is on one LUN")


def _plan_with_move(name: str, step: str, planning: bool) -> VolumeStatus:
    state, one = look(name)
    able_server(state, one)
    if one.change and not planning:  # it was begun, and goes on when a node is ready
        return one
    if not one.next:
        fail(f"no other node is ready to take {name}, and this requires a move; nothing was changed", Exit.REFUSED)
    steps, able = (step, *planned_move(one, one.next)), backups(state, one, one.next)
    Plan(volume=one, steps=steps, stall=lambda: stall_of_move(name), backups=able).agree(planning=planning)
    return one


@click.command("set-mirror")
@click.argument("name", type=VOLUME)
@click.option("--site", "sites", nargs=2, multiple=True, metavar="DISK DOMAIN", help="Nodes in DOMAIN read from DISK.")
@click.option("--copy-mb-s", type=megabytes(1, 100_000, base=1000), help="Copy rate limit in MB/s (initially 100).")
@click.option("--leg-deadline-s", type=whole_seconds(2, 600), help="Drop a leg that lags for this long (initially 5).")
@click.option("--compare-days", type=click.IntRange(0, 3650), help="Days between comparisons, or 0 (initially 30).")
@plan_option
@changing
def volume_set_mirror(name: str, sites: tuple[tuple[str, str], ...], planning: bool, **numbers: int | None) -> None:
    """Change the settings of a mirror.

    The change takes effect immediately.

    Example: hactl volume set-mirror v1 --copy-mb-s 200
    """
    state, one = look(name)
    server = able_server(state, one)
    given = {setting: value for setting, value in numbers.items() if value is not None}
    if not one.mirror or not (sites or given):
        fail("this command requires a volume with --stack mirror, and a setting such as --copy-mb-s", Exit.USAGE)
    if given.keys() - {"copy_mb_s"}:
        refuse_older_nodes(SINCE["leg_deadline_s"], "--leg-deadline-s and --compare-days")
    steps = (f"{server} writes the settings to the volume's label",)
    Plan(volume=one, steps=steps, stall=NO_STALL, backups=one.ready).agree(planning=planning)
    sites_by_wwid = {wwid_or_name(disk): site for disk, site in sites}
    label = label_on(one, state.me, ())
    present = dict(zip(label.wwids, label.sites, strict=False)) if label else {}
    if label and all(getattr(label, key) == given[key] for key in given) and sites_by_wwid.items() <= present.items():
        unchanged(f"volume {name} already has these settings")
    set_volume(server, TuneMirror(volume=name, sites=sites_by_wwid, **given))
    click.echo(f"volume {name} is changed")


@click.command("compare")
@click.argument("name", type=VOLUME)
@click.option("--cancel", is_flag=True, help="End the comparison that is running.")
@changing
def volume_compare(name: str, cancel: bool) -> None:
    """Check that both legs of a mirror have the same data.

    The primary reads both legs while clients keep working. The exit code is 5 if the legs differ. If the command is
    interrupted, the comparison continues; repeat the command to follow it.

    Example: hactl volume compare v1
    """
    server = able_server(*look(name))

    def ask(action: str) -> Compared:
        return decode(Compared, set_volume(server, CompareLegs(volume=name, compare=action)))

    first = ask("show" if cancel else "start")
    if first.running is None:
        fail(f"{server} or this node runs an older release, which cannot compare legs", Exit.REFUSED)
    if cancel:
        if not first.running:
            unchanged(f"the legs of volume {name} are not being compared")
        ask("cancel")
        click.echo(f"the comparison of volume {name} is cancelled")
        return
    last = wait_until(
        lambda now: not now.running,
        read=lambda: ask("show"),
        show=lambda now: f"{now.percent}% is compared",
        what=f"volume {name}",
        timeout_s=math.inf,
        slowly=lambda _: True,
    )
    if last.differing_bytes is None:
        fail(f"the comparison of volume {name} was interrupted; see `hactl status`, and repeat it", Exit.REFUSED)
    if last.differing_bytes:
        amount = f"up to {last.differing_bytes >> 10} KiB"
        fail(f"the legs of volume {name} differ in {amount}; see docs/manual/mirrors.md", Exit.DEGRADED)
    click.echo(f"the legs of volume {name} are identical")


@click.command("force")
@click.argument("name", type=VOLUME)
@click.option("--leg", type=DISK, required=True, help="The remaining leg.")
@yes_option
@plan_option
@config_option
@changing
def volume_force(name: str, leg: str, yes: bool, planning: bool, config: Path) -> None:
    """Recover a mirror from its only remaining leg.

    Use this command only if the other leg is permanently gone. ACKNOWLEDGED WRITES MAY BE LOST.
    """
    cluster, (state, one) = load(config), look(name)
    if (label := label_on(one, state.me, [leg])) and len(label.all_wwids) == 1 and in_history("volume", "force", name):
        unchanged(f"volume {name} is already on {leg} alone")
    refuse_servable(one)
    forced = ForcedLeg.find(name, cluster, leg)
    steps = (f"this node makes {leg} the only LUN of volume {name}, and stops the volume", forced.loss)
    Plan(steps=steps, stall="no node can serve it now").agree(planning=planning)
    last_use = f"It was last used in epoch {forced.label.epoch}: `hactl history --volume {name}` shows when."
    click.echo(f"{forced.loss}. {last_use}")
    confirm("The other leg must never be mapped to these nodes again. Continue?", yes=yes)
    refuse_servable(look(name)[1])  # the question may have waited for long
    call(StopVolume(volume=name))
    forced.carry_out(cluster)
    call(RescanDisks(volume=name, after="volume force"))
    click.echo(f"volume {name} is on {leg} alone. Unmount it on all clients, whose caches may be newer; then run")
    click.echo(f"`hactl volume check {name} --repair` and `hactl volume start {name}`")
