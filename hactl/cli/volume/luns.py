"""`hactl volume grow`, `replace-lun` and `cancel-change`: which disks a volume is on.

`fencing/acquisition/set_change.py` has the theory.
"""

from __future__ import annotations

import contextlib
import json
import math
from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Any

import click

from fencing._joining import refuse_misfit
from fencing._lost_luns import cancel_unserved, refuse_other_change, replace_lost
from fencing.devices import _discover
from fencing.devices._partitions import partition
from fencing.errors import some
from fencing.label import MIRROR, SINCE, Label
from fencing.mirror.members import COMPLETE
from fs._tools import run
from fs.errors import FsError
from fs.mount._assemble import Assembly
from fs.stack import Stack, events, ran_without_others
from hactl.cli.client import Exit, ask, fail, trial, wait_until
from hactl.cli.disk import known_risks, named_wwid, refuse_unfit
from hactl.cli.options import DISK, VOLUME, config_option, snapshot_space_option
from hactl.cli.volume.change import NO_STALL, able_server, is_served, look
from hactl.cli.volume.plan import Plan, backups, force_option, plan_option, planned_move, stall_of_move
from hactl.config.settings import load
from hactl.errors import RequestRefused
from hactl.storage_checks.relay import FACTS_S, HOST_FACTS
from hactl.volume.storage import mirror_cancel
from hactl.volume.storage.sets import LunSet, devices_of
from hactl.volume.offline import epochs, seen_luns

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
def volume_grow(
    name: str, disks: tuple[str, ...], snapshot_percent: int | None, planning: bool, force: bool, config: Path
) -> None:
    """Let a volume take what its LUNs got since, or more LUNs, while clients use it.

    Enlarge the LUNs on the storage first; or name empty DISKS for a volume that was made with --stack lvm. If the
    command is interrupted, repeat it.
    """
    if disks and snapshot_percent is not None:
        fail("give --snapshot-space first, or afterwards, without disks", Exit.USAGE)
    if disks:
        _change_luns(name, disks, "", planning=planning, config=config)
        click.echo(f"volume {name} is on {', '.join(disks)}, too")
        return
    state, before = look(name)
    server = able_server(state, before)
    steps = (f"{server} asks the disks for their size, and extends partitions and file system",)
    able = backups(state, before, server)
    Plan(volume=before, steps=steps, stall=NO_STALL, backups=able).agree(planning=planning, force=force)
    change = json.dumps({"volume": name, "grow": True, "snapshot_percent": snapshot_percent})
    done = ask("set-volume", GROW_S, node=server, change=change)
    old, new = (f"{done[key] / 2**30:.2f} GiB" for key in ("bytes_before", "bytes_after"))
    click.echo(
        f"volume {name} has {new}, had {old}"
        if done["bytes_after"] != done["bytes_before"]
        else f"volume {name} has {new} as before: its LUNs did not grow, or by no more than is kept for snapshots"
    )


@click.command("replace-lun")
@click.argument("name", type=VOLUME)
@click.argument("old")
@click.argument("new", type=DISK)
@click.option("--yes", is_flag=True, help="Do not ask.")
@plan_option
@config_option
def volume_replace_lun(name: str, old: str, new: str, yes: bool, planning: bool, config: Path) -> None:
    """Move what is on the disk OLD of a volume to the empty disk NEW, while clients use it.

    For volumes that were made with --stack. Afterwards OLD is empty. The copy goes on when the command is interrupted;
    repeat the command for the rest.

    If OLD is gone for good, name it by its WWID. A volume with --stack md is not served then; NEW takes the place of
    OLD, and it is served again while data are copied there.
    """
    one = look(name)[1]
    if one.get("mirror"):
        if not one["mirror"].get(wwid_or_name(old), "").startswith("witness"):
            refuse_misfits(one, (new,), wwid_or_name(old))
        steps = (f"{one['server']} copies to {new} what {old} has or should have, and then gives {old} up",)
        Plan(volume=one, steps=steps, stall=NO_STALL, backups=one["ready"]).agree(planning=planning)
        change_mirror(one, config, new=new, old=old)
    elif is_served(one):
        _change_luns(name, (new,), old, planning=planning, config=config)
    else:
        _replace_lost(one, old, new, yes=yes, planning=planning, config=config)
    click.echo(f"volume {name} has {new} in place of {old}")


def _change_luns(name: str, disks: tuple[str, ...], old: str, *, planning: bool, config: Path) -> None:
    """Have the server write down which LUNs the next owner takes, then move the volume as often as that takes."""
    state, before = look(name)
    server = able_server(state, before)
    joins, leaves = [named_wwid(disk) for disk in disks], wwid_or_name(old)
    refuse_misfits(before, disks, leaves)
    able = backups(state, before, server, label_format=SINCE["joining"])
    if not able:
        why = f"no other node of this release is ready to take {name}, and this change takes a move"
        fail(f"{why}; nothing was changed", Exit.REFUSED)
    target = before["next"] if before["next"] in able else able[0]
    copies = f"moves the data of {leaves} there" if old else "extends the file system over them"
    steps: tuple[str, ...] = (
        f"{server} reserves {some(joins)} for the volume, and makes partitions and labels there",
        *planned_move(before, target),
        f"{target} {copies}, while clients use the volume",
    )
    if old:
        steps += (f"the volume moves once more, and the next node makes {leaves} an empty disk",)
    Plan(volume=before, steps=steps, stall=lambda: stall_of_move(name), backups=able).agree(planning=planning)
    if before["change"] is None:
        for disk in disks:
            _refuse_risks(disk, before["risk"], config)
        _refuse_unseen(joins, able)
    change = json.dumps({"volume": name, "joins": joins, "leaves": leaves})
    ask("set-volume", GROW_S, node=server, change=change)
    ask("rescan")
    _carry_on(name)
    _require_joined(name, disks)


def _served_luns(one: dict[str, Any]) -> LunSet | None:
    """The label of a served volume and its LUNs on this node; of a mirror, one complete leg. None if this node cannot
    read the label. Only one LUN is read, since others may not answer."""
    listed = _discover.disks()
    complete = [disk.device for disk in listed if one["mirror"].get(disk.wwid) == COMPLETE]
    first = complete[0] if complete else one["devices"].get(ask("status")["me"], "").partition(", ")[0]
    disk = _discover.look_at(first) if first in [disk.device for disk in listed] else None
    if disk is None or not isinstance(disk.label, Label):
        return None
    return LunSet(label=disk.label, devices=devices_of(disk.label, [disk] if complete else listed))


def refuse_misfits(one: dict[str, Any], disks: tuple[str, ...], old: str) -> None:
    """Check sector size and partition size before the test of a new disk reserves it. The server checks them again."""
    luns = _served_luns(one) if is_served(one) else None
    for disk in disks:
        if luns is not None and named_wwid(disk) not in luns.label.wwids:
            refuse_misfit(disk, luns.label, luns.devices, old)


def _require_joined(name: str, disks: Collection[str]) -> None:
    """A change also ends when it is cancelled."""
    for disk in disks:
        label = _discover.look_at(disk).label
        if not isinstance(label, Label) or label.volume != name or named_wwid(disk) in label.leaving:
            fail(f"the change was cancelled, or {disk} cannot be read; see `hactl volume show {name}`", Exit.REFUSED)


def wwid_or_name(disk: str) -> str:
    """Of a disk that may be gone."""
    return named_wwid(disk) if "/" in disk else disk


def change_mirror(one: dict[str, Any], config: Path, *, new: str = "", witness: str = "", old: str = "") -> None:
    """Returns when the volume has the LUNs that it is to have."""
    name, disks = one["name"], {disk: named_wwid(disk) for disk in (new, witness) if disk}
    if one["change"] is None:
        for disk in disks:
            _refuse_risks(disk, one["risk"], config)
        _refuse_unseen(list(disks.values()), one["ready"])
    change = {"joins": [disks[new]] if new else [], "witness": disks.get(witness, ""), "leaves": wwid_or_name(old)}
    ask("set-volume", GROW_S, node=able_server(*look(name)), change=json.dumps({"volume": name, **change}))
    ask("rescan")
    _carry_on(name)
    _require_joined(name, disks)


def _refuse_risks(disk: str, accepted: str, config: Path) -> None:
    """Those of the volume's other LUNs were accepted when it was made."""
    found = {*refuse_unfit(disk, load(config), "a volume", bool(accepted)), *known_risks(disk, bool(accepted))}
    if worse := found - set(accepted.split(", ")):
        fail(f"{disk} breaks promises that the other disks keep: {', '.join(worse)}. Nothing was changed", Exit.REFUSED)


def _refuse_unseen(wwids: list[str], nodes: Collection[str]) -> None:
    """A node that does not see all of the volume's disks could not take it over any more."""
    for node in nodes:
        seen = {disk["wwid"] for disk in trial("", node, HOST_FACTS, "", {}, FACTS_S)["disks"]}
        if unseen := [wwid for wwid in wwids if wwid not in seen]:
            fail(f"{node} does not see {some(unseen)}: map it to all nodes first. Nothing was changed", Exit.REFUSED)


def _carry_on(name: str) -> None:
    """Move the volume when what is under way needs that, until nothing is. Whoever serves it does the rest."""

    def settled(one: dict[str, Any]) -> bool:
        return is_served(one) and (one["change"] is None or bool(one["change"]["next"]))

    def show(one: dict[str, Any]) -> str:
        return one["change"]["what"] if one["change"] else f"{one['state']} on {one['server'] or 'no node'}"

    def read() -> dict[str, Any]:
        return look(name)[1]

    while (one := wait_until(settled, read, show, what=f"volume {name}", timeout_s=math.inf))["change"] is not None:
        try:
            ask("move", volume=name, node=one["change"]["next"][0], cause="its LUNs change")
        except RequestRefused as refused:  # the command that began a change and the one that cancels it both move it
            now = read()
            if (now["server"], now["state"]) == (one["server"], one["state"]) and "already" not in str(refused):
                raise
        moved = partial(_is_served_after, one["epoch"])
        wait_until(moved, read, show, what=f"volume {name}", timeout_s=MOVE_S)


def _is_served_after(epoch: int, one: dict[str, Any]) -> bool:
    return one["epoch"] > epoch and is_served(one)


def _replace_lost(one: dict[str, Any], lost: str, new: str, *, yes: bool, planning: bool, config: Path) -> None:
    """This node fences what is left of a mirror that nobody can serve, and gives it another disk."""
    name, cluster = one["name"], load(config)
    refuse_servable(one)
    luns, _ = seen_luns(name, cluster)
    if luns.label.stack != "md" or set(luns.label.wwids) - set(luns.devices) != {lost}:
        fail(f"volume {name} is no mirror that lacks {lost} and nothing else; nothing was changed", Exit.REFUSED)
    left, begun = list(luns.devices.values()), named_wwid(new) in luns.label.joining
    refuse_other_change(luns.label, lost, named_wwid(new))
    if not begun:
        refuse_misfit(new, luns.label, luns.devices, lost)
    sources = [device for wwid, device in luns.devices.items() if wwid not in luns.label.joining]
    if not sources:
        fail(f"only a LUN that was still joining is left of volume {name}; nothing was changed", Exit.REFUSED)
    steps = (
        f"this node takes {luns.identify()}, and writes to its label that {named_wwid(new)} is in place of {lost}",
        "a node that sees both serves the volume, and copies its data there",
    )
    Plan(volume=one, steps=steps, stall="no node can serve it now").agree(planning=planning)
    if not yes and not _is_complete(name, sources):
        question = f"If {some(sources)} failed before {lost} did, what was written in between is lost. Go on?"
        if not click.confirm(question):
            fail("nothing was changed", Exit.REFUSED)
    if not begun:
        _refuse_risks(new, one["risk"], config)
    refuse_servable(look(name)[1])  # the question may have waited for long
    replace_lost(left, lost, new, cluster.identity, **epochs(name))
    ask("rescan")
    if one["wanted"] == "started":
        _carry_on(name)


def refuse_servable(one: dict[str, Any]) -> None:
    """A node that has the volume, or could take it, reaches the disk: it would go on writing there alone when the rest
    of the mirror is fenced."""
    if one["ready"] or one["state"] == "starting" or is_served(one):
        why = "a node could serve it, so none of its disks is lost: try again when it is served"
        fail(f"volume {one['name']}: {why}. Nothing was changed", Exit.REFUSED)


def _is_complete(name: str, left: list[str]) -> bool:
    """Does md say that these disks went on without the others?"""
    return all(ran_without_others(run(name, "mdadm", "--examine", partition(device, 2))) for device in left)


@click.command("cancel-change")
@click.argument("name", type=VOLUME)
@click.option("--yes", is_flag=True, help="Do not ask.")
@plan_option
@config_option
def volume_cancel_change(name: str, yes: bool, planning: bool, config: Path) -> None:
    """Cancel a `grow DISK`, `replace-lun` or `add-leg` that is under way or stuck.

    The volume keeps the LUNs that it had before, and the new ones are emptied. This also works for an LVM or md volume
    that is stopped, or down because the new LUN failed. If the command is interrupted, repeat it.
    """
    state, one = look(name)
    if not is_served(one):
        new = _cancel_unserved(one, yes=yes, planning=planning, config=config)
    elif one["change"] is None:
        new = []
    else:
        new = _cancel_served(one, able_server(state, one), yes=yes, planning=planning)
    click.echo(
        f"the change is cancelled: volume {name} does not use {some(new)}"
        if new
        else f"volume {name} has no change of its LUNs that can be cancelled; see `hactl volume show {name}`"
    )


def _cancel_served(one: dict[str, Any], server: str, *, yes: bool, planning: bool) -> list[str]:
    name = one["name"]
    steps = (
        f"{server} takes this change back: {one['change']['what']}",
        "the new LUNs are emptied; an LVM or md volume that uses them already moves once for that",
    )
    Plan(volume=one, steps=steps, stall=lambda: stall_of_move(name), backups=one["ready"]).agree(planning=planning)
    luns = _served_luns(one)
    if not yes and luns is not None and luns.label.stack == MIRROR and not luns.label.joining:
        legs = mirror_cancel.withdrawn(luns.label)
        if legs and not click.confirm(f"Remove the incomplete leg {some(legs)} from volume {name}, and empty it?"):
            fail("nothing was changed", Exit.REFUSED)
    done = ask("set-volume", GROW_S, node=server, change=json.dumps({"volume": name, "cancel": True}))
    if "cancelled" not in done:  # an older release ignores the field, and answers that it changed nothing
        fail(f"{server} or this node runs an older release, which cannot cancel; nothing was changed", Exit.REFUSED)
    for wwid in done["abandoned"]:
        click.echo(f"  {wwid} cannot be reached, and was not emptied", err=True)
    ask("rescan")
    _carry_on(name)
    return list(done["cancelled"])


def _cancel_unserved(one: dict[str, Any], *, yes: bool, planning: bool, config: Path) -> list[str]:
    """This node fences the LUNs that stay, and removes the others from LVM or md and from the label."""
    name, cluster = one["name"], load(config)
    luns, _ = seen_luns(name, cluster)
    label = luns.label
    new = label.joining or label.leaving
    if not new:
        return []
    if label.stack == MIRROR:
        fail(f"volume {name} is a mirror with a witness: start it first. Nothing was changed", Exit.REFUSED)
    if label.stack == "md" and not label.leaving:
        fail(f"{some(new)} takes the place of a LUN that is gone: use `hactl volume replace-lun`", Exit.REFUSED)
    if unseen := sorted(set(label.wwids) - {*new, *luns.devices}):
        fail(f"this node does not see {some(unseen)}, which volume {name} needs. Nothing was changed", Exit.REFUSED)
    _refuse_startable(one)
    staying = [device for wwid, device in luns.devices.items() if wwid not in new]
    steps = (f"this node takes {some(staying)}, and removes {some(new)} from the volume",)
    Plan(volume=one, steps=steps, stall="it is not served now").agree(planning=planning)
    if label.stack == "md":
        _refuse_stale(name, staying, [luns.devices[wwid] for wwid in new if wwid in luns.devices], yes)
    _refuse_startable(look(name)[1])  # the question may have waited for long
    stack = Stack.of(label.stack, name, label.volume_uuid, tuple(partition(device, 2) for device in staying))
    drop, reachable = Assembly(stack).drop_absent, (*luns.devices, *luns.left)
    cancel_unserved(staying, label, cluster.identity, **epochs(name), drop=drop, reachable=reachable)
    ask("rescan", volume=name, after="volume cancel-change")
    if one["wanted"] == "started":
        _carry_on(name)
    return list(new)


def _refuse_startable(one: dict[str, Any]) -> None:
    if one["state"] != "stopped" and (one["ready"] or one["state"] == "starting" or is_served(one)):
        name = one["name"]
        again = f"repeat this when it is served, or after `hactl volume stop {name}`"
        fail(f"a node may be about to serve volume {name}: {again}. Nothing was changed", Exit.REFUSED)


def _refuse_stale(name: str, staying: list[str], new: list[str], yes: bool) -> None:
    """The members of an md mirror that stay must have every write. `new`: the others that this node can read."""

    def count(device: str) -> int:
        return events(run(name, "mdadm", "--examine", partition(device, 2)))

    counts = [count(device) for device in staying]
    newer = []
    for device in new:
        with contextlib.suppress(FsError):  # md has not written a superblock there
            newer.append(count(device))
    # md also counts a member as current that missed one update of the superblocks.
    if not max(counts) or max(newer, default=0) > max(counts) + 1:
        fail(f"the newest data of volume {name} are on the new LUN alone. Nothing was changed", Exit.REFUSED)
    if min(counts) + 1 < max(counts) and not newer and not yes:
        question = "md gave up one of the old LUNs. Writes that reached only the new LUN are lost. Continue?"
        if not click.confirm(question):
            fail("nothing was changed", Exit.REFUSED)
