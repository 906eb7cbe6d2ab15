"""Checks the floating IP that a command gives a volume."""

from __future__ import annotations

from collections.abc import Collection

from hactl.cli.options import say, warn
from hactl.protocol.client import call
from hactl.protocol.status import ClusterStatus
from hactl.protocol.volumes import ProbeAddress
from hactl.volume import settings


def checked_address(
    name: str, address: str, nodes: Collection[str], state: ClusterStatus, *, probe: bool, named: Collection[str] = ()
) -> str:
    """The floating IP as the label is to store it. Fails if it is in use, or if none of `nodes` could serve it."""
    networks = call(ProbeAddress(address=address))
    volumes = {each.name: each.address for each in state.volumes if each.name != name}
    placed, warnings = settings.place_address(address, volumes, networks, servers_of(nodes, state), named)
    warn(*warnings, *(settings.refuse_answered(placed, networks) if probe else []))
    if placed != address:
        say(f"using {placed}, with the prefix of the nodes' network")
    return placed


def servers_of(nodes: Collection[str], state: ClusterStatus) -> Collection[str]:
    return nodes or [node.name for node in state.nodes if not node.votes_only]
