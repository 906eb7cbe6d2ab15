"""`hactl maintenance`, and the commands of `hactl node` that take a node out of service."""

from __future__ import annotations

import time
from datetime import timedelta
from typing import NoReturn

import click

from hactl.cli.changes import changing, end_with_plan, plan_option, unchanged
from hactl.cli.client import POLL_S, CommandGroup, Exit, fail, named, wait_until
from hactl.cli.options import NODE, confirm, timeout_option, whole_seconds, yes_option
from hactl.cli.volume.plan import warn_of_deleted_files
from hactl.protocol.client import call
from hactl.protocol.nodes import DrainNode, ResumeNode, SetDrained, SetMaintenance
from hactl.protocol.phases import VolumePhase
from hactl.protocol.placement import ConfirmOff
from hactl.protocol.status import (
    ClusterStatus,
    GetStatus,
    MemberStatus,
    NodeStanding,
    VolumeStatus,
    maintenance_problem,
)

OTHERS_S = 2.0
"""A drain is refused when no other node becomes ready within this time."""


@click.command("drain")
@click.argument("name", metavar="[NODE]", type=NODE, required=False)
@timeout_option()
@plan_option
@changing
def node_drain(name: str | None, timeout_s: float, planning: bool) -> None:
    """Move all volumes off a node, and keep them away.

    NODE gets no volumes until you run `hactl node resume NODE`, even after reboots. Without NODE, this node is drained
    only until hactld restarts. That also happens automatically when hactl-nodewatch stops, for example at shutdown.

    The command also waits while a volume depends on a local disk of the node.

    Example: hactl node drain n2
    """
    began, before = time.monotonic(), call(GetStatus())
    node = named("node", name or before.me, before.nodes)
    if planning:
        _plan_drain(before, node, is_lasting=bool(name))
    if name:
        new = call(SetDrained(node=name, on=True)).changed
    else:
        call(DrainNode())
        new = not node.standby
    stuck_since: float | None = None
    while left := _held(call(GetStatus()), node.name):
        now = time.monotonic()
        stuck_since = (stuck_since or now) if any(volume.next is None for volume in left) else None
        names = ", ".join(volume.name for volume in left)
        if stuck_since is not None and now - stuck_since >= OTHERS_S:
            if not name:
                call(ResumeNode())
            elif new:
                call(SetDrained(node=name, on=False))
            fail(f"no other node is ready to take {names}: {node.name} keeps them. See `hactl status`", Exit.REFUSED)
        if now - began >= timeout_s:
            fail(f"{node.name} still holds {names} and stays drained; see `hactl status`", Exit.UNKNOWN)
        time.sleep(POLL_S)
    wait_until(
        lambda reasons: not reasons,
        read=lambda: [reason for volume in call(GetStatus()).volumes if (reason := volume.reason_to_keep(node.name))],
        show="; ".join,
        what=f"the drain of {node.name}",
        timeout_s=timeout_s,
        began=began,
        hint=lambda reasons: "It serves nothing and stays drained, but do not stop it yet",
        slowly=lambda reasons: True,
    )
    if not new and not _held(before, node.name):
        unchanged(f"{node.name} is already drained and has no volume")
    click.echo(f"{node.name} is drained and has no volume, after {time.monotonic() - began:.1f} s")


def _plan_drain(state: ClusterStatus, node: MemberStatus, *, is_lasting: bool) -> NoReturn:
    held = _held(state, node.name)
    reasons = [reason for volume in state.volumes if (reason := volume.reason_to_keep(node.name))]
    if stuck := ", ".join(volume.name for volume in held if volume.next is None):
        fail(f"no other node is ready to take {stuck}: {node.name} would keep them. See `hactl status`", Exit.REFUSED)
    if (node.drained if is_lasting else node.standby) and not held and not reasons:
        unchanged(f"{node.name} is already drained and has no volume")
    able = {volume.name: {volume.server, *volume.ready} - {None} for volume in state.volumes}
    last = [name for name, nodes in able.items() if node.name in nodes and len(nodes) == 2]
    for volume in held:
        warn_of_deleted_files(volume)
    end_with_plan(
        f"{node.name} gets no volumes until {'it is resumed' if is_lasting else 'its hactld restarts'}",
        *(f"volume {each.name} moves to {' or '.join(each.ready)}, and its clients pause briefly" for each in held),
        *(f"the command waits, because {reason}" for reason in reasons),
        *([f"afterwards NO other node can take over {', '.join(last)}"] if last else []),
    )


def _held(state: ClusterStatus, name: str) -> list[VolumeStatus]:
    """The volumes that the node holds, or is about to take or release. The last report of a lost node is outdated."""
    if name != state.me and named("node", name, state.nodes).state != NodeStanding.ALIVE:
        return []
    return [volume for volume in state.volumes if volume.phases.get(name) not in (None, VolumePhase.STANDBY)]


@click.command("resume")
@click.argument("name", metavar="[NODE]", type=NODE, required=False)
@plan_option
@changing
def node_resume(name: str | None, planning: bool) -> None:
    """Allow a node to take volumes again after a drain.

    Without NODE, the command applies to this node. Volumes do not move back automatically.

    Example: hactl node resume n2
    """
    state = call(GetStatus())
    node = named("node", name or state.me, state.nodes)
    if node.name != state.me and node.standby and not node.drained and node.state == NodeStanding.ALIVE:
        fail(f"{node.name} was drained locally; run `hactl node resume` there", Exit.REFUSED)
    if planning:
        if not (node.drained or node.standby):
            unchanged(f"{node.name} is not drained")
        end_with_plan(f"{node.name} may take volumes again", "no volume moves back automatically")
    changed = (node.drained or node.name != state.me) and call(SetDrained(node=node.name, on=False)).changed
    if node.name == state.me:
        call(ResumeNode())
    if not changed and (node.name != state.me or not node.standby):
        unchanged(f"{node.name} is not drained")
    click.echo(f"{name or 'this node'} may take volumes again")


@click.command("confirm-off")
@click.argument("name", metavar="NODE", type=NODE)
@yes_option
@changing
def node_confirm_off(name: str, yes: bool) -> None:
    """Confirm that a node was switched off by hand.

    A volume on storage that cannot fence waits for proof that a lost node has stopped. Your word replaces that of the
    node's fence agent. It counts until the node returns. A new leader that cannot prove that the node stayed away
    needs it again.

    Example: hactl node confirm-off n2
    """
    named("node", name, call(GetStatus()).nodes)
    click.echo(f"If {name} is still running, two nodes may write to one volume and DESTROY ITS DATA.")
    confirm(f"Have you seen that {name} has no power?", yes=yes)
    if call(ConfirmOff(node=name)).unchanged:
        unchanged(f"{name} is already known to be off")
    click.echo(f"{name} counts as powered off; `hactl status` shows the failover")


@click.group(cls=CommandGroup)
def maintenance() -> None:
    """Suspend and resume automatic failovers.

    In maintenance mode, hactl starts no failover or move of its own. If a primary fails, its clients wait until it
    returns, until you move or start the volume, or until the mode ends.
    """


@maintenance.command("on")
@click.option("--for", "for_s", type=whole_seconds(1), help="End the mode after this time, such as 30m or 2h.")
@plan_option
@changing
def maintenance_on(for_s: int | None, planning: bool) -> None:
    """Switch maintenance mode on.

    Example: hactl maintenance on --for 2h
    """
    if planning:
        if (mode := call(GetStatus()).maintenance) and mode.left_s is None and not for_s:
            unchanged("maintenance mode is already on")
        until = f"for {timedelta(seconds=for_s)}" if for_s else "until maintenance mode is switched off"
        end_with_plan(f"no volume fails over {until}", "if a primary fails meanwhile, its clients wait")
    if not call(SetMaintenance(on=True, for_s=for_s or 0)).changed:
        unchanged("maintenance mode is already on")
    mode = call(GetStatus()).maintenance
    click.echo(maintenance_problem(mode) if mode else "maintenance mode was on, and has already ended")


@maintenance.command("off")
@plan_option
@changing
def maintenance_off(planning: bool) -> None:
    """Switch maintenance mode off.

    Volumes whose primary has failed meanwhile fail over now.
    """
    if planning:
        if not call(GetStatus()).maintenance:
            unchanged("maintenance mode is already off")
        end_with_plan("volumes fail over automatically again", "those whose primary has failed meanwhile do so now")
    if not call(SetMaintenance(on=False)).changed:
        unchanged("maintenance mode is already off")
    click.echo("maintenance mode is off")
