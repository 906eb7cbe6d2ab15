"""Carries out the requests for the leader."""

from __future__ import annotations

from dataclasses import dataclass

from hactl.api import directives
from hactl.cluster import placement
from hactl.cluster.explain import explain
from hactl.errors import RequestRefused
from hactl.node import Node
from hactl.protocol.handling import handler
from hactl.protocol.luns import ChangeStorage
from hactl.protocol.nodes import ConfigChangeBegun, ConfigRequest, DirectiveIssued, DirectiveRequest
from hactl.protocol.placement import ConfirmOff, Explain, Explanation, PlacementReply, PlacementRequest
from hactl.protocol.rolling import RebootHosts


def place(node: Node, request: PlacementRequest) -> PlacementReply:
    """Raises RequestRefused. The leader's own hactld may call this too."""
    node.require_leadership()
    seen = node.view.nodes.get(request.node) if isinstance(request, ConfirmOff) else None
    if seen is not None and seen.state != "alive" and seen.reachable_from:
        raise RequestRefused(f"it is not off: {', '.join(seen.reachable_from)} can reach it. Nothing was changed")
    return node.leader.request(request, node.facts)


@dataclass(frozen=True, slots=True)
class LeaderCommands:
    node: Node

    @handler
    async def place(self, request: PlacementRequest) -> PlacementReply:
        return place(self.node, request)

    @handler
    async def configure(self, request: ConfigRequest) -> ConfigChangeBegun:
        return self.node.changes.request(request, self.node.view, self.node.facts())

    @handler
    async def direct(self, request: DirectiveRequest) -> DirectiveIssued:
        return directives.issue(self.node, request)

    @handler
    async def order(self, request: ChangeStorage | RebootHosts) -> DirectiveIssued:
        return directives.issue_order(self.node, request)

    @handler
    async def explain(self, request: Explain) -> Explanation:
        node, facts = self.node, self.node.facts()
        plan = node.leader.plan or placement.begin(facts.term, facts)
        return explain(request, plan, facts, node.view, node.config.cluster)
