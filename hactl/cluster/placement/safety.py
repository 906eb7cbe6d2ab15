"""Whether a volume can safely go to another node, and how long that node must wait (P1, P5)."""

from __future__ import annotations

from dataclasses import replace

from hactl.cluster import levels
from hactl.cluster.levels import FencingVerdict, Power
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import Assignment
from hactl.cluster.placement.effects import Cause, SwitchOff, knows_all_orders, permitted
from hactl.cluster.placement.plan import PlacementPlan
from hactl.cluster.placement.progress import stalled

SPARE_MS = 5000
"""How long a new leader lets a revoked node that works release its volumes, before it switches that node off."""
SPARED = FencingVerdict(level=None, why="it is reachable again, and gets a few seconds to release the volume")


def cleared(plan: PlacementPlan, name: str, volume: str, facts: ClusterFacts) -> bool:
    """Is it known that this node does not serve the volume, and will not without a newer order?"""
    node, current = facts.nodes[name], plan.table.get(volume)
    if facts.stays_revoked(name):
        return True
    if not node.alive or node.report is None:
        return False
    report = node.report.volumes.get(volume)
    if report is None:
        return True
    leaves = current is not None and not current.node and current.source == name
    if leaves and current is not None and report.order < current.order:
        return False  # it may still begin under the order before
    if not report.holding:
        return True
    if report.may_serve or not facts.reserves(volume):
        return False
    # It hangs, or has not finished. A node that leaves in order gets the time to: the next mount then finds a clean
    # disk.
    return not leaves or name in plan.tried.get(volume, {}) or stalled(plan, volume, facts)


def fencing_verdicts(plan: PlacementPlan, volume: str, choice: str, facts: ClusterFacts) -> dict[str, FencingVerdict]:
    """What the levels of fencing prove of each revoked node that may have the volume mounted: of all but those that
    work and report that they hold nothing."""
    holds, refused = facts.reserves(volume), bool(plan.tried.get(volume))
    verdicts = {}
    for name, node in sorted(facts.nodes.items()):
        works = node.alive and node.daemon == "ok" and node.report is not None
        released = works and not facts.holds(name, volume)
        if name != choice and node.revoked and node.confirmed and not released:
            may_switch = permitted(SwitchOff(Cause.FAULT, name), plan, facts) or not knows_all_orders(plan, facts)
            verdict = levels.judge(facts.levels, node.proof, reserves=holds, refused=refused, may_switch=may_switch)
            # A new leader may have inherited the revocation from an outage that has ended.
            is_back = facts.now_ms - plan.begun_ms < SPARE_MS if works else node.proof.booting
            may_wait = not node.deaf and name not in facts.orders.fenced and node.proof.power is Power.UNTRIED
            verdicts[name] = SPARED if verdict.power and is_back and may_wait else verdict
    return verdicts


def longest_wait(facts: ClusterFacts) -> int:
    """Milliseconds until the last lease that may still run has ended. A node that was stopped has none."""
    running = (node for node in facts.nodes.values() if node.revoked and node.confirmed and not node.proof.stopped_by)
    return max((node.safe_in_ms for node in running), default=0)


def shorten_wait(plan: PlacementPlan, volume: str, current: Assignment, facts: ClusterFacts) -> PlacementPlan:
    """Once every revoked node is known to have stopped, the taker need not wait for a lease any more."""
    stopped = any(node.revoked and node.proof.stopped_by for node in facts.nodes.values())
    if not current.wait_ms or not stopped or longest_wait(facts):
        return plan
    return replace(plan, table={**plan.table, volume: replace(current, wait_ms=0)})
