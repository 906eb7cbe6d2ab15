"""`hactl node` and `hactl key`: the nodes of the cluster and its key, and changes of both while it serves."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.client import POLL_S, Exit, fail, named, wait_until
from hactl.cli.options import NODE, config_option, json_option
from hactl.cluster.config_changes import addition
from hactl.config.files import changed, for_node
from hactl.config.settings import read_cluster
from hactl.protocol.client import call
from hactl.protocol.nodes import (
    AddNode,
    ConfigRequest,
    DrainNode,
    GetNodes,
    RemoveNode,
    ResumeNode,
    RotateKey,
    StartWithout,
)
from hactl.protocol.status import ClusterStatus, ConfigProgress, GetStatus, VolumeStatus

OTHERS_S = 2.0
"""A drain is refused when no other node becomes ready within this time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigChanged:
    what: str
    version: int
    seconds: float
    unheard: tuple[str, ...]


@click.group()
def node() -> None:
    """The nodes of the cluster."""


@node.command("list")
@json_option
def node_list(json_wanted: bool) -> None:
    """Every configured node: its state, and whether it could take over."""
    state = call(GetStatus())
    each = state.nodes
    lines = [f"\n  {one.name}: {line}" for one in each for line in (*one.reasons, one.evidence)]
    if state.non_voters:
        lines.append(f"\n  voters: {', '.join(one.name for one in each if one.name not in state.non_voters)}")
    render.show(each, render.nodes(each, details=True) + "".join(lines), json_wanted)


@node.command("show")
@click.argument("name", type=NODE)
@json_option
def node_show(name: str, json_wanted: bool) -> None:
    """Everything about one node, as this node sees it."""
    one = named("node", name, call(GetNodes()))
    render.show(one, render.node(one), json_wanted)


@node.command("drain")
@click.option("--timeout", "timeout_s", default=60.0, show_default=True, help="Seconds to wait for the end.")
def node_drain(timeout_s: float) -> None:
    """Move every volume of THIS node to others, and give it none until `hactl node resume` or a restart of hactld.

    This also runs by itself when hactl-nodewatch is stopped, as at a shutdown.
    """
    began = time.monotonic()
    stuck_since: float | None = None
    call(DrainNode())
    while left := _held(state := call(GetStatus())):
        now = time.monotonic()
        stuck_since = (stuck_since or now) if any(volume.next is None for volume in left) else None
        names = ", ".join(volume.name for volume in left)
        if stuck_since is not None and now - stuck_since >= OTHERS_S:
            call(ResumeNode())
            fail(f"no other node is ready to take {names}: {state.me} keeps them. See `hactl status`", Exit.REFUSED)
        if now - began >= timeout_s:
            fail(f"{state.me} still has {names}, and stays on standby; see `hactl status`", Exit.UNKNOWN)
        time.sleep(POLL_S)
    click.echo(f"{state.me} is on standby and has no volume, after {time.monotonic() - began:.1f} s")


@node.command("resume")
def node_resume() -> None:
    """Let THIS node take volumes again after `hactl node drain`."""
    call(ResumeNode())
    click.echo("this node may take volumes again")


@node.command("start-without")
@click.argument("names", metavar="NODE...", type=NODE, nargs=-1, required=True)
@click.option("--yes", is_flag=True, help="Do not ask.")
def node_start_without(names: tuple[str, ...], yes: bool) -> None:
    """Let THIS node start without its old state although NODE... is unreachable. Only if they are certainly off.

    A node has no state when the cluster is new or its disk was replaced. It then waits for every other node, because
    it may have given them a vote or a promise. `hactl status` shows which nodes it waits for.
    """
    listed = ", ".join(names)
    click.echo(
        f"If {listed} still runs and is only unreachable, two nodes may serve one volume, and clients read old data.\n"
        f"Check it on site: {listed} must be switched off, or never have been installed."
    )
    if not yes and not click.confirm(f"Is {listed} switched off?"):
        fail("nothing was changed", Exit.REFUSED)
    call(StartWithout(nodes=names))
    click.echo("Done. `hactl status` shows when this node takes part.")


def _held(state: ClusterStatus) -> list[VolumeStatus]:
    """The volumes that this node holds, or is about to take or release."""
    return [volume for volume in state.volumes if volume.phases.get(state.me, "standby") != "standby"]


_timeout = click.option(
    "--timeout", "timeout_s", default=60.0, show_default=True, help="Seconds to wait until every node has the change."
)
_force = click.option("--force", is_flag=True, help="Skip availability checks; safety checks still apply.")
_number = click.option("--number", required=True, type=click.IntRange(1, 4095), help="Of this node only: never reused.")
_address = click.option(
    "--address", "addresses", multiple=True, required=True, help="One per heartbeat link, in the order of the links."
)


@node.command("add")
@click.argument("name")
@_number
@_address
@click.option("--votes-only", is_flag=True, help="It runs only hactl-nodewatch, and never has a volume.")
@click.option("--domain", default="", help="What fails as a whole with it, as a rack: `domain` in hactl.toml.")
@click.option("--prepare", is_flag=True, help="Change nothing: print the hactl.toml for the new node.")
@_force
@_timeout
@config_option
@json_option
def node_add(
    name: str,
    number: int,
    addresses: tuple[str, ...],
    votes_only: bool,
    domain: str,
    prepare: bool,
    force: bool,
    timeout_s: float,
    config: Path,
    json_wanted: bool,
) -> None:
    """Add a node while the cluster serves.

    Best in this order: print its hactl.toml with --prepare, copy that and cluster.key to the new host (by scp,
    mode 0600), start its daemons, then run this command without --prepare: the new node counts at once.
    """
    request = AddNode(node=name, number=number, addresses=addresses, votes_only=votes_only, domain=domain, force=force)
    text = prepared(config, request)
    if prepare:
        click.echo(text, nl=False)
        return
    result = change_members(request, timeout_s)
    if name in result.unheard:
        click.echo(
            f"{name} is unreachable. Copy {config} and cluster.key (mode 0600) to its /etc/hactl, then:", err=True
        )
        click.echo("  systemctl enable --now hactl-nodewatch hactld", err=True)
    _show(result, json_wanted)


@node.command("remove")
@click.argument("name", type=NODE)
@_force
@_timeout
@json_option
def node_remove(name: str, force: bool, timeout_s: float, json_wanted: bool) -> None:
    """Remove a node while the cluster serves. It must serve nothing; it may be off.

    Its number is not free afterwards: other nodes need other numbers.
    """
    result = change_members(RemoveNode(node=name, force=force), timeout_s)
    click.echo(f"If {name} still runs, run `systemctl disable --now hactl-nodewatch hactld` there", err=True)
    _show(result, json_wanted)


@node.command("replace")
@click.argument("old", type=NODE)
@click.argument("new")
@_number
@_address
@_timeout
@config_option
@json_option
def node_replace(
    old: str, new: str, number: int, addresses: tuple[str, ...], timeout_s: float, config: Path, json_wanted: bool
) -> None:
    """Replace node OLD by NEW, which has a number of its own: one is added and the other removed.

    OLD is removed first if it is off, and last if it is alive: so the cluster survives most failures meanwhile.
    One of seven voters is always removed first, so that NEW gets its vote.
    """
    cluster = read_cluster(config)
    alive = named("node", old, call(GetStatus()).nodes).state == "alive"
    add_first = alive and (old in cluster.non_voters or not cluster.has_all_voters)
    add, remove = AddNode(node=new, number=number, addresses=addresses), RemoveNode(node=old, force=True)
    prepared(config, add)
    began = time.monotonic()
    for request in (add, remove) if add_first else (remove, add):
        result = change_members(request, timeout_s)
    seconds = round(time.monotonic() - began, 1)
    _show(replace(result, what=f"replace {old} by {new} (number {number})", seconds=seconds), json_wanted)


@click.group()
def key() -> None:
    """The cluster's secret key."""


@key.command("rotate")
@_timeout
@json_option
def key_rotate(timeout_s: float, json_wanted: bool) -> None:
    """Make a new cluster key and distribute it to every node, in three steps, while the cluster serves.

    It is sent encrypted with the present key. If somebody who can listen on the network knows that one, stop the
    cluster and copy a new key file to each node instead.
    """
    _show(change_members(RotateKey(), timeout_s), json_wanted)


def prepared(config: Path, request: AddNode) -> str:
    """The new node's hactl.toml."""
    change = addition(read_cluster(config), request)
    return for_node(changed(config.read_text(), change)[0], request.node)


def change_members(request: ConfigRequest, timeout_s: float) -> ConfigChanged:
    """Have the leader begin a change of the configuration, and wait until every node has it."""
    began = time.monotonic()
    answer = call(request)
    target = int(answer.version)

    def done(state: ConfigProgress) -> bool:
        if isinstance(request, RotateKey) and (state.version < target + 2 or len(state.keys) != 1):
            return False  # two more changes follow the first
        return state.version >= target and state.change is None and not state.behind

    state = wait_until(
        done,
        read=lambda: call(GetStatus()).config,
        show=_progress,
        what=answer.what,
        timeout_s=timeout_s,
        hint=lambda state: "It continues by itself once the missing nodes are reachable; see `hactl status`",
    )
    unheard = [name for name, version in state.versions.items() if version == 0]
    seconds = round(time.monotonic() - began, 1)
    return ConfigChanged(what=answer.what, version=state.version, seconds=seconds, unheard=tuple(unheard))


def _progress(state: ConfigProgress) -> str:
    if state.change is not None:
        how = "chosen" if state.chosen else f"accepted by {', '.join(state.accepted_by) or 'no node yet'}"
        return f"version {state.version + 1}: {state.change}, {how}"
    late = f", but not yet on {', '.join(state.behind)}" if state.behind else ""
    return f"version {state.version} is in force{late}"


def _show(result: ConfigChanged, json_wanted: bool) -> None:
    text = f"{result.what}: done, version {result.version} of the configuration, after {result.seconds:g} s"
    render.show(result, text, json_wanted)
