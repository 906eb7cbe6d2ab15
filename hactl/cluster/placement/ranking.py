"""Which nodes could take a volume, and which of them is preferred."""

from __future__ import annotations

from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import PlacementReport
from hactl.cluster.placement.copies import copies_of
from hactl.cluster.placement.plan import PlacementPlan


def candidates(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> list[str]:
    """Which nodes could take the volume now, the best first."""
    reports = facts.reports_of(volume)
    return [name for name in ranked(plan, volume, facts) if not unfit(name, reports.get(name), facts)]


def unfit(name: str, report: PlacementReport | None, facts: ClusterFacts) -> str:
    """Why this node, which reports that of a volume, could not take it now; "" = it could."""
    node = facts.nodes.get(name)
    if node is None or not node.alive:
        return "it is unreachable" if node is not None else "it is not a member of the cluster"
    if name in facts.orders.fenced:
        return "an administrator fenced it"
    if node.revoked:
        return "a majority revoked its node lease"
    if node.daemon != "ok" or node.report is None:
        return f"its hactld is {node.daemon}" if node.daemon != "ok" else "its hactld has not reported yet"
    if report is None:
        return "it does not see the disks of the volume"
    if node.report.standby:
        return "it is on standby"
    if report.holding:
        return "it is still using the volume"
    return "" if report.ready else report.why or node.report.unfit or "it is not ready"


def ranked(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> dict[str, tuple[int, ...]]:
    """The nodes that may have the volume, the best first, each with its rank (`PREFERRED`): first the target of a move,
    then a node with a complete leg, then the last owner, then one that is not slow, then in the order of the volume's
    own list. Without a list those come first that do not share the last owner's domain, then those whose volumes weigh
    least: so the volumes of a node that fails spread over the others."""
    label = facts.latest(volume)
    listed = label.nodes or tuple(sorted(facts.nodes))
    order = facts.orders.pending(label.uuid)
    target = order.target if order is not None and order.target else plan.prefer.get(volume)
    complete = copies_of(volume, facts).complete if label.members else ()

    def rank(name: str) -> tuple[int, ...]:
        beside = not label.nodes and facts.shared_domain(name, label.owner) != ""
        load = 0 if label.nodes else plan.load.get(name, 0)
        slow = name in facts.nodes and facts.nodes[name].slow
        return (name != target, name not in complete, name != label.owner, slow, beside, load, listed.index(name))

    ranks = {name: rank(name) for name in listed}
    return dict(sorted(ranks.items(), key=lambda each: each[1]))


PREFERRED = (
    "it is the target of a planned move",
    "it has a complete leg on its own disk",
    "it had the volume last",
    "its hactld has not been slow recently",
    "it shares no failure domain with the last primary",
    "its volumes have a lower total weight",
    "it comes first in the list of nodes",
)
"""Why a node comes before another: by the first part in which their ranks differ."""
