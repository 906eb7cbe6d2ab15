"""Tells a pause of the storage from a node that has lost its paths (P9)."""

from __future__ import annotations

from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.plan import PlacementPlan
from hactl.cluster.placement.ranking import candidates

RETURN_MS = 10_000
"""Covers an initiator's next attempt to log in, and multipathd's next check of the path."""


def is_silent(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> bool:
    """Returns whether the assigned node reports that the disk does not answer."""
    current = plan.table[volume]
    node = facts.nodes.get(current.node)
    report = node.report.volumes.get(volume) if node is not None and node.report is not None else None
    return report is not None and report.lost_the_disk(current.order)


def note_pauses(plan: PlacementPlan, facts: ClusterFacts) -> dict[str, int]:
    """Returns the new value of `PlacementPlan.pauses`."""
    noted = {
        volume: plan.pauses.get(volume) if candidates(plan, volume, facts) else facts.now_ms
        for volume in plan.table
        if is_silent(plan, volume, facts)
    }
    return {volume: at_ms for volume, at_ms in noted.items() if at_ms is not None}


def is_cut_off(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> bool:
    """Returns whether the assigned node does not reach the disk, although another node does."""
    if not is_silent(plan, volume, facts):
        return False
    if volume in plan.pauses and facts.now_ms - plan.pauses[volume] < RETURN_MS:
        return False
    reports = facts.reports_of(volume)
    return any(not reports[name].waiting for name in candidates(plan, volume, facts))
