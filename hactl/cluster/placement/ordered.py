"""Which changes of a volume an administrator's order covers, and when such an order has been carried out (P10)."""

from __future__ import annotations

from dataclasses import replace

from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.effects import Cause, last_primary
from hactl.cluster.placement.plan import RETRY_MS, PlacementPlan
from hactl.config.directives import Directive, placement_of, power_off_of
from hactl.config.orders import VolumeOrder
from hactl.protocol.phases import VolumePhase


def cause_of_change(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> Cause:
    """An order covers all that is done with a volume until it is served again, even if its target fails."""
    current = plan.table.get(volume)
    under_way = current is not None and current.ordered and (not current.node or volume in plan.outages)
    ordered = under_way or facts.pending(volume) is not None or _relieved(last_primary(plan, volume, facts), facts)
    return Cause.ORDER if ordered else Cause.FAULT


def _relieved(name: str, facts: ClusterFacts) -> bool:
    """Returns whether an administrator has taken this node out of service, whether it is reachable or not."""
    node, orders = facts.nodes.get(name), facts.orders
    if node is None or name in orders.fenced or name in orders.drained:
        return True
    return on_standby(name, facts) or (not node.alive and orders.about(power_off_of, name).on)


def on_standby(name: str, facts: ClusterFacts) -> bool:
    """Returns whether the node is to give its volumes away, and is able to release them in order."""
    node = facts.nodes.get(name)
    report = node.report if node is not None and node.alive and not node.revoked else None
    return report is not None and report.standby and not report.without_state


def new_order(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> VolumeOrder | None:
    """Returns the pending order for the volume, unless this leader has begun it."""
    order, uuid = facts.pending(volume), facts.latest(volume).uuid
    return order if order is not None and plan.begun.get(uuid) != facts.orders[placement_of(uuid)].serial else None


def begin_order(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> PlacementPlan:
    """Nodes that failed before the order get another try."""
    uuid = facts.latest(volume).uuid
    begun = {**plan.begun, uuid: facts.orders[placement_of(uuid)].serial}
    return replace(plan, begun=begun, tried={**plan.tried, volume: {}})


def ended_orders(plan: PlacementPlan, facts: ClusterFacts) -> dict[str, Directive]:
    """Returns the new value of `PlacementPlan.ended`."""
    ended = {}
    for volume in facts.volumes() if facts.orders.directives else ():
        if (order := facts.pending(volume)) is not None and _carried_out(order, plan, volume, facts):
            label = facts.latest(volume)
            subject, value = placement_of(label.uuid), replace(order, label_seq=label.seq).encode()
            ended[subject] = replace(facts.orders[subject], done=True, value=value)
    return ended


def _carried_out(order: VolumeOrder, plan: PlacementPlan, volume: str, facts: ClusterFacts) -> bool:
    """A move has also ended if its target failed, or is not ready when a new leader takes the order up."""
    current, reports = plan.table.get(volume), facts.reports_of(volume)
    if current is None or facts.latest(volume).wanted != order.wanted:
        return False
    if order.wanted == "stopped":
        live = (report for name, report in reports.items() if facts.nodes[name].alive)
        return current.stop and all(not report.holding and report.order >= current.order for report in live)
    node, report = facts.nodes.get(current.node), reports.get(current.node)
    if node is None or report is None or not node.alive or node.revoked or node.daemon != "ok":
        return False
    waits_for_target = current.node == order.source and new_order(plan, volume, facts) is not None
    if waits_for_target and facts.now_ms - plan.begun_ms < RETRY_MS:
        return False
    return (report.phase, report.order) == (VolumePhase.SERVING, current.order)
