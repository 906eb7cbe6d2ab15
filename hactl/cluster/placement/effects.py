"""What the leader can do to nodes and volumes, and the one filter that all of it passes (P10, P11)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any, assert_never

from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.plan import RETRY_MS, PlacementPlan, assign


class Cause(Enum):
    ORDER = auto()
    FAULT = auto()


@dataclass(frozen=True, slots=True)
class Revoke:
    cause: Cause
    node: str


@dataclass(frozen=True, slots=True)
class SwitchOff:
    cause: Cause
    node: str


@dataclass(frozen=True, slots=True)
class Release:
    """Assigns the volume to no node, so that `source` leaves it. `details` are further fields of the `Assignment`."""

    cause: Cause
    volume: str
    source: str
    details: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Give:
    """Assigns the volume, which `source` had last, to `node`."""

    cause: Cause
    volume: str
    source: str
    node: str
    details: Mapping[str, Any] = field(default_factory=dict)


Effect = Revoke | SwitchOff | Release | Give


def permitted(effect: Effect, plan: PlacementPlan, facts: ClusterFacts) -> bool:
    """In maintenance mode, a fault causes only effects that take nothing from a node. The same holds for every effect
    on a node while the leader may not know all orders."""
    uninformed = isinstance(effect, Revoke | SwitchOff) and not knows_all_orders(plan, facts)
    if not uninformed and (effect.cause is Cause.ORDER or not facts.maintenance):
        return True
    match effect:
        case Revoke():
            return effect.cause is Cause.FAULT and not _may_be_serving(effect.node, plan, facts)
        case Give():
            return effect.node == effect.source
        case SwitchOff() | Release():
            return False
        case _ as unreachable:
            assert_never(unreachable)


def enact(effect: Effect, plan: PlacementPlan, facts: ClusterFacts) -> PlacementPlan | None:
    """Returns the plan with the effect, or None if the effect is not permitted."""
    if not permitted(effect, plan, facts):
        return None
    match effect:
        case Revoke():
            return replace(plan, revokes=tuple(sorted({*plan.revokes, effect.node})))
        case SwitchOff():
            return replace(plan, power=plan.power | {effect.node})
        case Release() | Give():
            node, ordered = effect.node if isinstance(effect, Give) else "", effect.cause is Cause.ORDER
            uuid = facts.uuid(effect.volume)
            return assign(plan, effect.volume, node, source=effect.source, uuid=uuid, ordered=ordered, **effect.details)
        case _ as unreachable:
            assert_never(unreachable)


def knows_all_orders(plan: PlacementPlan, facts: ClusterFacts) -> bool:
    """A new leader may have been away when an order was given or withdrawn. It learns that from the reports."""
    running = (node for node in facts.nodes.values() if node.alive and node.daemon in ("ok", "gone") and not node.deaf)
    return facts.now_ms - plan.begun_ms >= RETRY_MS or all(node.report is not None for node in running)


def _may_be_serving(name: str, plan: PlacementPlan, facts: ClusterFacts) -> bool:
    node = facts.nodes[name]
    if node.daemon in ("hung", "absent") and not node.serves_unattended:
        return False  # Its node watch has closed the gates.
    return any(last_primary(plan, volume, facts) == name for volume in facts.volumes())


def last_primary(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> str:
    current = plan.table.get(volume)
    return current.node or current.source if current is not None else facts.latest(volume).owner
