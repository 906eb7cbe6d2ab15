"""`hactl volume grow`, `replace-lun` and `cancel-change`: which disks a volume is on.

`fencing/acquisition/set_change.py` has the theory.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial
from operator import itemgetter
from pathlib import Path

import click

from fencing.errors import some
from fencing.label import SINCE
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, progress, wait_until
from hactl.cli.disks import local
from hactl.cli.disks.local import ANY_DISK, NodeDisk
from hactl.cli.options import DISK, VOLUME, config_option, confirm, say, snapshot_space_option, yes_option
from hactl.cli.volume.change import NO_STALL, able_server, look, set_volume, whereabouts
from hactl.cli.volume.plan import Plan, backups, force_option, plan_option, planned_move, stall_of_move
from hactl.config.settings import load
from hactl.doctor.rules import HostFacts
from hactl.errors import RefusalCode, RequestRefused
from hactl.protocol.changes import AddLeg, CancelChange, Cancelled, ChangeLuns, ChangeRequest, Grow, Grown, RemoveLeg
from hactl.protocol.client import call
from hactl.protocol.codec import decode
from hactl.protocol.disks import ClaimDisk, GetDisks
from hactl.protocol.placement import MoveVolume
from hactl.protocol.status import ClusterStatus, VolumeStatus, Wanted
from hactl.protocol.volumes import RescanDisks
from hactl.storage_checks.fitness import refuse_new_risks
from hactl.storage_checks.relay import FACTS_S, HOST_FACTS, trial
from hactl.volume.changes.mirror_rules import withdrawn_voters
from hactl.volume.offline.disks import (
    geometry_of_leg,
    label_on,
    named_wwid,
    refuse_misfits,
    require_joined,
    served_luns,
    why_unconfirmed,
    wwid_or_name,
)
from hactl.volume.offline.recovery import Cancellation, LostLunReplacement
from hactl.volume.offline.rules import refuse_servable, refuse_startable

GROW_S = 620.0
"""hactld itself ends the attempt a little earlier."""
MOVE_S = 60.0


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
    Clients keep working. If the command is interrupted, repeat it.

    Example: hactl volume grow v1
    """
    if disks and snapshot_percent is not None:
        fail("--snapshot-space cannot be combined with DISKS; run two commands", Exit.USAGE)
    state, before = confirmed_status(name) if disks else look(name)
    if disks and label_on(before, state.me, disks):
        unchanged(f"volume {name} already uses {', '.join(disks)}")
    if disks:
        _change_luns(name, disks, "", planning=planning, config=config)
        click.echo(f"volume {name} now also uses {', '.join(disks)}")
        return
    server = able_server(state, before)
    steps = (f"{server} reads the size of the disks, and extends the partitions and the file system",)
    able = backups(state, before, server)
    Plan(volume=before, steps=steps, stall=NO_STALL, backups=able).agree(planning=planning, force=force)
    grown = decode(Grown, set_volume(server, Grow(volume=name, snapshot_percent=snapshot_percent), GROW_S))
    old, new = (f"{size / 2**30:.2f} GiB" for size in (grown.bytes_before, grown.bytes_after))
    same = f"volume {name} still has {new}: its LUNs did not grow, or the new space is reserved for snapshots"
    if grown.bytes_after == grown.bytes_before and snapshot_percent is None:
        unchanged(same)
    click.echo(same if grown.bytes_after == grown.bytes_before else f"volume {name} grew from {old} to {new}")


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
    name: str,
    old: str,
    new: str | NodeDisk,
    force: bool,
    yes: bool,
    planning: bool,
    config: Path,
) -> None:
    """Replace a LUN of a volume while clients use it.

    The data is copied from OLD to the empty disk NEW, and OLD is then emptied. The volume must have been created with
    --stack. If the command is interrupted, the copy continues; repeat the command to finish the replacement.

    If OLD is permanently gone, name it by its WWID. A volume with --stack md is suspended or down in that case. NEW
    takes the place of OLD, and the volume is served again while the data is copied.

    On local disks, OLD may be the name of a node. NEW is NODE:DEVICE for a leg, or a node for the mirror witness.

    Example: hactl volume replace-lun v1 /dev/sdb /dev/sdd
    """
    state, one = confirmed_status(name)
    old = disk_of(old, one)
    if isinstance(new, NodeDisk):
        _replace_local(state, one, old, new, overwrite=force, planning=planning, config=config)
        return
    if force:
        fail("--force applies only to a disk that is named as NODE:DEVICE", Exit.USAGE)
    if one.is_served and (label := label_on(one, state.me, [new])) and wwid_or_name(old) not in label.all_wwids:
        unchanged(f"volume {name} already uses {new}, and does not use {old}")
    if one.mirror:
        if not one.mirror.get(wwid_or_name(old), "").startswith("witness"):
            refuse_misfits(one, state.me, (new,), wwid_or_name(old))
        steps = (f"{one.server} builds {new} as the replacement for {old}, and then releases {old}",)
        Plan(volume=one, steps=steps, stall=NO_STALL, backups=one.ready).agree(planning=planning)
        change_mirror(one, config, new=new, old=old)
    elif one.is_served:
        _change_luns(name, (new,), old, planning=planning, config=config)
    else:
        _replace_lost(one, old, new, yes=yes, planning=planning, config=config)
    click.echo(f"volume {name} now uses {new} in place of {old}")


def disk_of(old: str, one: VolumeStatus) -> str:
    """Accepts the name of a node for the volume's disk there."""
    wwids = [wwid for wwid, node in one.hosts.items() if node == old.partition(":")[0]]
    if wwids and ":" in old:
        node = old.partition(":")[0]
        fail(f"name the old disk as {node} or by its WWID, because its device name may have changed", Exit.USAGE)
    if len(wwids) > 1:
        fail(f"{old} has two disks of volume {one.name}; name the old one: {' or '.join(wwids)}", Exit.USAGE)
    return wwids[0] if wwids else old


def _replace_local(
    state: ClusterStatus, one: VolumeStatus, old: str, new: NodeDisk, *, overwrite: bool, planning: bool, config: Path
) -> None:
    name, rows, old = one.name, {row.wwid: row for row in call(GetDisks())}, wwid_or_name(old)
    if not one.mirror or not one.hosts:
        fail(f"volume {name} is not a served mirror on local disks; see `hactl volume show {name}`", Exit.REFUSED)
    if state.me not in one.devices:
        fail(f"this node does not use the disks of volume {name}; run the command on {one.server}", Exit.USAGE)
    network = next((rows[wwid].network or "" for wwid in one.hosts if wwid in rows), "")
    claim = ClaimDisk(node="", volume=name, network=network, overwrite=overwrite)
    if new.node in one.hosts.values() and new.device and not one.change:
        with suppress(RequestRefused):
            if one.mirror.get(local.check([new], claim)[0].wwid) in ("complete", "copying"):
                unchanged(f"volume {name} already uses {new}")
    if old not in one.mirror:
        fail(f"{old} is not a disk of volume {name}; see `hactl volume show {name}`", Exit.USAGE)
    if one.mirror[old].startswith("witness") == bool(new.device):
        fail("a leg is replaced by NODE:DEVICE, and the mirror witness by the name of a node", Exit.USAGE)
    others = {wwid: node for wwid, node in one.hosts.items() if wwid != old}
    local.require_usable_nodes([new], state, taken=() if one.change else others.values())
    if (luns := served_luns(one, state.me)) is None:
        fail(f"this node cannot read the label of volume {name}; run the command on {one.server}", Exit.REFUSED)
    least, sector = geometry_of_leg(luns)
    [same] = local.check([new], claim := replace(claim, avoid=(old,)), least_bytes=least, sector_bytes=sector)
    staying = [node for wwid, node in others.items() if wwid not in (same.wwid, *luns.label.leaving)]
    local.require_usable_nodes([new], state, taken=staying)
    steps = (
        *local.erasures([new], [same]),
        f"{new.node} shares the new disk",
        f"{one.server} builds it as the replacement for {old}, and releases that",
    )
    Plan(volume=one, steps=steps, stall=NO_STALL, backups=one.ready).agree(planning=planning)
    with local.shared([new], claim) as [device]:
        if new.device:
            refuse_misfits(one, state.me, (device,), old)
        _await_login(named_wwid(device), one)
        change_mirror(one, config, new=device, old=old)
    local.withdraw_released([old] if old in rows else [])
    click.echo(f"volume {name} now uses {new} in place of {old}")


def _await_login(wwid: str, one: VolumeStatus) -> None:
    """The nodes log in to a new local disk independently of each other."""

    def unseen() -> list[str]:
        return [node for node in (one.server, *one.ready) if node and wwid not in _wwids_on(node)]

    def show(nodes: list[str]) -> str:
        return f"waiting for the login of {', '.join(nodes)}"

    wait_until(lambda nodes: not nodes, unseen, show, what=wwid, timeout_s=MOVE_S)
    call(RescanDisks())


def _wwids_on(node: str) -> set[str]:
    return {disk.wwid for disk in decode(HostFacts, trial("", node, HOST_FACTS, "", {}, FACTS_S)).disks}


def _change_luns(name: str, disks: tuple[str, ...], old: str, *, planning: bool, config: Path) -> None:
    """Have the server write down which LUNs the next owner takes, then move the volume as often as that takes."""
    state, before = look(name)
    server = able_server(state, before)
    joins, leaves = tuple(map(named_wwid, disks)), wwid_or_name(old)
    refuse_misfits(before, state.me, disks, leaves)
    able = backups(state, before, server, label_format=SINCE["joining"])
    if not able:
        why = f"no other node of this release is ready to take {name}, and this change requires a move"
        fail(f"{why}; nothing was changed", Exit.REFUSED)
    target = before.next if before.next in able else able[0]
    copies = f"moves the data of {leaves} there" if old else "extends the file system over them"
    steps: tuple[str, ...] = (
        f"{server} reserves {some(joins)} for the volume, and writes partitions and labels",
        *planned_move(before, target),
        f"{target} {copies}, while clients use the volume",
    )
    if old:
        steps += (f"the volume moves once more, and the next node empties {leaves}",)
    Plan(volume=before, steps=steps, stall=lambda: stall_of_move(name), backups=able).agree(planning=planning)
    _test_new_disks(before, disks, able, config)
    _apply(server, ChangeLuns(volume=name, joins=joins, leaves=leaves), disks)


def change_mirror(one: VolumeStatus, config: Path, *, new: str = "", witness: str = "", old: str = "") -> None:
    """Returns when the volume has the LUNs that it is to have."""
    name, disks = one.name, {disk: named_wwid(disk) for disk in (new, witness) if disk}
    _test_new_disks(one, disks, one.ready, config)
    if witness:
        change: ChangeRequest = AddLeg(volume=name, joins=(disks[new],), witness=disks[witness])
    elif new:
        change = ChangeLuns(volume=name, joins=(disks[new],), leaves=wwid_or_name(old))
    else:
        change = RemoveLeg(volume=name, leaves=wwid_or_name(old))
    _apply(able_server(*look(name)), change, disks)


def _test_new_disks(one: VolumeStatus, disks: Collection[str], backups: Collection[str], config: Path) -> None:
    """Disks that already belong to a change in progress are not tested again."""
    if one.change is not None:
        return
    for disk in disks:
        refuse_new_risks(disk, load(config), say, accepted=one.risk)
    refuse_unseen(disks, backups)


def refuse_unseen(disks: Collection[str], nodes: Collection[str]) -> None:
    """A node that does not see all disks of a volume cannot take it over."""
    for node in nodes:
        if unseen := sorted(set(map(named_wwid, disks)) - _wwids_on(node)):
            fail(f"{node} does not see {some(unseen)}: map it to all nodes first. Nothing was changed", Exit.REFUSED)


def _apply(server: str, change: ChangeRequest, new_disks: Collection[str]) -> None:
    set_volume(server, change, GROW_S)
    call(RescanDisks())
    _carry_on(change.volume)
    require_joined(change.volume, new_disks)


def _carry_on(name: str) -> None:
    """Move the volume when what is under way needs that, until nothing is. Whoever serves it does the rest."""

    def settled(one: VolumeStatus) -> bool:
        return one.is_served and (one.change is None or bool(one.change.next))

    def show(one: VolumeStatus) -> str:
        return one.change.what if one.change else whereabouts(one)

    def read() -> VolumeStatus:
        return confirmed_status(name, must_read=True)[1]

    while (one := wait_until(settled, read, show, what=f"volume {name}", timeout_s=math.inf)).change:
        assert one.change.next, "a change has settled only if a node can continue it"
        progress(one.change.what)
        try:
            call(MoveVolume(volume=name, node=one.change.next[0], cause="its LUNs change"))
        except RequestRefused as refused:  # the command that began a change and the one that cancels it both move it
            now = read()
            moved_meanwhile = (now.server, now.state) != (one.server, one.state)
            if not moved_meanwhile and refused.refusal is not RefusalCode.ALREADY_THERE:
                raise
        moved = partial(_is_served_after, one.epoch)
        wait_until(moved, read, show, what=f"volume {name}", timeout_s=MOVE_S)


def confirmed_status(name: str, *, must_read: bool = False) -> tuple[ClusterStatus, VolumeStatus]:
    """A status that is older than a change of the LUNs looks like its end, so the label must agree with it.

    Reporting the end needs `must_read`. Beginning a change does not, since it may replace the unreadable disk."""

    def read() -> tuple[ClusterStatus, VolumeStatus, str]:
        state, volume = look(name)
        return state, volume, why_unconfirmed(volume, state.me, must_read=must_read)

    doubt = itemgetter(2)
    return wait_until(lambda reading: not doubt(reading), read, doubt, what=f"volume {name}", timeout_s=MOVE_S)[:2]


def _is_served_after(epoch: int, one: VolumeStatus) -> bool:
    return one.epoch > epoch and one.is_served


def _replace_lost(one: VolumeStatus, lost: str, new: str, *, yes: bool, planning: bool, config: Path) -> None:
    """This node fences what is left of a mirror that nobody can serve, and gives it another disk."""
    name, cluster = one.name, load(config)
    refuse_servable(one)
    replacement = LostLunReplacement.find(name, cluster, lost, new)
    luns = replacement.luns.identify()
    steps = (
        f"this node takes {luns}, and records in its label that {named_wwid(new)} replaces {lost}",
        "a node that sees both serves the volume, and copies its data there",
    )
    Plan(steps=steps, stall="no node can serve it now").agree(planning=planning)
    if not yes and replacement.may_lose_writes():
        confirm(f"If {some(replacement.sources)} failed before {lost}, the writes in between are lost. Continue?")
    if not replacement.begun:
        refuse_new_risks(new, load(config), say, accepted=one.risk)
    refuse_servable(look(name)[1])  # the question may have waited for long
    replacement.carry_out(cluster)
    call(RescanDisks())
    if one.wanted == Wanted.STARTED:
        _carry_on(name)


@click.command("cancel-change")
@click.argument("name", type=VOLUME)
@yes_option
@plan_option
@config_option
@changing
def volume_cancel_change(name: str, yes: bool, planning: bool, config: Path) -> None:
    """Cancel an unfinished grow, replace-lun or add-leg.

    The volume keeps its previous LUNs, and the new ones are emptied. This also works for an LVM or md volume that is
    stopped, or that is suspended or down because the new LUN failed. If the command is interrupted, repeat it.
    """
    state, one = confirmed_status(name, must_read=True)
    if not one.is_served:
        new = _cancel_unserved(one, yes=yes, planning=planning, config=config)
    elif one.change is None:
        new = []
    else:
        new = _cancel_served(state, one, one.change.what, yes=yes, planning=planning)
    if not new:
        unchanged(f"volume {name} has no change of its LUNs that can be cancelled")
    click.echo(f"the change is cancelled: volume {name} does not use {some(new)}")


def _cancel_served(state: ClusterStatus, one: VolumeStatus, what: str, *, yes: bool, planning: bool) -> list[str]:
    name, server = one.name, able_server(state, one)
    steps = (
        f"{server} reverts this change: {what}",
        "the new LUNs are emptied; an LVM or md volume that uses them already moves once for that",
    )
    Plan(volume=one, steps=steps, stall=lambda: stall_of_move(name), backups=one.ready).agree(planning=planning)
    luns = served_luns(one, state.me)
    if not yes and luns is not None and (legs := withdrawn_voters(luns.label)):
        confirm(f"Remove the incomplete leg {some(legs)} from volume {name}, and empty it?")
    done = decode(Cancelled, set_volume(server, CancelChange(volume=name), GROW_S))
    if done.cancelled is None:  # An older release ignores the request, and answers that it changed nothing.
        fail(f"{server} or this node runs an older release, which cannot cancel; nothing was changed", Exit.REFUSED)
    for wwid in done.abandoned:
        click.echo(f"  {wwid} cannot be reached, and was not emptied", err=True)
    call(RescanDisks())
    _carry_on(name)
    return done.cancelled


def _cancel_unserved(one: VolumeStatus, *, yes: bool, planning: bool, config: Path) -> list[str]:
    """This node fences the LUNs that stay, and removes the others from LVM or md and from the label."""
    name, cluster = one.name, load(config)
    cancellation = Cancellation.find(name, cluster)
    if not cancellation.new:
        return []
    refuse_startable(one)
    steps = (f"this node takes {some(cancellation.staying)}, and removes {some(cancellation.new)} from the volume",)
    Plan(steps=steps, stall="it is not served now").agree(planning=planning)
    if cancellation.may_lose_writes() and not yes:
        confirm("md marked one of the old LUNs as failed. Writes that reached only the new LUN are lost. Continue?")
    refuse_startable(look(name)[1])  # the question may have waited for long
    cancellation.carry_out(cluster)
    call(RescanDisks(volume=name, after="volume cancel-change"))
    if one.wanted == Wanted.STARTED:
        _carry_on(name)
    return list(cancellation.new)
