"""The leader's table of assignments, and the elementary changes to it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import Assign, Assignment, OrderNumber

RETRY_MS = 5000
"""How long a node that failed to take a volume is not asked again (P3)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StallTimer:
    """Since when the node that has something to do under `order` reports the same `progress`."""

    order: OrderNumber
    progress: int
    since_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacementPlan:
    """The leader's memory for one term. All mappings are by the volume's name, but for `wanted`."""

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
    """The target of a planned move."""
    wanted: Mapping[str, str] = field(default_factory=dict)
    """What an administrator asked for: "started" or "stopped". By UUID: a volume may get another name, and another
    volume its name."""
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
    kept_out: frozenset[str] = frozenset()
    ordered: frozenset[str] = frozenset()
    """Volumes that an administrator moved or started, until they are served (P10)."""
    # What the newest decision wants done:
    power: frozenset[str] = frozenset()
    """Nodes whose power is to be switched off."""
    revokes: tuple[str, ...] = ()
    restores: tuple[str, ...] = ()
    """Nodes that node watch is to revoke, and those that it is to restore."""
    blocked: Mapping[str, str] = field(default_factory=dict)
    """Why nobody serves a volume."""

    def message(self, fenced: dict[str, dict[str, str]]) -> Assign:
        kept_out = tuple(sorted(self.kept_out))
        return Assign(term=self.term, base=self.base, volumes=dict(self.table), kept_out=kept_out, fenced=fenced)


def assign(plan: PlacementPlan, volume: str, node: str, **details: Any) -> PlacementPlan:
    """`details`: further fields of the `Assignment`."""
    order = OrderNumber(term=plan.term, number=plan.count + 1)
    table = {**plan.table, volume: Assignment(order=order, node=node, **details)}
    load, weight = Counter(plan.load), plan.weights.get(volume, 1)
    load[node] += weight
    if volume in plan.table:
        load[plan.table[volume].node] -= weight
    return replace(plan, count=plan.count + 1, table=table, load=load)


def release(plan: PlacementPlan, volume: str, source: str, cause: str, facts: ClusterFacts) -> PlacementPlan:
    """The first half of a planned move (P2)."""
    uuid, now_ms = facts.uuid(volume), facts.now_unix_ms
    return assign(plan, volume, "", cause=cause, source=source, uuid=uuid, decided_unix_ms=now_ms)


def wanted(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> str:
    """ "started" or "stopped": what an administrator asked for under this leader, else what the label says."""
    label = facts.latest(volume)
    return plan.wanted.get(label.uuid) or label.wanted
