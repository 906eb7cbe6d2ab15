"""`hactl volume grow`, `replace-lun` and `cancel-change`: which disks a volume is on.

`fencing/acquisition/set_change.py` has the theory.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import click

from fencing.errors import some
from fencing.label import MemberState
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.disks.orders import WantedChange, agree_with_move, checked_luns, follow, order_the_rest
from hactl.cli.options import DISK, VOLUME, config_option, confirm, say, snapshot_space_option, warn, yes_option
from hactl.cli.volume.change import NO_STALL, able_server, set_volume
from hactl.cli.volume.plan import Plan, backups, force_option, plan_option, stall_of_move
from hactl.cli.volume.recover import cancel_unserved, replace_lost
from hactl.cli.volume.show import look
from hactl.config.settings import load
from hactl.errors import HaError
from hactl.local_disks.commands.local import ANY_DISK, NodeDisk, disk_of
from hactl.local_disks.commands.replacement import reuses_disk
from hactl.protocol.changes import CancelChange, Cancelled, Grow, Grown
from hactl.protocol.client import call
from hactl.protocol.codec import decode
from hactl.protocol.luns import GetChange
from hactl.protocol.status import VolumeStatus
from hactl.storage_checks.fitness import refuse_new_risks
from hactl.storage_checks.relay import FACTS_S, MEASURE_DISK, trial
from hactl.volume.offline.disks import wwid_or_name
from hactl.volume.offline.rules import may_be_served


@click.command("grow")
@click.argument("name", type=VOLUME)
@click.argument("disks", metavar="[DISKS]...", nargs=-1, type=DISK)
@snapshot_space_option
@plan_option
@force_option
@config_option
@changing
def volume_grow(
    name: str, disks: tuple[str, ...], snapshot_percent: int | None, planning: bool, force: bool, config: Path
) -> None:
    """Grow a volume onto enlarged or additional LUNs.

    Enlarge the LUNs on the storage first, or name empty DISKS to add to a volume that was created with --stack lvm.
    Clients keep working.

    Example: hactl volume grow v1
    """
    if disks and snapshot_percent is not None:
        fail("--snapshot-space cannot be combined with DISKS; run two commands", Exit.USAGE)
    state, before = look(name)
    if disks:
        change = WantedChange(state=state, volume=before, joins=disks)
        step = f"{some(disks)} joins the volume, and the next primary extends the file system over them"
        if not change.carry_out(partial(agree_with_move, change, (step,), planning), planning=planning):
            unchanged(f"volume {name} already uses {', '.join(disks)}")
        click.echo(f"volume {name} now also uses {', '.join(disks)}")
        return
    server = able_server(before)
    steps = (f"{server} reads the size of the disks, and extends the partitions and the file system",)
    able = backups(state, before, server)
    Plan(volume=before, steps=steps, stall=NO_STALL, backups=able).agree(planning=planning, force=force)
    _measure_local_disks(before)
    grown = decode(Grown, set_volume(server, Grow(volume=name, snapshot_percent=snapshot_percent)))
    old, new = (f"{size / 2**30:.2f} GiB" for size in (grown.bytes_before, grown.bytes_after))
    same = f"volume {name} still has {new}: its LUNs did not grow, or the new space is reserved for snapshots"
    if grown.bytes_after == grown.bytes_before and snapshot_percent is None:
        unchanged(same)
    click.echo(same if grown.bytes_after == grown.bytes_before else f"volume {name} grew from {old} to {new}")


def _measure_local_disks(volume: VolumeStatus) -> None:
    """The primary sees only the size that each leg's own host knows."""
    for wwid, node in volume.hosts.items():
        try:
            if node in volume.data_on:
                trial("", node, MEASURE_DISK, wwid, {}, FACTS_S)
        except HaError as error:
            rescan = "if it was enlarged, run `echo 1 >/sys/class/block/DEVICE/device/rescan` there"
            warn(f"{node} did not rescan its disk ({error}); {rescan}")


@click.command("replace-lun")
@click.argument("name", type=VOLUME)
@click.argument("old")
@click.argument("new", type=ANY_DISK)
@click.option("--force", is_flag=True, help="Overwrite a local disk that is not empty. ALL DATA ON IT IS LOST.")
@yes_option
@plan_option
@config_option
@changing
def volume_replace_lun(
    name: str, old: str, new: str | NodeDisk, force: bool, yes: bool, planning: bool, config: Path
) -> None:
    """Replace a LUN of a volume while clients use it.

    The data is copied from OLD to the empty disk NEW, and OLD then loses its label and partitions, but is NOT erased.
    The volume must be on local disks, or have been created with --stack. hactld finishes the replacement even if the
    command is interrupted.

    If OLD is permanently gone, name it by its WWID. A volume with --stack md is suspended or down in that case. NEW
    takes the place of OLD, and the volume is served again while the data is copied.

    On local disks, OLD may be the name of a node. NEW is NODE:DEVICE for a leg, or a node for the mirror witness.
    If that device is the old leg itself in another host, it is used without a full copy.

    Example: hactl volume replace-lun v1 /dev/sdb /dev/sdd
    """
    state, volume = look(name)
    pending = call(GetChange(uuid=volume.uuid))
    old = disk_of(old, volume, pending.edit.leaves if pending.step else "")
    change = WantedChange(state=state, volume=volume, joins=(new,), leaves=wwid_or_name(old), overwrite=force)

    def agree(erasures: Sequence[str]) -> None:
        if volume.mirror:
            steps = (*erasures, f"{volume.server} builds {new} as the replacement for {old}, and then releases {old}")
            Plan(volume=volume, steps=steps, stall=NO_STALL, backups=volume.ready).agree(planning=planning)
        else:
            step = f"{new} joins the volume, the next primary moves the data there, and a second move releases {old}"
            agree_with_move(change, (step,), planning, erasures)

    if isinstance(new, NodeDisk):
        plan = partial(Plan, volume=volume, stall=NO_STALL, backups=(new.node,))
        if reuses_disk(change, new, lambda step: plan(steps=(step,)).agree(planning=planning)):
            return
    elif force:
        fail("--force applies only to a disk that is named as NODE:DEVICE", Exit.USAGE)
    if isinstance(new, str) and not (volume.is_served or (pending.step and may_be_served(volume))):
        replace_lost(volume, old, new, yes=yes, planning=planning, config=config)
    elif not change.carry_out(agree, planning=planning):
        unchanged(f"volume {name} already uses {new}, and does not use {old}")
    click.echo(f"volume {name} now uses {new} in place of {old}, which is not erased")
    if volume.mirror:
        _warn_unless_mirrored(name)


def _warn_unless_mirrored(name: str) -> None:
    """The replacement has succeeded, so a status that cannot be read must not change the exit code."""
    try:
        states = {disk.state for disk in look(name)[1].disks}
    except HaError as error:
        warn(f"check with `hactl status` that volume {name} is mirrored again: {error}")
        return
    if states - {MemberState.COMPLETE, MemberState.WITNESS}:
        warn(f"volume {name} is not mirrored again yet; `hactl status` shows the copy, or what it waits for")


@click.command("test-luns", hidden=True)
@click.argument("disks", nargs=-1, type=DISK)
@click.option("--accepted", default="")
@config_option
def volume_test_luns(disks: tuple[str, ...], accepted: str, config: Path) -> None:
    """Test LUNs that are to join a volume. hactld runs this."""
    for disk in disks:
        refuse_new_risks(disk, load(config), say, accepted=accepted)


@click.command("cancel-change")
@click.argument("name", type=VOLUME)
@yes_option
@plan_option
@config_option
@changing
def volume_cancel_change(name: str, yes: bool, planning: bool, config: Path) -> None:
    """Cancel an unfinished grow, replace-lun or add-leg.

    The volume keeps its previous LUNs, and releases the new ones. This also works for an LVM or md volume that is
    stopped, or that is suspended or down because the new LUN failed.
    """
    volume = look(name)[1]
    pending = call(GetChange(uuid=volume.uuid))
    ordered = set(pending.edit.new if pending.step else ())
    if volume.is_served:
        new = _cancel_served(volume, ordered, yes=yes, planning=planning)
    else:
        new = cancel_unserved(volume, ordered, yes=yes, planning=planning, config=config)
    if not new:
        unchanged(f"volume {name} has no change of its LUNs that can be cancelled")
    click.echo(f"the change is cancelled: volume {name} does not use {some(sorted(new))}")


def _cancel_served(volume: VolumeStatus, ordered: set[str], *, yes: bool, planning: bool) -> set[str]:
    name, server = volume.name, able_server(volume)
    checked = checked_luns(name)
    what, incomplete = checked.layout.change, checked.incomplete
    if not (what or ordered):
        return set()
    steps = (
        f"{server} reverts this change: {what or 'it has not begun'}",
        "the new LUNs are released, but not erased; an LVM or md volume that uses them already moves once for that",
    )
    Plan(volume=volume, steps=steps, stall=lambda: stall_of_move(name), backups=volume.ready).agree(planning=planning)
    if incomplete:
        confirm(f"Remove the incomplete leg {some(incomplete)} from volume {name}?", yes=yes)
    order_the_rest(name, volume.mirror)  # First, so that the change cannot begin again.
    done = decode(Cancelled, set_volume(server, CancelChange(volume=name)))
    for wwid in done.abandoned:
        click.echo(f"  {wwid} cannot be reached, and still has its label", err=True)
    return {*done.cancelled, *ordered}.difference(follow(volume))
