"""The leader's table of assignments, and the elementary changes to it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from hactl.cluster.messages import Assign, Assignment, OrderNumber
from hactl.config.directives import Directive

RETRY_MS = 5000
"""How long a node that failed to take a volume is not asked again (P3)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StallTimer:
    """Since when the node that has something to do under `order` reports the same `progress`."""

    order: OrderNumber
    progress: int
    since_ms: int
    """It is on the leader's clock, less `ClusterFacts.delayed_ms`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacementPlan:
    """The leader's memory for one term. It holds no orders of administrators. Mappings are by the volume's name."""

    term: int = 0
    base: int = 0
    begun_ms: int = 0
    count: int = 0
    """The number of its last order; the first is `base` + 1."""
    table: Mapping[str, Assignment] = field(default_factory=dict)
    weights: Mapping[str, int] = field(default_factory=dict)
    load: Mapping[str, int] = field(default_factory=dict)
    """By node: the weights of the volumes that it has in the table, added up."""
    prefer: Mapping[str, str] = field(default_factory=dict)
    """The node that is to get a volume whose primary asked for a handover."""
    begun: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    """The serial of the last start or move that this leader began, so that it begins each only once. The key is the
    volume's UUID, because the orders of a later volume with the same name have the same serials."""
    tried: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    """Which nodes failed since the volume was last served, and when."""
    withdrawn: Mapping[str, int] = field(default_factory=dict)
    """From how many nodes it was withdrawn since it was last served."""
    stalls: Mapping[str, StallTimer] = field(default_factory=dict)
    """For each volume for which some node has something to do."""
    pauses: Mapping[str, int] = field(default_factory=dict)
    """For a volume whose primary does not reach the disk: when no other node could take it either (P9)."""
    outages: Mapping[str, int] = field(default_factory=dict)
    """Since when a volume that is being taken over has not been served. For the history."""
    # What the newest decision wants done:
    power: frozenset[str] = frozenset()
    """Nodes whose power is to be switched off."""
    revokes: tuple[str, ...] = ()
    restores: tuple[str, ...] = ()
    """Nodes that node watch is to revoke, and those that it is to restore."""
    blocked: Mapping[str, str] = field(default_factory=dict)
    """Why nobody serves a volume."""
    ended: Mapping[str, Directive] = field(default_factory=dict)
    """The directives of orders that have been carried out, by subject."""

    def message(self, fenced: dict[str, dict[str, str]]) -> Assign:
        return Assign(term=self.term, base=self.base, volumes=dict(self.table), fenced=fenced)


def assign(plan: PlacementPlan, volume: str, node: str, **details: Any) -> PlacementPlan:
    """`details`: further fields of the `Assignment`."""
    order = OrderNumber(term=plan.term, number=plan.count + 1)
    table = {**plan.table, volume: Assignment(order=order, node=node, **details)}
    load, weight = Counter(plan.load), plan.weights.get(volume, 1)
    load[node] += weight
    if volume in plan.table:
        load[plan.table[volume].node] -= weight
    return replace(plan, count=plan.count + 1, table=table, load=load)
