"""Which nodes the leader revokes, switches off on an order, or restores (P6, P8, P9)."""

from __future__ import annotations

from collections.abc import Iterator

from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.messages import PlacementReport, Report
from hactl.cluster.placement.effects import Cause, Revoke, SwitchOff, knows_all_orders
from hactl.cluster.placement.ordered import cause_of_change
from hactl.cluster.placement.pause import is_cut_off, is_silent
from hactl.cluster.placement.plan import RETRY_MS, PlacementPlan
from hactl.cluster.placement.progress import stalled
from hactl.cluster.placement.ranking import candidates
from hactl.cluster.placement.safety import cleared
from hactl.config.directives import fence_of
from hactl.config.orders import Fence


def node_effects(plan: PlacementPlan, facts: ClusterFacts) -> Iterator[Revoke | SwitchOff]:
    """Node watch revokes a silent node without being asked. These are the effects on the other nodes."""
    for name in facts.orders.fenced & facts.nodes.keys():
        if Fence.of(facts.orders.about(fence_of, name)).power:
            yield SwitchOff(Cause.ORDER, name)
    for revoke in _revocations(plan, facts):
        if not facts.nodes[revoke.node].revoked:
            yield revoke


def _revocations(plan: PlacementPlan, facts: ClusterFacts) -> Iterator[Revoke]:
    assigned = {current.node for current in plan.table.values()}
    for name, node in facts.nodes.items():
        if name in facts.orders.fenced:
            yield Revoke(Cause.ORDER, name)
        elif _unusable(node, patient=name not in assigned and facts.now_ms - plan.begun_ms < RETRY_MS):
            waiting = (volume for volume in plan.blocked if not cleared(plan, name, volume, facts))
            ordered = any(cause_of_change(plan, volume, facts) is Cause.ORDER for volume in waiting)
            yield Revoke(Cause.ORDER if ordered else Cause.FAULT, name)
    for volume, current in plan.table.items():
        if _clings(plan, volume, facts) or is_cut_off(plan, volume, facts):
            if current.node and facts.reserves(volume):
                continue  # The volume alone is withdrawn (P9).
            yield Revoke(cause_of_change(plan, volume, facts), current.node or current.source)


def _unusable(node: MemberFacts, *, patient: bool) -> bool:
    """Returns whether the node is reachable, but receives no assignments or has no working hactld.

    A `patient` leader lets a node that never reported start its hactld. Node watch has given any other hactld the time
    to come back. A revocation closes the gates at once, so it waits until the node has given up (P12).
    """
    if not node.alive or node.deaf:
        return node.alive
    starting = patient and node.daemon == "absent" and node.last_report is None
    return node.daemon in ("hung", "absent") and not node.serves_unattended and not starting


def _clings(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> bool:
    """Returns whether the last primary does not leave a volume that another node could take."""
    current = plan.table[volume]
    return (
        not current.node
        and stalled(plan, volume, facts)
        and facts.wanted(volume) != "stopped"
        and not cleared(plan, current.source, volume, facts)
        and bool(candidates(plan, volume, facts))
    )


def _follows(plan: PlacementPlan, name: str, report: Report) -> bool:
    """P8. An assignment to nobody is not followed for another volume of the same name."""
    orders = ((plan.table[volume], each) for volume, each in report.volumes.items() if volume in plan.table)
    return all(
        current.node == name or each.order >= current.order or not (current.node or current.uuid in ("", each.uuid))
        for current, each in orders
    )


def nodes_to_restore(plan: PlacementPlan, facts: ClusterFacts) -> tuple[str, ...]:
    """Returns the revoked nodes that are back, and that can neither serve nor write a volume of another node."""

    def harmless(name: str, volume: str, report: PlacementReport) -> bool:
        if volume in plan.table and plan.table[volume].node == name:
            return facts.reserves(volume) or not is_silent(plan, volume, facts)  # P9 would revoke it again.
        return not report.holding or (not report.may_serve and facts.reserves(volume))

    def clean(name: str, node: MemberFacts) -> bool:
        if not (node.alive and node.revoked and node.report is not None and node.daemon == "ok"):
            return False
        volumes = node.report.volumes.items()
        return _follows(plan, name, node.report) and all(harmless(name, volume, report) for volume, report in volumes)

    back = (name for name, node in sorted(facts.nodes.items()) if name not in facts.orders.fenced and clean(name, node))
    return tuple(back) if knows_all_orders(plan, facts) else ()
