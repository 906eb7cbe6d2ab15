"""The subcommands of `hactl node` and `hactl key` that change the members and the key of a running cluster."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from contextlib import redirect_stdout
from dataclasses import replace
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.changes import changing, in_history, unchanged
from hactl.cli.client import CommandGroup, Exit, fail, named
from hactl.cli.hosts import reinstall
from hactl.cli.hosts.over_ssh import Remote
from hactl.cli.hosts.reconfigure import ConfigChanged, change_members
from hactl.cli.options import NODE, config_option, confirm, json_option, timeout_option, yes_option
from hactl.cluster.config_changes.requests import addition
from hactl.config.editable import as_json
from hactl.config.files import ConfigFile, changed, for_node
from hactl.config.settings import Paths, load, read_cluster, read_text
from hactl.errors import RequestRefused
from hactl.protocol.client import call
from hactl.protocol.nodes import AddNode, ConfigRequest, RemoveNode, RotateKey, StartWithout
from hactl.protocol.status import GetStatus, NodeStanding
from nodewatch.config.cluster import BUILTIN


@click.command("start-without")
@click.argument("names", metavar="NODE...", type=NODE, nargs=-1, required=True)
@yes_option
@changing
def node_start_without(names: tuple[str, ...], yes: bool) -> None:
    """Start this node without waiting for nodes that are off.

    A node has no saved state if the cluster is new or its system disk was replaced. It then waits for every other node,
    because it may have voted before. `hactl status` shows which nodes it waits for. Use this command only if you are
    sure that those nodes are powered off.

    Example: hactl node start-without n3
    """
    listed = ", ".join(names)
    if in_history(StartWithout.VERB, ",".join(names)) and (state := call(GetStatus())).lease_left_ms:
        unchanged(f"{state.me} has already joined the cluster")
    click.echo(
        f"If {listed} is still running, two nodes may serve the same volume, and clients may read old data.\n"
        f"Make sure that {listed} is powered off or was never installed."
    )
    confirm(f"Is {listed} powered off?", yes=yes)
    call(StartWithout(nodes=names))
    click.echo("Done. `hactl status` shows when this node has joined the cluster.")


_timeout = timeout_option(what="until every node has the change")
_force = click.option("--force", is_flag=True, help="Skip availability checks; safety checks still apply.")
_number = click.option(
    "--number", type=click.IntRange(1, 4095), help="Node number; never reuse one. Default: the next one."
)
_agent = click.option(
    "--agent", metavar="KEY=VALUE", multiple=True, help="Setting of the new node's fence agent; repeatable."
)
_address = click.option(
    "--address", "addresses", multiple=True, required=True, help="Heartbeat address; give one per link, in link order."
)


@click.command("add")
@click.argument("name")
@_number
@_address
@_agent
@click.option("--ssh", is_flag=True, help="Also set up the host over ssh as root, and start its daemons.")
@reinstall.package_option
@click.option("--votes-only", is_flag=True, help="The node runs only hactl-nodewatch and never serves a volume.")
@click.option("--domain", default="", help="Failure domain, such as a rack name.")
@click.option("--prepare", is_flag=True, help="Only print the hactl.toml for the new node.")
@_force
@_timeout
@config_option
@json_option
def node_add(
    name: str,
    number: int | None,
    addresses: tuple[str, ...],
    agent: tuple[str, ...],
    ssh: bool,
    package: Path | None,
    votes_only: bool,
    domain: str,
    prepare: bool,
    force: bool,
    timeout_s: float,
    config: Path,
    json_wanted: bool,
) -> None:
    """Add a node to the running cluster.

    Without --ssh, first print the hactl.toml of the new node with --prepare. Copy that file and cluster.key (mode 0600)
    to the new host and start its daemons. Then repeat the command without --prepare.

    Example: hactl node add n4 --address 192.0.2.14 --ssh
    """
    if (package and not ssh) or (ssh and (prepare or votes_only or read_cluster(config).engine != BUILTIN)):
        fail("--package needs --ssh, which excludes --prepare, --votes-only and corosync", Exit.USAGE)
    request = _new_node(config, name, number, addresses, agent)
    request = replace(request, votes_only=votes_only, domain=domain, force=force)
    if not prepare and _is_member(config, request):
        _show(_as_it_is(f"{name} is already a node"), json_wanted)
        return
    text = prepared(config, request)
    if prepare:
        click.echo(text, nl=False)
        return
    if ssh:
        with redirect_stdout(sys.stderr):
            reinstall.prepare_host(name, package, read_cluster(config).uuid)
            reinstall.start_host(name, text, read_cluster(config).key_file)
    result = change_members(request, timeout_s)
    if ssh:
        reinstall.await_joined([name])
    elif name in result.unheard:
        click.echo(
            f"{name} is unreachable. Copy {config} and cluster.key (mode 0600) to its /etc/hactl, then:", err=True
        )
        click.echo("  systemctl enable --now hactl-nodewatch hactld", err=True)
    _show(result, json_wanted)


@click.command("remove")
@click.argument("name", type=NODE)
@click.option("--ssh", is_flag=True, help="First move its volumes away and disable its daemons, over ssh as root.")
@_force
@_timeout
@json_option
def node_remove(name: str, ssh: bool, force: bool, timeout_s: float, json_wanted: bool) -> None:
    """Remove a node from the running cluster.

    Without --ssh, the node must not serve a volume, and it may be powered off. Its node number cannot be used again.

    Example: hactl node remove n4
    """
    if name not in [each.name for each in call(GetStatus()).nodes] and in_history(RemoveNode.VERB, name):
        _show(_as_it_is(f"{name} is already removed"), json_wanted)
        return
    if ssh:
        if blocker := next(reinstall.reasons_to_run(name, call(GetStatus()), force=force), None):
            fail(f"{blocker}. Nothing was changed", Exit.REFUSED)
        reinstall.stop_host(name)
    result = change_members(RemoveNode(node=name, force=force), timeout_s)
    if not ssh:
        click.echo(f"If {name} is still running, run `systemctl disable --now hactl-nodewatch hactld` there", err=True)
    _show(result, json_wanted)


@click.command("replace")
@click.argument("old", type=NODE)
@click.argument("new")
@_number
@_address
@_agent
@click.option("--ssh", is_flag=True, help="Also set up NEW, move the local disks of OLD there, and stop OLD.")
@reinstall.package_option
@click.option("--disk", "disks", metavar="[VOLUME=]DEVICE", multiple=True, help="Device of NEW for a leg; repeatable.")
@_timeout
@config_option
@json_option
def node_replace(
    old: str,
    new: str,
    number: int | None,
    addresses: tuple[str, ...],
    agent: tuple[str, ...],
    ssh: bool,
    package: Path | None,
    disks: tuple[str, ...],
    timeout_s: float,
    config: Path,
    json_wanted: bool,
) -> None:
    """Replace a node with a new one.

    To keep the cluster as redundant as possible, OLD is removed first if it is down and last if it is running. If OLD
    is one of seven voters, it is always removed first so that NEW gets its vote. Each of the two steps may take
    --timeout.

    With --ssh, run the command on a node that stays, and that reaches both hosts by their names as root.

    Example: hactl node replace n2 n4 --address 192.0.2.14 --ssh --disk /dev/sdb
    """
    if (package or disks) and not ssh:
        fail("--package and --disk need --ssh", Exit.USAGE)
    cluster = read_cluster(config)
    add, remove = _new_node(config, new, number, addresses, agent), RemoveNode(node=old, force=True)
    steps: list[ConfigRequest] = [] if _is_member(config, add) and old != new else [add]
    if steps:
        prepared(config, add)
    if cluster.node(old) or not in_history(RemoveNode.VERB, old):
        alive = named("node", old, call(GetStatus()).nodes).state == NodeStanding.ALIVE
        add_first = alive and (old in cluster.non_voters or not cluster.has_all_voters)
        steps.insert(len(steps) if add_first else 0, remove)
    replacements = reinstall.disk_replacements(old if cluster.node(old) else None, new, disks) if ssh else []
    if not (steps or replacements):
        _show(_as_it_is(f"{new} has already replaced {old}"), json_wanted)
        return
    began = time.monotonic()
    if ssh:
        with redirect_stdout(sys.stderr):
            _replace_over_ssh(steps, replacements, add, package, config, timeout_s)
        result = replace(_as_it_is(""), changed=True)
    else:
        result = _replace_member(steps, timeout_s)
    seconds = round(time.monotonic() - began, 1)
    _show(replace(result, what=f"replace {old} by {new} (number {add.number})", seconds=seconds), json_wanted)


def _replace_member(steps: Sequence[ConfigRequest], timeout_s: float) -> ConfigChanged:
    result = change_members(steps[0], timeout_s)
    try:
        return change_members(steps[1], timeout_s) if len(steps) > 1 else result
    except RequestRefused as refused:
        half = f"Only the first step is done: {result.what}. Repeat the command to finish the replacement"
        raise RequestRefused(f"{refused}. {half}") from refused


def _replace_over_ssh(
    steps: Sequence[ConfigRequest],
    replacements: Sequence[list[str]],
    add: AddNode,
    package: Path | None,
    config: Path,
    timeout_s: float,
) -> None:
    """A running node leaves last, so that its volumes stay redundant throughout."""
    state, cluster = call(GetStatus()), read_cluster(config)
    removals = [step for step in steps if isinstance(step, RemoveNode)]
    last = [step for step in removals if named("node", step.node, state.nodes).state == NodeStanding.ALIVE]
    if cluster.engine != BUILTIN or (last and (steps[-1] is add or last[0].node == state.me)):
        fail("--ssh cannot replace this node itself, a running one of seven voters, or a node of corosync", Exit.USAGE)
    for removal in last:
        Remote(removal.node).look()
    if add in steps:
        reinstall.prepare_host(add.node, package, cluster.uuid)
    for step in (step for step in steps if step not in last):
        if step is add:
            reinstall.start_host(add.node, prepared(config, add), cluster.key_file)
        change_members(step, timeout_s)
    reinstall.await_joined([add.node])
    reinstall.replace_disks(replacements)
    for removal in last:
        reinstall.stop_host(removal.node)
        change_members(removal, timeout_s)


@click.group(cls=CommandGroup)
def key() -> None:
    """Manage the cluster key."""


@key.command("rotate")
@_timeout
@json_option
def key_rotate(timeout_s: float, json_wanted: bool) -> None:
    """Replace the cluster key on all nodes without downtime.

    The new key is sent encrypted with the current one. If an attacker who can read the network traffic knows the
    current key, stop the cluster and copy a new key file to each node instead.
    """
    # The result's `what` describes only the first of the three changes, in which the old key still encrypts.
    _show(change_members(RotateKey(), timeout_s), json_wanted, title="replace the cluster key")


def _new_node(config: Path, name: str, number: int | None, addresses: tuple[str, ...], agent: Sequence[str]) -> AddNode:
    """A repeated command gets the number that the node already has."""
    settings = {}
    for key, _, value in (map(str.strip, text.partition("=")) for text in agent):
        if not (key and value):
            fail("write --agent KEY=VALUE, such as --agent agent=fence_ipmilan", Exit.USAGE)
        settings[f"fencing.agent.{name}.{key}"] = as_json(f"fencing.agent.{name}.{key}", value)
    number = number or load(config).numbers.get(name) or next_number(config)
    return AddNode(node=name, number=number, addresses=addresses, settings=settings or None)


def _is_member(config: Path, request: AddNode) -> bool:
    cluster = read_cluster(config)
    if (known := cluster.node(request.node)) is None:
        return False
    wanted = addition(cluster, request).add
    return wanted is not None and replace(wanted, voter=known.voter) == known


def _as_it_is(what: str) -> ConfigChanged:
    state = call(GetStatus()).config
    unheard = tuple(name for name, version in state.versions.items() if version == 0)
    return ConfigChanged(what=what, version=state.version, seconds=0.0, unheard=unheard, changed=False)


def next_number(config: Path) -> int:
    """It is above those of the present nodes, and of the removed ones that the record of changes has."""
    cluster = load(config)
    changes = ConfigFile(cluster, config, Paths.stable).changes.values()
    return max(*cluster.numbers.values(), *(change.remove for change in changes), 0) + 1


def prepared(config: Path, request: AddNode) -> str:
    """The new node's hactl.toml."""
    change = addition(read_cluster(config), request)
    return for_node(changed(read_text(config), change)[0], request.node)


def _show(result: ConfigChanged, json_wanted: bool, *, title: str | None = None) -> None:
    text = f"{title or result.what}: done, version {result.version} of the configuration, after {result.seconds:g} s"
    render.show(result, text if result.changed else f"{result.what}; nothing was changed", json_wanted)
