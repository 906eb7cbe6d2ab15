"""Computes the next plan from the facts, one volume at a time. The rules P1 to P10 are in `__init__.py`."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from hactl.cluster.levels import FencingVerdict, Level
from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.messages import Assignment, PlacementReport
from hactl.cluster.placement.effects import Cause, Give, Release, SwitchOff, enact, last_primary, permitted
from hactl.cluster.placement.ordered import begin_order, cause_of_change, ended_orders, new_order, on_standby
from hactl.cluster.placement.pause import is_cut_off, note_pauses
from hactl.cluster.placement.plan import RETRY_MS, PlacementPlan, assign
from hactl.cluster.placement.progress import note_withdrawal, stall_timers, stalled
from hactl.cluster.placement.ranking import candidates
from hactl.cluster.placement.revocation import node_effects, nodes_to_restore
from hactl.cluster.placement.safety import SPARED, cleared, fencing_verdicts, longest_wait, shorten_wait
from hactl.protocol.phases import VolumePhase


def begin(term: int, facts: ClusterFacts) -> PlacementPlan:
    """The plan of a new term: a node that holds a volume keeps it. Not if it is revoked: another one may have the
    volume by now, and not have reported yet."""
    plan = _weigh(PlacementPlan(term=term, base=facts.base, count=facts.base, begun_ms=facts.now_ms), facts)
    for volume in facts.volumes():
        holder = facts.holder(volume)
        if holder and not facts.nodes[holder].revoked:
            plan = assign(plan, volume, holder, cause="kept by the new leader", uuid=facts.uuid(volume))
    return plan


def decide(plan: PlacementPlan, facts: ClusterFacts) -> PlacementPlan:
    """The next plan. Called on every change of the facts and once a second; the same facts give the same plan."""
    if plan.term != facts.term:
        plan = begin(facts.term, facts)
    volumes = facts.volumes()
    plan = _weigh(_forget_removed(_forget_renamed(plan, volumes, facts), volumes, facts), facts)
    plan = replace(plan, power=frozenset(), revokes=(), stalls=stall_timers(plan, facts))
    plan = replace(plan, pauses=note_pauses(plan, facts))
    blocked: dict[str, str] = {}
    for volume in volumes:
        plan, why = _place(plan, volume, facts)
        if why:
            blocked[volume] = why
    plan = replace(plan, blocked=blocked)
    for effect in node_effects(plan, facts):
        plan = enact(effect, plan, facts) or plan
    return replace(plan, restores=nodes_to_restore(plan, facts), ended=ended_orders(plan, facts))


def _forget_renamed(plan: PlacementPlan, volumes: list[str], facts: ClusterFacts) -> PlacementPlan:
    """Without what was assigned under a name that the volume has no more: should it get that name back, the node that
    had it then would follow the old order."""
    gone = plan.table.keys() - set(volumes)
    if not gone:
        return plan
    present = _reported_uuids(facts)
    table = {name: each for name, each in plan.table.items() if name not in gone or each.uuid not in present}
    return replace(plan, table=table)


def _forget_removed(plan: PlacementPlan, volumes: list[str], facts: ClusterFacts) -> PlacementPlan:
    """Without the stop of a removed volume whose name another one has now. No node follows that order, so the leader
    would wait for its last primary, and then revoke it."""
    stops = {name: each.uuid for name in volumes if (each := plan.table.get(name)) and each.stop and each.uuid}
    present = _reported_uuids(facts) if stops else set()
    removed = {name for name, uuid in stops.items() if uuid not in present}
    if not removed:
        return plan
    return replace(plan, table={name: each for name, each in plan.table.items() if name not in removed})


def _reported_uuids(facts: ClusterFacts) -> set[str]:
    return {each.uuid for node in facts.nodes.values() if node.report for each in node.report.volumes.values()}


def _weigh(plan: PlacementPlan, facts: ClusterFacts) -> PlacementPlan:
    """With the weights that the labels have now, and the loads that follow from them."""
    weights, load = {volume: facts.latest(volume).weight for volume in facts.volumes()}, Counter[str]()
    for volume, each in plan.table.items():
        load[each.node] += weights.get(volume, 1)
    return replace(plan, weights=weights, load=load)


def _place(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> tuple[PlacementPlan, str]:
    """The plan with the volume's assignment, and why the volume has to wait ("" = it does not)."""
    plan = _note_result(plan, volume, facts)
    current = plan.table.get(volume)
    if facts.wanted(volume) == "stopped":
        if current is not None and not current.node and current.stop:
            return plan, ""
        source = current.node or current.source if current is not None else facts.holder(volume)
        stop = Release(Cause.ORDER, volume, source, {"cause": "stopped by an administrator", "stop": True})
        return enact(stop, plan, facts) or plan, ""
    if current is not None and current.node and not _vacant(plan, volume, current, facts):
        return _take_away(plan, volume, current, facts) or shorten_wait(plan, volume, current, facts), ""
    holder = facts.holder(volume)
    other = current is None or current.uuid != facts.uuid(volume)  # that had the name before, and was removed
    if other and holder and not facts.nodes[holder].revoked:
        return assign(plan, volume, holder, cause="found serving", uuid=facts.uuid(volume)), ""
    source = current.source if current is not None and not current.node else ""
    if source in facts.nodes and not cleared(plan, source, volume, facts):  # it may have been removed since
        return plan, f"waiting for {source} to leave"
    if new_order(plan, volume, facts):
        plan = begin_order(plan, volume, facts)
    return _give(plan, volume, facts)


def _take_away(plan: PlacementPlan, volume: str, current: Assignment, facts: ClusterFacts) -> PlacementPlan | None:
    """Returns the plan in which the assigned node is to leave the volume (P2, P4, P9), or None if it keeps it."""
    node = current.node

    def move(plan: PlacementPlan, cause: Cause, why: str, *, unhurried: bool = False) -> PlacementPlan | None:
        details = {"cause": why, "decided_unix_ms": facts.now_unix_ms, "unhurried": unhurried}
        return enact(Release(cause, volume, node, details), plan, facts)

    def withdraw(why: str) -> PlacementPlan | None:
        release = Release(cause_of_change(plan, volume, facts), volume, node, {"cause": why})
        return enact(release, note_withdrawal(plan, volume, node, facts), facts)

    order = new_order(plan, volume, facts)
    if order is not None and order.source == node and order.target in candidates(plan, volume, facts):
        return move(begin_order(plan, volume, facts), Cause.ORDER, order.cause, unhurried=order.unhurried)
    if on_standby(node, facts) and candidates(plan, volume, facts):
        return move(plan, Cause.ORDER, f"{node} is on standby", unhurried=True)
    if (why := _handover_reason(volume, current, facts)) and (others := candidates(plan, volume, facts)):
        preferring = replace(plan, prefer={**plan.prefer, volume: others[0]})  # The last owner would rank first.
        return move(preferring, cause_of_change(plan, volume, facts), f"{node} cannot serve it: {why}")
    if is_cut_off(plan, volume, facts) and facts.reserves(volume):
        return withdraw(f"{node} does not reach its storage")
    if stalled(plan, volume, facts) and set(candidates(plan, volume, facts)) - {node}:
        return withdraw(f"{node} makes no progress ({facts.reports_of(volume)[node].phase})")
    return None


def _note_result(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> PlacementPlan:
    """Remember which node failed; forget all failures once the volume is served. Changes nothing in most cases: copying
    for each of many volumes would cost the square of their number."""
    current = plan.table.get(volume)
    report = facts.reports_of(volume).get(current.node) if current is not None and current.node else None
    if current is None or report is None:
        return plan
    tried = plan.tried.get(volume, {})
    if report.failed == current.order:
        if current.node in tried:
            return plan
        return replace(plan, tried={**plan.tried, volume: {**tried, current.node: facts.now_ms}})
    if report.order != current.order:
        return plan
    if report.phase in (VolumePhase.RECLAIMING, VolumePhase.SERVING) and volume in plan.outages:
        plan = replace(plan, outages={name: each for name, each in plan.outages.items() if name != volume})
    if report.phase != VolumePhase.SERVING or not (tried or volume in plan.withdrawn or volume in plan.prefer):
        return plan
    return replace(
        plan,
        tried={name: each for name, each in plan.tried.items() if name != volume},
        withdrawn={name: each for name, each in plan.withdrawn.items() if name != volume},
        prefer={name: each for name, each in plan.prefer.items() if name != volume},
    )


def _vacant(plan: PlacementPlan, volume: str, current: Assignment, facts: ClusterFacts) -> bool:
    """True when the assigned node cannot be expected to serve."""
    node = facts.nodes.get(current.node)
    if node is None or facts.stays_revoked(current.node):
        return True
    if node.alive and node.report is not None and volume not in node.report.volumes:
        return True  # it does not see the disk any more
    return current.node in plan.tried.get(volume, {}) and not facts.holds(current.node, volume)


def _handover_reason(volume: str, current: Assignment, facts: ClusterFacts) -> str | None:
    """Why the assigned node asks to be relieved of the volume that it holds."""
    node = facts.nodes[current.node]
    report = node.report.volumes.get(volume) if node.report is not None and node.alive and not node.revoked else None
    if report is None or not (report.hand_over and report.holding and report.order == current.order):
        return None
    return report.why or report.fault


def _give(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> tuple[PlacementPlan, str]:
    """Assign the volume, which no node serves, to the best node, if that is safe (P1)."""
    tried, before = plan.tried.get(volume, {}), plan.table.get(volume)
    cause, source = cause_of_change(plan, volume, facts), last_primary(plan, volume, facts)

    def allowed(names: list[str]) -> list[str]:
        return [name for name in names if permitted(Give(cause, volume, source, name), plan, facts)]

    fit = allowed(candidates(plan, volume, facts))
    holders = [] if fit else allowed(_revoked_holders(volume, facts))
    if not fit and not holders and len(allowed(list(facts.nodes))) < len(facts.nodes):
        ways_out = f"`hactl volume start {volume}` or `hactl maintenance off` lets another node take it"
        return plan, f"maintenance mode is on, so it waits for {source}; {ways_out}"
    choice = next((name for name in fit if name not in tried), "")
    if not choice and fit and facts.now_ms - max(tried[name] for name in fit) >= RETRY_MS:
        choice = fit[0]
        plan = replace(plan, tried={**plan.tried, volume: {}})
    choice = choice or next(iter(holders), "")
    uncleared = [n for n in sorted(facts.nodes) if n != choice and not cleared(plan, n, volume, facts)]
    if uncleared:
        # A node may still be leaving on the order of an earlier leader. Without an order, P6 would never revoke it.
        if choice and before is None and (holder := next((n for n in uncleared if facts.holds(n, volume)), "")):
            plan = enact(Release(cause, volume, holder, {"cause": f"{holder} is leaving it"}), plan, facts) or plan
        return plan, f"waiting for confirmation that {', '.join(uncleared)} cannot serve it"
    verdicts = fencing_verdicts(plan, volume, choice, facts)
    for name in [name for name, verdict in verdicts.items() if verdict.power]:
        plan = enact(SwitchOff(Cause.FAULT, name), plan, facts) or plan
    unproved = [f"{name}: {verdict.why}" for name, verdict in verdicts.items() if verdict.level is None]
    if choice and (before is None or before.node) and any(_can_only_release(*item, facts) for item in verdicts.items()):
        plan = enact(Release(cause, volume, source, {"cause": f"{source} is revoked"}), plan, facts) or plan
    if unproved:
        return plan, f"it may still be written by {'; by '.join(unproved)}"
    if not choice:
        return plan, "no node is ready to take it" if not fit else "every ready node failed; trying again soon"
    if before is not None and before.node == choice and facts.nodes[choice].revoked:
        return plan, "no node is ready to take it"  # but the one that has it, which is being restored
    fenced = verdicts[source].level if source in verdicts else None
    if fenced is None and facts.holds(source, volume):
        fenced = Level.RESERVATION
    old = facts.nodes.get(source)
    revoked = old if old is not None and old.revoked else None
    released = facts.reports_of(volume).get(source) if revoked is None and not facts.holds(source, volume) else None
    since_ms = _unserved_since(before, released, revoked, facts)
    if before is None or not before.stop:
        since_ms = plan.outages.get(volume, since_ms)
    details = {
        "cause": _cause(before, source, revoked),
        "wait_ms": longest_wait(facts),
        "heard_unix_ms": revoked.heard_unix_ms if revoked else 0,
        "overdue_unix_ms": revoked.overdue_unix_ms if revoked else 0,
        "decided_unix_ms": facts.now_unix_ms,
        "left_unix_ms": before.decided_unix_ms if before and not before.node else 0,
        "left": released.left if released else "",
        "sealed": released is not None and released.sealed,
        "leader": facts.me,
        "fenced": str(fenced or ""),
        "epoch_above": max(report.epoch_meant for report in facts.reports_of(volume).values()),
        "outage_ms": facts.now_ms - since_ms,
        "after_fault": cause is Cause.FAULT and (revoked is not None or (before is not None and not before.stop)),
        "after_stop": before is not None and before.stop,
    }
    timed = replace(plan, outages={**plan.outages, volume: since_ms})
    return enact(Give(cause, volume, source, choice, details), timed, facts) or plan, ""


def _can_only_release(name: str, verdict: FencingVerdict, facts: ClusterFacts) -> bool:
    """Returns whether no level of fencing is about to clear this node, which could still unmount the volume itself."""
    node = facts.nodes[name]
    hopeless = verdict.level is None and not verdict.power and node.proof.reset_in_ms is None
    return verdict is SPARED or (hopeless and node.alive and node.daemon == "ok")


def _unserved_since(
    before: Assignment | None, released: PlacementReport | None, revoked: MemberFacts | None, facts: ClusterFacts
) -> int:
    """Since when nobody has served the volume that is given away: as far as this is known, and by this node's clock."""
    if revoked is not None and not revoked.alive and revoked.heard_unix_ms:
        return facts.now_ms - (facts.now_unix_ms - revoked.heard_unix_ms)
    left = before is not None and not before.node and not before.stop
    return facts.now_ms - (released.shut_ms if released is not None and left else 0)


def _cause(before: Assignment | None, source: str, revoked: MemberFacts | None) -> str:
    if before is not None and not before.node:
        return "started by an administrator" if before.stop else before.cause
    if revoked is None:
        return "nobody serves it"
    if revoked.alive and revoked.overdue_unix_ms:
        return f"{source} was overdue, and is back without it"
    if revoked.deaf:
        return f"{source} receives no heartbeats and is revoked"
    return f"{source} is revoked" if revoked.alive else f"{source} is overdue and revoked"


def _revoked_holders(volume: str, facts: ClusterFacts) -> list[str]:
    """Returns the revoked nodes that still hold the volume. Where no other node can take it, one of them keeps it and
    is restored. One whose disk is silent comes last, and only for the sake of its other volumes."""
    nodes, reports = facts.nodes, facts.reports_of(volume)
    working = [name for name in facts.holders(volume) if nodes[name].alive and nodes[name].daemon == "ok"]
    holders = [name for name in working if nodes[name].revoked and name not in facts.orders.fenced]
    silent = [name for name in holders if reports[name].failed == reports[name].order]
    return [name for name in holders if name not in silent] + (silent if facts.reserves(volume) else [])
