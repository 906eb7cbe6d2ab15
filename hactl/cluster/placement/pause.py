"""Tells a pause of the storage from a node that has lost its paths (P9)."""

from __future__ import annotations

from collections.abc import Iterator

from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.plan import PlacementPlan
from hactl.cluster.placement.ranking import candidates

RETURN_MS = 10_000
"""Covers an initiator's next attempt to log in, and multipathd's next check of the path."""


def silent_volumes(plan: PlacementPlan, facts: ClusterFacts) -> Iterator[str]:
    """Yields the volumes whose assigned node reports that the disk does not answer."""
    for volume, current in plan.table.items():
        node = facts.nodes.get(current.node)
        report = node.report.volumes.get(volume) if node is not None and node.report is not None else None
        if report is not None and report.lost_the_disk(current.order):
            yield volume


def note_pauses(plan: PlacementPlan, facts: ClusterFacts) -> dict[str, int]:
    """Returns the new value of `PlacementPlan.pauses`."""
    noted = {
        volume: plan.pauses.get(volume) if candidates(plan, volume, facts) else facts.now_ms
        for volume in silent_volumes(plan, facts)
    }
    return {volume: at_ms for volume, at_ms in noted.items() if at_ms is not None}


def cut_off_nodes(plan: PlacementPlan, facts: ClusterFacts) -> set[str]:
    """Returns the nodes that do not reach the disk of one of their volumes, although another node does."""
    return {plan.table[volume].node for volume in silent_volumes(plan, facts) if _reached(plan, volume, facts)}


def _reached(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> bool:
    if volume in plan.pauses and facts.now_ms - plan.pauses[volume] < RETURN_MS:
        return False
    reports = facts.reports_of(volume)
    return any(not reports[name].waiting for name in candidates(plan, volume, facts))
