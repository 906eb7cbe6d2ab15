"""`hactl volume grow`, `replace-lun` and `cancel-change`: which disks a volume is on.

`fencing/acquisition/set_change.py` has the theory.
"""

from __future__ import annotations

import json
import math
from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Any

import click

from fencing.errors import some
from fencing.label import MIRROR, SINCE
from hactl.cli.client import Exit, ask, fail, trial, wait_until
from hactl.cli.options import DISK, VOLUME, config_option, confirm, say, snapshot_space_option, yes_option
from hactl.cli.volume.change import NO_STALL, able_server, is_served, look
from hactl.cli.volume.plan import Plan, backups, force_option, plan_option, planned_move, stall_of_move
from hactl.config.settings import load
from hactl.errors import RequestRefused
from hactl.storage_checks.fitness import refuse_new_risks
from hactl.storage_checks.relay import FACTS_S, HOST_FACTS
from hactl.volume.offline.disks import named_wwid, refuse_misfits, require_joined, served_luns, wwid_or_name
from hactl.volume.offline.recovery import Cancellation, LostLunReplacement
from hactl.volume.storage import mirror_cancel
from hactl.volume.storage.sets import LunSet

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
@yes_option
@plan_option
@config_option
def volume_replace_lun(name: str, old: str, new: str, yes: bool, planning: bool, config: Path) -> None:
    """Move what is on the disk OLD of a volume to the empty disk NEW, while clients use it.

    For volumes that were made with --stack. Afterwards OLD is empty. The copy goes on when the command is interrupted;
    repeat the command for the rest.

    If OLD is gone for good, name it by its WWID. A volume with --stack md is not served then; NEW takes the place of
    OLD, and it is served again while data are copied there.
    """
    state, one = look(name)
    if one.get("mirror"):
        if not one["mirror"].get(wwid_or_name(old), "").startswith("witness"):
            refuse_misfits(luns_here(state, one), (new,), wwid_or_name(old))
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
    refuse_misfits(luns_here(state, before), disks, leaves)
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
            refuse_new_risks(disk, load(config), say, accepted=before["risk"])
        _refuse_unseen(joins, able)
    change = json.dumps({"volume": name, "joins": joins, "leaves": leaves})
    ask("set-volume", GROW_S, node=server, change=change)
    ask("rescan")
    _carry_on(name)
    require_joined(name, disks)


def luns_here(state: dict[str, Any], one: dict[str, Any]) -> LunSet | None:
    return served_luns(one["mirror"], one["devices"].get(state["me"], "")) if is_served(one) else None


def change_mirror(one: dict[str, Any], config: Path, *, new: str = "", witness: str = "", old: str = "") -> None:
    """Returns when the volume has the LUNs that it is to have."""
    name, disks = one["name"], {disk: named_wwid(disk) for disk in (new, witness) if disk}
    if one["change"] is None:
        for disk in disks:
            refuse_new_risks(disk, load(config), say, accepted=one["risk"])
        _refuse_unseen(list(disks.values()), one["ready"])
    change = {"joins": [disks[new]] if new else [], "witness": disks.get(witness, ""), "leaves": wwid_or_name(old)}
    ask("set-volume", GROW_S, node=able_server(*look(name)), change=json.dumps({"volume": name, **change}))
    ask("rescan")
    _carry_on(name)
    require_joined(name, disks)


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
    replacement = LostLunReplacement.find(name, cluster, lost, new)
    luns = replacement.luns.identify()
    steps = (
        f"this node takes {luns}, and writes to its label that {named_wwid(new)} is in place of {lost}",
        "a node that sees both serves the volume, and copies its data there",
    )
    Plan(volume=one, steps=steps, stall="no node can serve it now").agree(planning=planning)
    if not yes and replacement.may_lose_writes():
        confirm(f"If {some(replacement.sources)} failed before {lost} did, what was written in between is lost. Go on?")
    if not replacement.begun:
        refuse_new_risks(new, load(config), say, accepted=one["risk"])
    refuse_servable(look(name)[1])  # the question may have waited for long
    replacement.carry_out(cluster)
    ask("rescan")
    if one["wanted"] == "started":
        _carry_on(name)


def refuse_servable(one: dict[str, Any]) -> None:
    """A node that has the volume, or could take it, reaches the disk: it would go on writing there alone when the rest
    of the mirror is fenced."""
    if one["ready"] or one["state"] == "starting" or is_served(one):
        why = "a node could serve it, so none of its disks is lost: try again when it is served"
        fail(f"volume {one['name']}: {why}. Nothing was changed", Exit.REFUSED)


@click.command("cancel-change")
@click.argument("name", type=VOLUME)
@yes_option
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
        new = _cancel_served(state, one, yes=yes, planning=planning)
    click.echo(
        f"the change is cancelled: volume {name} does not use {some(new)}"
        if new
        else f"volume {name} has no change of its LUNs that can be cancelled; see `hactl volume show {name}`"
    )


def _cancel_served(state: dict[str, Any], one: dict[str, Any], *, yes: bool, planning: bool) -> list[str]:
    name, server = one["name"], able_server(state, one)
    steps = (
        f"{server} takes this change back: {one['change']['what']}",
        "the new LUNs are emptied; an LVM or md volume that uses them already moves once for that",
    )
    Plan(volume=one, steps=steps, stall=lambda: stall_of_move(name), backups=one["ready"]).agree(planning=planning)
    luns = luns_here(state, one)
    if not yes and luns is not None and luns.label.stack == MIRROR and not luns.label.joining:
        legs = mirror_cancel.withdrawn(luns.label)
        if legs:
            confirm(f"Remove the incomplete leg {some(legs)} from volume {name}, and empty it?")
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
    cancellation = Cancellation.find(name, cluster)
    if not cancellation.new:
        return []
    _refuse_startable(one)
    steps = (f"this node takes {some(cancellation.staying)}, and removes {some(cancellation.new)} from the volume",)
    Plan(volume=one, steps=steps, stall="it is not served now").agree(planning=planning)
    if cancellation.may_lose_writes() and not yes:
        confirm("md gave up one of the old LUNs. Writes that reached only the new LUN are lost. Continue?")
    _refuse_startable(look(name)[1])  # the question may have waited for long
    cancellation.carry_out(cluster)
    ask("rescan", volume=name, after="volume cancel-change")
    if one["wanted"] == "started":
        _carry_on(name)
    return list(cancellation.new)


def _refuse_startable(one: dict[str, Any]) -> None:
    if one["state"] != "stopped" and (one["ready"] or one["state"] == "starting" or is_served(one)):
        name = one["name"]
        again = f"repeat this when it is served, or after `hactl volume stop {name}`"
        fail(f"a node may be about to serve volume {name}: {again}. Nothing was changed", Exit.REFUSED)
