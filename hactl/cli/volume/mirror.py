"""The verbs of `hactl volume` for mirrors with a witness (docs/manual/mirrors.md)."""

from __future__ import annotations

import math
from functools import partial
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.disks.orders import WantedChange, agree_with_move, checked_luns
from hactl.cli.options import VOLUME, config_option, megabytes, whole_seconds
from hactl.cli.volume.change import NO_STALL, able_server, set_volume
from hactl.cli.volume.plan import Plan, plan_option
from hactl.cli.volume.show import look
from hactl.local_disks.commands.local import ANY_DISK, NodeDisk, disk_of, require_usable_nodes
from hactl.protocol.changes import Compared, CompareLegs, TuneMirror
from hactl.protocol.client import call
from hactl.protocol.codec import decode
from hactl.protocol.luns import GetChange
from hactl.volume.offline.disks import label_on, wwid_or_name


@click.command("add-leg")
@click.argument("name", type=VOLUME)
@click.argument("disk", type=ANY_DISK)
@click.option(
    "--witness", type=ANY_DISK, required=True, help="Mirror witness: a small disk on a third array, or a node."
)
@click.option("--force", is_flag=True, help="Overwrite a local disk that is not empty. ALL DATA ON IT IS LOST.")
@plan_option
@config_option
@changing
def volume_add_leg(
    name: str, disk: str | NodeDisk, witness: str | NodeDisk, force: bool, planning: bool, config: Path
) -> None:
    """Convert a volume on one LUN into a mirror.

    The empty DISK becomes the second leg. Clients keep working. For a volume on a local disk, name NODE:DEVICE and a
    third node.

    Example: hactl volume add-leg v1 /dev/sdc --witness /dev/sdd
    """
    state, volume = look(name)
    own = [named for named in (disk, witness) if isinstance(named, NodeDisk)]
    if (own or force) and not (volume.hosts and [bool(named.device) for named in own] == [True, False]):
        fail("a volume on a local disk takes NODE:DEVICE --witness NODE, and only that allows --force", Exit.USAGE)
    if not volume.mirror and not volume.change:  # Otherwise the command is repeated, perhaps because a node failed.
        require_usable_nodes(own, state, taken=volume.hosts.values())
    change = WantedChange(state=state, volume=volume, joins=(disk,), witness=witness, overwrite=force)
    step = f"{disk} becomes a leg and gets a full copy; {witness} is the mirror witness"
    if not change.carry_out(partial(agree_with_move, change, (step,), planning), planning=planning):
        unchanged(f"volume {name} is already a mirror on {disk}")
    click.echo(f"volume {name} is a mirror; `hactl status` shows the copy until {disk} is complete")


@click.command("remove-leg")
@click.argument("name", type=VOLUME)
@click.argument("disk")
@plan_option
@config_option
@changing
def volume_remove_leg(name: str, disk: str, planning: bool, config: Path) -> None:
    """Convert a mirror into a volume on one LUN.

    The leg DISK and the mirror witness lose their labels and partitions, but are NOT erased. Clients keep working.
    """
    state, volume = look(name)
    pending = call(GetChange(uuid=volume.uuid))
    leaves = wwid_or_name(disk_of(disk, volume, pending.edit.leaves if pending.step else ""))
    if pending.step is None or pending.edit.leaves != leaves:
        layout = checked_luns(name).layout
        if not (layout.witnesses or layout.change):
            unchanged(f"volume {name} is not a mirror with a witness: there is nothing to remove")
        if leaves not in layout.wwids and len(layout.staying) > 1:
            fail(f"volume {name} is not a served mirror on {disk}; see `hactl volume show {name}`", Exit.REFUSED)
    change = WantedChange(state=state, volume=volume, leaves=leaves)
    step = f"{disk} and the mirror witness are released, which leaves only ONE copy"
    change.carry_out(partial(agree_with_move, change, (step,), planning), planning=planning)
    click.echo(f"volume {name} is on one LUN; {disk} is not erased")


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
    server = able_server(one)
    given = {setting: value for setting, value in numbers.items() if value is not None}
    if not one.mirror or not (sites or given):
        fail("this command requires a volume with --stack mirror, and a setting such as --copy-mb-s", Exit.USAGE)
    sites_by_wwid = {wwid_or_name(disk): site for disk, site in sites}
    label = label_on(one, state.me, ())
    present = dict(zip(label.wwids, label.sites, strict=False)) if label else {}
    if label and all(getattr(label, key) == given[key] for key in given) and sites_by_wwid.items() <= present.items():
        unchanged(f"volume {name} already has these settings")
    steps = (f"{server} writes the settings to the volume's label",)
    Plan(volume=one, steps=steps, stall=NO_STALL, backups=one.ready).agree(planning=planning)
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
    server = able_server(look(name)[1])

    def ask(action: str) -> Compared:
        return decode(Compared, set_volume(server, CompareLegs(volume=name, compare=action)))

    first = ask("show" if cancel else "start")
    if cancel:
        if not first.running:
            unchanged(f"the legs of volume {name} are not being compared")
        ask("cancel")
        click.echo(f"the comparison of volume {name} is cancelled")
        return
    last = wait_until(
        lambda now: not now.running,
        read=lambda: ask("show"),
        show=lambda now: render.compared(now.percent, now.left_s),
        what=f"volume {name}",
        timeout_s=math.inf,
        slowly=lambda _: True,
    )
    if last.differing_bytes is None:
        fail(f"the comparison of volume {name} was interrupted; see `hactl status`, and repeat it", Exit.REFUSED)
    if last.differing_bytes:
        amount = f"up to {last.differing_bytes >> 10} KiB"
        fail(f"the legs of volume {name} differ in {amount}; `hactl status` names the suspect leg", Exit.DEGRADED)
    click.echo(f"the legs of volume {name} are identical")
