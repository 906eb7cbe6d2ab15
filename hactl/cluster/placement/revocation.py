"""Which nodes the leader asks node watch to revoke or to restore (P6, P8, P9)."""

from __future__ import annotations

from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.messages import Report
from hactl.cluster.placement.pause import cut_off_nodes, silent_volumes
from hactl.cluster.placement.plan import RETRY_MS, PlacementPlan, wanted
from hactl.cluster.placement.progress import stalled
from hactl.cluster.placement.ranking import candidates
from hactl.cluster.placement.safety import cleared


def nodes_to_revoke(plan: PlacementPlan, facts: ClusterFacts) -> tuple[str, ...]:
    """Nodes that are heard, and must be revoked all the same: fenced by an administrator; without a daemon that works;
    deaf, so that no assignment reaches them; unable to serve because a disk is silent; or not releasing a volume (P6).

    A node that never reported may hold anything. Without a daemon it gets `RETRY_MS` to start one. A daemon that hangs
    or has reported was there: node watch has given it the time to come back. A revocation closes the gates at once, so
    it waits for the 100 ms in which node watch lets nfsd answer the running requests.
    """
    assigned = {current.node for current in plan.table.values()}
    patient = facts.now_ms - plan.begun_ms < RETRY_MS
    failing = _clinging(plan, facts) | cut_off_nodes(plan, facts)

    def unusable(name: str, node: MemberFacts) -> bool:
        if not node.alive or not (node.deaf or node.daemon in ("hung", "absent")):
            return False
        if node.answering and not node.deaf:
            return False
        starting = patient and node.daemon == "absent" and not node.reported
        return node.deaf or name in assigned or not starting

    return tuple(
        name
        for name, node in sorted(facts.nodes.items())
        if not node.revoked and (name in plan.kept_out or name in failing or unusable(name, node))
    )


def _clinging(plan: PlacementPlan, facts: ClusterFacts) -> frozenset[str]:
    """Nodes that do not leave a volume which another one could take."""
    return frozenset(
        current.source
        for volume, current in ((volume, plan.table[volume]) for volume in plan.stalls)
        if not current.node
        and stalled(plan, volume, facts)
        and wanted(plan, volume, facts) != "stopped"
        and not cleared(plan, current.source, volume, facts)
        and candidates(plan, volume, facts)
    )


def _follows(plan: PlacementPlan, name: str, report: Report) -> bool:
    """P8. An assignment to nobody is not followed for another volume of the same name."""
    orders = ((plan.table[volume], each) for volume, each in report.volumes.items() if volume in plan.table)
    return all(
        current.node == name or each.order >= current.order or not (current.node or current.uuid in ("", each.uuid))
        for current, each in orders
    )


def nodes_to_restore(plan: PlacementPlan, facts: ClusterFacts) -> tuple[str, ...]:
    """Revoked nodes that are back and released all that was assigned to others. Not one that would be revoked again at
    once, because its disk is silent and no other node could take its volume."""
    silent = {plan.table[volume].node for volume in silent_volumes(plan, facts)}

    def clean(name: str, node: MemberFacts) -> bool:
        if not (node.alive and node.revoked and node.report is not None and node.daemon == "ok"):
            return False
        held = [volume for volume, report in node.report.volumes.items() if report.holding]
        theirs = all(volume in plan.table and plan.table[volume].node == name for volume in held)
        return theirs and _follows(plan, name, node.report) and name not in silent

    return tuple(n for n, node in sorted(facts.nodes.items()) if n not in plan.kept_out and clean(n, node))
