"""`hactl node`, and its subcommands that only show the nodes."""

from __future__ import annotations

import click

from hactl.cli import render
from hactl.cli.client import CommandGroup, named
from hactl.cli.options import NODE, json_option
from hactl.protocol.client import call
from hactl.protocol.node_details import GetNodes
from hactl.protocol.status import GetStatus, votes_problem


@click.group(
    cls=CommandGroup,
    modules={
        "hactl.cli.node": "add remove replace start-without",
        "hactl.cli.maintenance": "drain resume confirm-off",
        "hactl.cli.hosts.reinstall": "reinstall",
        "hactl.cli.hosts.addresses": "set-address",
    },
)
def node() -> None:
    """List, add, remove and drain nodes."""


@node.command("list")
@json_option
def node_list(json_wanted: bool) -> None:
    """List the nodes and whether they can take over volumes."""
    state = call(GetStatus())
    each = state.nodes
    lines = [f"\n  {one.name}: {line}" for one in each for line in (*one.reasons, one.evidence)]
    if state.non_voters:
        lines.append(f"\n  voters: {', '.join(one.name for one in each if one.name not in state.non_voters)}")
    if problem := votes_problem(state):
        lines.append(f"\n  {problem}")
    render.show(each, render.nodes(state, details=True) + "".join(lines), json_wanted)


@node.command("show")
@click.argument("name", type=NODE)
@json_option
def node_show(name: str, json_wanted: bool) -> None:
    """Show the state and heartbeat links of one node."""
    one = named("node", name, call(GetNodes()))
    render.show(one, render.node(one), json_wanted)
