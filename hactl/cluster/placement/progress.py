"""Detects a node that makes no progress with a volume (P4, P7, P12)."""

from __future__ import annotations

from dataclasses import replace

from hactl.cluster.limits import progress_limit_ms
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.plan import PlacementPlan, StallTimer
from hactl.cluster.placement.ranking import candidates
from hactl.protocol.phases import VolumePhase

DOUBLED_MAX = 4
"""How often `PROGRESS_MS` is doubled at most."""
SLOW_FACTOR = 4
"""It applies if the node reports delays that explain its lack of progress, or if every successor does."""


def stall_timers(plan: PlacementPlan, facts: ClusterFacts) -> dict[str, StallTimer]:
    """In one pass, and without an entry for a volume that is served: there may be thousands."""
    found = {}
    for volume, current in plan.table.items():
        node = facts.nodes.get(current.node or current.source)
        if node is None or not node.alive or node.report is None or volume not in node.report.volumes:
            continue
        report, timer = node.report.volumes[volume], plan.stalls.get(volume)
        left = not report.holding and report.order >= current.order
        if report.phase in (VolumePhase.SERVING, VolumePhase.RECLAIMING) if current.node else left:
            continue
        silent = bool(current.node) and report.lost_the_disk(current.order)  # P9 decides about that.
        if silent or timer is None or (timer.order, timer.progress) != (current.order, report.progress):
            timer = StallTimer(order=current.order, progress=report.progress, since_ms=facts.now_ms - facts.delayed_ms)
        found[volume] = timer
    return found


def stalled(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> bool:
    """Was there no progress under the present order for too long?"""
    timer = plan.stalls.get(volume)
    if timer is None or timer.order != plan.table[volume].order:
        return False
    doubled = min(plan.withdrawn.get(volume, 0) // max(2, len(facts.reports_of(volume))), DOUBLED_MAX)
    limit_ms = progress_limit_ms(facts.overdue_ms, facts.daemon_hang_ms) << doubled
    waited_ms = facts.now_ms - facts.delayed_ms - timer.since_ms
    if not limit_ms <= waited_ms < SLOW_FACTOR * limit_ms:
        return waited_ms >= limit_ms
    current = plan.table[volume]
    if (node := facts.nodes.get(current.node or current.source)) is not None and node.slow:
        return False
    others = set(candidates(plan, volume, facts)) - {current.node}
    return not others or not all(facts.nodes[name].slow for name in others)


def note_withdrawal(plan: PlacementPlan, volume: str, node: str, facts: ClusterFacts) -> PlacementPlan:
    tried = {**plan.tried.get(volume, {}), node: facts.now_ms}
    count = plan.withdrawn.get(volume, 0) + 1
    return replace(plan, tried={**plan.tried, volume: tried}, withdrawn={**plan.withdrawn, volume: count})
