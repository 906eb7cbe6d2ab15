"""`hactl volume`: where each volume is served, and planned changes of that."""

from __future__ import annotations

import ipaddress
import json
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from fencing.label import SINCE, format_of
from fs._units import Units
from hactl.cli import render
from hactl.cli.client import Exit, ask, fail, find, wait_until
from hactl.cli.disk import NOT_SERVED, change_stopped, check_name, checked_settings, volume
from hactl.cli.options import (
    NODE,
    VOLUME,
    clients_option,
    config_option,
    json_option,
    nodes_option,
    threads_option,
    weight_option,
)
from hactl.cli.plan import Plan, backups, force_option, plan_option, planned_move, stall_of_move
from hactl.cli.volumes.snapshot import snapshot
from hactl.config.settings import load
from hactl.errors import HaError

MOVE_LEAST_S = 0.4
"""No move has ended sooner. To ask meanwhile takes a processor from hactld, while clients wait for it."""
NO_STALL = "no client waits"
FOLLOWS = 3
"""The label's format that came with two addresses and clients' rights."""
volume.add_command(snapshot)
_timeout = click.option("--timeout", "timeout_s", default=60.0, show_default=True, help="Seconds to wait for the end.")


@volume.command("list")
@json_option
def volume_list(json_wanted: bool) -> None:
    """Every volume: where it is, its epoch and key, and who would take it next."""
    each = ask("status")["volumes"]
    render.show(each, render.volumes(each), json_wanted)


@volume.command("show")
@click.argument("name", type=VOLUME)
@json_option
def volume_show(name: str, json_wanted: bool) -> None:
    """Everything that is known about one volume."""
    one = _find(name)
    text = "\n".join(f"{key:9} {render.plain(value)}" for key, value in one.items())
    render.show(one, text, json_wanted)


@volume.command("move")
@click.argument("name", type=VOLUME)
@click.argument("node", required=False, type=NODE)
@plan_option
@force_option
@_timeout
def volume_move(name: str, node: str | None, planning: bool, force: bool, timeout_s: float) -> None:
    """Move a volume to another node (NODE, or the best one), and wait until it is served there."""
    state, before = look(name)
    target = node or before["next"]
    if target is not None:
        after = backups(state, before, target)
        plan = Plan(volume=before, steps=planned_move(before, target), stall=lambda: stall_of_move(name), backups=after)
        plan.agree(planning=planning, force=force)
    began = time.monotonic()
    goal = ask("move", volume=name, node=target or "")["target"]
    click.echo(f"volume {name}: {before['server']} -> {goal}")
    time.sleep(MOVE_LEAST_S)
    _wait(name, lambda one: one["server"] == goal and is_served(one), timeout_s)
    click.echo(f"volume {name} is served by {goal} after {time.monotonic() - began:.1f} s")


@volume.command("set")
@click.argument("name", type=VOLUME)
@clients_option
@nodes_option
@weight_option
@threads_option
@click.option("--grace-s", type=int, help="How long a takeover waits for clients.")
@click.option("--address", help="Another address for clients, with its prefix. It has both until --drop-address.")
@click.option("--drop-address", metavar="ADDRESS", help="Give up one of its two addresses.")
@click.option("--lease-s", type=int, help="NFSv4 lease, seconds.")
@plan_option
@force_option
@_timeout
@config_option
def volume_set(
    name: str, drop_address: str | None, planning: bool, force: bool, timeout_s: float, config: Path, **wanted: Any
) -> None:
    """Change a volume. What is given replaces what was set before.

    While it is served, most of it is in force once another node serves it: so it is moved.
    """
    state, before = look(name)
    change = checked_settings(before, [node["name"] for node in state["nodes"]], **wanted)
    if "address" in change and drop_address is not None:
        fail("give a volume its new address first, and drop the old one when no client uses it", Exit.USAGE)
    if "address" in change:
        change["address"] = _with_address(before, change["address"])
    if drop_address is not None:
        change["address"] = _without_address(before, drop_address)
    if not change:
        fail("nothing to change was given; see `hactl volume set --help`", Exit.USAGE)
    if before["state"] == "stopped":
        if change.get("grace_s", before["grace_s"]) < before["grace_s"]:
            what = f"clients that wait for the volume may need its grace_s of {before['grace_s']}"
            fail(f"{what}: `hactl volume start {name}` first. Nothing was changed", Exit.REFUSED)
        steps = (f"this node writes to the label of the stopped volume: {_listed(change)}",)
        Plan(volume=before, steps=steps, stall=NOT_SERVED).agree(planning=planning)
        change_stopped(name, config, change)
    else:
        _change_served(state, before, change, planning=planning, force=force, timeout_s=timeout_s)
    click.echo(f"volume {name} is changed")
    new, _, old = change.get("address", "").partition(",")
    if old:
        click.echo(
            f"clients can use {new} and {old} now. On each of them, unmount the volume, then mount the new address."
        )
        click.echo(f"When all did: hactl volume set {name} --drop-address {old}")


@volume.command("rename")
@click.argument("name", type=VOLUME)
@click.argument("new")
@plan_option
@force_option
@_timeout
@config_option
def volume_rename(name: str, new: str, planning: bool, force: bool, timeout_s: float, config: Path) -> None:
    """Call the volume NAME NEW from now on. Clients keep their mounts and locks.

    On nodes it is at /srv/NEW then, and services follow hactl-volume@NEW.target.
    """
    check_name(new)
    state, before = look(name)
    if new in [each["name"] for each in state["volumes"]]:
        fail(f"there is a volume {new} already; choose another name", Exit.USAGE)
    nodes = [node for node in state["nodes"] if not node["votes_only"]]
    if behind := [node["name"] for node in nodes if node["label_format"] < SINCE["first_name"]]:
        why = f"{', '.join(behind)} would go on with the old name: unreachable, or of an older release"
        fail(f"{why}. Nothing was changed; see `hactl upgrade --check`", Exit.REFUSED)
    distrust = load(config).cluster.fencing.distrust
    if (name in distrust) != (new in distrust):
        fail(
            f"[fencing] distrust in {config} must have {name} and {new}, on every node. Nothing was changed",
            Exit.REFUSED,
        )
    if (units := Units(name).wanted()) and Units(new).wanted() != units and not force:
        follow = f"`systemctl add-wants {Units(new).target} {' '.join(units)}` on every node first, or use --force"
        fail(f"these services would not follow it: {follow}. Nothing was changed", Exit.REFUSED)
    if before["state"] == "stopped":
        steps = ("this node writes the new name to the label of the stopped volume",)
        Plan(volume=before, steps=steps, stall=NOT_SERVED).agree(planning=planning)
        change_stopped(name, config, {"volume": new})
    else:
        _change_served(state, before, {"name": new}, planning=planning, force=force, timeout_s=timeout_s)
    click.echo(f"volume {name} is called {new} now")


def _change_served(
    state: dict[str, Any],
    before: dict[str, Any],
    change: dict[str, Any],
    *,
    planning: bool,
    force: bool,
    timeout_s: float,
) -> None:
    """Have the server write the volume's label, then move the volume if the change takes that. A server that fails in
    between leaves the same to the next one: it makes everything from the label."""
    name, label_format = before["name"], _label_format(before, change)
    server = able_server(state, before, label_format)
    able = backups(state, before, server, nodes=change.get("nodes", ()), label_format=label_format)
    steps: tuple[str, ...] = (f"{server} writes to the volume's label: {_listed(change)}",)
    target = ""
    if change.keys() - {"nodes", "weight"}:
        if not able:
            fail(
                f"no other node is ready to take {name}, and this change takes a move; nothing was changed",
                Exit.REFUSED,
            )
        target = before["next"] if before["next"] in able else able[0]
        steps += planned_move(before, target)
        able = backups(state, before, target, nodes=change.get("nodes", ()), label_format=label_format)
    stall = (lambda: stall_of_move(name)) if target else NO_STALL
    Plan(volume=before, steps=steps, stall=stall, backups=able).agree(planning=planning, force=force)
    ask("set-volume", node=server, change=json.dumps({"volume": name, "force": force, **change}))
    if not target:
        return
    if "name" in change:
        name = change["name"]
        _wait_for_name(name, target, before["epoch"], timeout_s)
    if _find(name)["epoch"] == before["epoch"]:  # else its server failed, and another one has taken it already
        try:
            ask("move", volume=name, node=target, cause="its settings changed")
        except HaError as refused:
            click.echo(f"  not moved yet: {refused}", err=True)
    _wait(name, lambda one: one["epoch"] > before["epoch"] and is_served(one), timeout_s)


def _label_format(before: dict[str, Any], change: dict[str, Any]) -> int:
    """Which labels a node must know to make this change, and to serve the volume afterwards."""
    known = [SINCE["weight"]] if change.keys() & {"lease_s", "weight", "threads"} else []
    known += [SINCE["first_name"]] if "name" in change else []
    after = {**before, **change}
    return max(*known, FOLLOWS, format_of(after["address"], after["clients"]))


def _wait_for_name(name: str, node: str, epoch: int, timeout_s: float) -> None:
    """Until that node could take the volume under its new name, or one did: it had this epoch before."""
    ask("rescan")
    wait_until(
        lambda rows: any(one["name"] == name and (node in one["ready"] or one["epoch"] > epoch) for one in rows),
        read=lambda: list(ask("status")["volumes"]),
        show=lambda rows: f"{node} prepares to serve {name}",
        what=f"volume {name}",
        timeout_s=timeout_s,
    )


def _listed(change: dict[str, Any]) -> str:
    return ", ".join(f"{key} = {render.plain(value)}" for key, value in change.items())


def _with_address(before: dict[str, Any], address: str) -> str:
    """What the volume has while clients change to this one."""
    name, present = before["name"], before["address"].split(",")
    if before["state"] == "stopped":
        return address
    if len(present) > 1:
        again = f"`hactl volume set {name} --drop-address` one of them first"
        fail(f"volume {name} has two addresses already, {' and '.join(present)}: {again}", Exit.USAGE)
    new, old = map(ipaddress.ip_interface, (address, present[0]))
    if new.ip == old.ip:
        fail(f"volume {name} has the address {new.ip} already", Exit.USAGE)
    if new.version != old.version:
        what = f"a volume that is served cannot have an IPv4 and an IPv6 address, {new} and {old}"
        fail(f"{what}: `hactl volume stop {name}` first. Nothing was changed", Exit.REFUSED)
    return f"{address},{present[0]}"


def _without_address(before: dict[str, Any], address: str) -> str:
    present: list[str] = before["address"].split(",")
    left = [each for each in present if each.partition("/")[0] != address.partition("/")[0]]
    if len(left) == len(present) or not left:
        fail(
            f"{address} is not one of two addresses of volume {before['name']}: it has {' and '.join(present)}",
            Exit.USAGE,
        )
    return ",".join(left)


@volume.command("stop")
@click.argument("name", type=VOLUME)
@plan_option
@_timeout
def volume_stop(name: str, planning: bool, timeout_s: float) -> None:
    """Stop serving a volume. It stays stopped, also after restarts, until `hactl volume start`."""
    state, before = look(name)
    steps = (planned_move(before, "")[0], "its disk stays reserved")
    stall = f"clients wait until `hactl volume start {name}`"
    Plan(volume=before, steps=steps, stall=stall).agree(planning=planning)
    with suppress(HaError):  # first, so that it stays stopped if its server fails before it has left
        server = able_server(state, before)
        ask("set-volume", node=server, change=json.dumps({"volume": name, "wanted": "stopped"}))
    ask("stop", volume=name)

    def served_again(one: dict[str, Any]) -> bool:
        return one["epoch"] > before["epoch"] and is_served(one)

    found = _wait(
        name,
        lambda one: (one["state"] == "stopped" and one["server"] is None) or served_again(one),
        timeout_s,
    )
    if served_again(found):
        fail(
            f"{before['server']} failed meanwhile, and {found['server']} serves volume {name}: try again", Exit.REFUSED
        )
    click.echo(f"volume {name} is stopped; its disk stays reserved. Start it with `hactl volume start {name}`")


@volume.command("start")
@click.argument("name", type=VOLUME)
@_timeout
def volume_start(name: str, timeout_s: float) -> None:
    """Serve a stopped volume again, on the best node for it."""
    _find(name)
    ask("start", volume=name)
    click.echo(f"volume {name} is served by {_wait(name, is_served, timeout_s)['server']}")


def able_server(state: dict[str, Any], before: dict[str, Any], label_format: int = FOLLOWS) -> str:
    """Which node serves the volume. Fails if none does, or one that cannot change its label."""
    name, server = before["name"], before["server"]
    if not is_served(before):
        fail(f"volume {name} is not served now; nothing was changed", Exit.REFUSED)
    if find("node", server, state["nodes"])["label_format"] < label_format:
        fail(f"{server} has an older release, which cannot do this; nothing was changed", Exit.REFUSED)
    return str(server)


def is_served(one: dict[str, Any]) -> bool:
    return one["state"] in ("serving", "reclaiming")


def look(name: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """The whole cluster, and this volume."""
    state = ask("status")
    return state, find("volume", name, state["volumes"])


def _find(name: str) -> dict[str, Any]:
    return look(name)[1]


def _wait(name: str, done: Callable[[dict[str, Any]], bool], timeout_s: float) -> dict[str, Any]:
    return wait_until(
        done,
        read=lambda: _find(name),
        show=lambda one: f"{one['state']} on {one['server'] or 'no node'}",
        what=f"volume {name}",
        timeout_s=timeout_s,
        hint=lambda one: "; ".join(one["problems"]) or "No reason is known",
    )
