"""Assigns each volume to a node. Pure; runs on the leader only.

Theory. The table of assignments is empty at the start of every term and rebuilt from what the nodes report, so a new
leader needs no log. An assignment is no right to write: should two leaders ever assign a volume to two nodes, the disk
lets one of them through (`fencing/`).

Rules
  P1  A node is *cleared* for a volume when it cannot serve it: it reports that it holds nothing, or a majority revoked
      it (its lease then has a known end, which the taker waits for). A volume is assigned to a node only when every
      other configured node is cleared, and each revoked one is fenced as `levels.py` demands.
  P2  A planned move is two assignments: to nobody, so that the holder leaves, then to the target. In the same way a
      volume leaves a node that is on standby or asks for a handover, once another one is ready.
  P3  A node that failed to take a volume is not asked again before the others were tried and `RETRY_MS` passed.
  P4  A call into a kernel may hang for ever, so the leader waits for nobody without end. At any time one node has
      something to do for a volume: the assigned one, or else the one that is to leave it. Its reports show whether it
      makes progress (`VolumeReport.progress`; an intended pause counts). An assigned node that made none for
      `PROGRESS_MS` loses the volume, if another one is ready: the volume is assigned to nobody.
  P5  Once that node reports that it follows this order, and that the address is not open (`may_serve`), it can serve
      nobody, whatever in it still hangs. So it is cleared, though it may still have the disk in use: the next taker
      fences it there. Not so where the disk fences nobody (`reserves`).
  P6  A node that does not come that far within the same time is revoked, like one whose daemon hangs.
  P7  Where every node needs longer than `PROGRESS_MS` for a step, none of them must lose the volume for ever: after as
      many withdrawals as there are nodes the time is doubled.
  P8  A revoked node is restored only when it reports that it follows every order that names another node, or none. That
      it holds nothing is not enough: an older order to take a volume may still wait for it. Once node watch was asked
      to restore it, its revocation clears nothing until a view shows what came of that.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from hactl.cluster import levels
from hactl.cluster.levels import FencingVerdict, Level
from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.messages import HANDED_OVER, REPEAT_S, Assign, Assignment, OrderNumber, Report, VolumeReport
from nodewatch.config.timing import TimingRow

RETRY_MS = 5000
PROGRESS_MS = 4000
DOUBLED_MAX = 4
"""How often `PROGRESS_MS` is doubled at most."""


def progress_table() -> list[TimingRow]:
    """Rows for `hactl timing`: how long a volume waits for a node that hangs."""
    worst = PROGRESS_MS + 2 * round(REPEAT_S * 1000)
    because = (
        f"PROGRESS_MS = {PROGRESS_MS} without a finished step, an answer of a disk or finished I/O; reports and "
        f"decisions {REPEAT_S:g} s apart at most; if another node is ready"
    )
    return [
        TimingRow("volume withdrawn from a node that hangs", PROGRESS_MS, worst, because),
        TimingRow(
            "node revoked that does not release it", 2 * PROGRESS_MS, 2 * worst, "as long again; then its lease ends"
        ),
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class StallTimer:
    """Since when the node that has something to do under `order` reports the same `progress`."""

    order: OrderNumber
    progress: int
    since_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacementPlan:
    """The leader's memory for one term. All mappings are by the volume's name, but for `wanted`."""

    term: int = 0
    base: int = 0
    begun_ms: int = 0
    count: int = 0
    """The number of its last order; the first is `base` + 1."""
    table: Mapping[str, Assignment] = field(default_factory=dict)
    weights: Mapping[str, int] = field(default_factory=dict)
    load: Mapping[str, int] = field(default_factory=dict)
    """By node: the weights of the volumes that it has in the table, added up."""
    prefer: Mapping[str, str] = field(default_factory=dict)
    """The target of a planned move."""
    wanted: Mapping[str, str] = field(default_factory=dict)
    """What an administrator asked for: "started" or "stopped". By UUID: a volume may get another name, and another
    volume its name."""
    tried: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    """Which nodes failed since the volume was last served, and when."""
    withdrawn: Mapping[str, int] = field(default_factory=dict)
    """From how many nodes it was withdrawn since it was last served."""
    stalls: Mapping[str, StallTimer] = field(default_factory=dict)
    """For each volume for which some node has something to do."""
    outages: Mapping[str, int] = field(default_factory=dict)
    """Since when a volume that is being taken over has not been served. For the history."""
    kept_out: frozenset[str] = frozenset()
    # What the newest decision wants done:
    power: frozenset[str] = frozenset()
    """Nodes whose power is to be switched off."""
    revokes: tuple[str, ...] = ()
    restores: tuple[str, ...] = ()
    """Nodes that node watch is to revoke, and those that it is to restore."""
    blocked: Mapping[str, str] = field(default_factory=dict)
    """Why nobody serves a volume."""

    def message(self, fenced: dict[str, dict[str, str]]) -> Assign:
        kept_out = tuple(sorted(self.kept_out))
        return Assign(term=self.term, base=self.base, volumes=dict(self.table), kept_out=kept_out, fenced=fenced)


def begin(term: int, facts: ClusterFacts, kept_out: frozenset[str]) -> PlacementPlan:
    """The plan of a new term: a node that holds a volume keeps it. Not if it is revoked: another one may have the
    volume by now, and not have reported yet."""
    plan = PlacementPlan(term=term, base=facts.base, count=facts.base, begun_ms=facts.now_ms, kept_out=kept_out)
    plan = _weigh(plan, facts)
    for volume in facts.volumes():
        holder = facts.holder(volume)
        if holder and not facts.nodes[holder].revoked:
            plan = assign(plan, volume, holder, cause="kept by the new leader", uuid=facts.uuid(volume))
    return plan


def decide(plan: PlacementPlan, facts: ClusterFacts) -> PlacementPlan:
    """The next plan. Called on every change of the facts and once a second; the same facts give the same plan."""
    if plan.term != facts.term:
        plan = begin(facts.term, facts, plan.kept_out)
    volumes = facts.volumes()
    plan = _weigh(_forget_renamed(plan, volumes, facts), facts)
    plan = replace(plan, power=frozenset(), stalls=_stalls(plan, facts))
    blocked: dict[str, str] = {}
    for volume in volumes:
        plan, why = _place(plan, volume, facts)
        if why:
            blocked[volume] = why
    return replace(plan, revokes=_revokes(plan, facts), restores=_restores(plan, facts), blocked=blocked)


def assign(plan: PlacementPlan, volume: str, node: str, **details: Any) -> PlacementPlan:
    """`details`: further fields of the `Assignment`."""
    order = OrderNumber(term=plan.term, number=plan.count + 1)
    table = {**plan.table, volume: Assignment(order=order, node=node, **details)}
    load, weight = Counter(plan.load), plan.weights.get(volume, 1)
    load[node] += weight
    if volume in plan.table:
        load[plan.table[volume].node] -= weight
    return replace(plan, count=plan.count + 1, table=table, load=load)


def _forget_renamed(plan: PlacementPlan, volumes: list[str], facts: ClusterFacts) -> PlacementPlan:
    """Without what was assigned under a name that the volume has no more: should it get that name back, the node that
    had it then would follow the old order."""
    gone = plan.table.keys() - set(volumes)
    if not gone:
        return plan
    present = {each.uuid for node in facts.nodes.values() if node.report for each in node.report.volumes.values()}
    table = {name: each for name, each in plan.table.items() if name not in gone or each.uuid not in present}
    return replace(plan, table=table)


def _weigh(plan: PlacementPlan, facts: ClusterFacts) -> PlacementPlan:
    """With the weights that the labels have now, and the loads that follow from them."""
    weights, load = {volume: facts.latest(volume).weight for volume in facts.volumes()}, Counter[str]()
    for volume, each in plan.table.items():
        load[each.node] += weights.get(volume, 1)
    return replace(plan, weights=weights, load=load)


def release(plan: PlacementPlan, volume: str, source: str, cause: str, facts: ClusterFacts) -> PlacementPlan:
    """The first half of a planned move (P2)."""
    uuid, now_ms = facts.uuid(volume), facts.now_unix_ms
    return assign(plan, volume, "", cause=cause, source=source, uuid=uuid, decided_unix_ms=now_ms)


# -- who could take a volume? ------------------------------------------------------------------------------------------


def candidates(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> list[str]:
    """Which nodes could take the volume now, the best first."""
    reports = facts.reports_of(volume)
    return [name for name in ranked(plan, volume, facts) if not unfit(plan, name, reports.get(name), facts)]


def unfit(plan: PlacementPlan, name: str, report: VolumeReport | None, facts: ClusterFacts) -> str:
    """Why this node, which reports that of a volume, could not take it now; "" = it could."""
    node = facts.nodes.get(name)
    if node is None or not node.alive:
        return "it is unreachable" if node is not None else "it is no node of the cluster"
    if node.revoked or name in plan.kept_out:
        return "a majority revoked its lease" if name not in plan.kept_out else "an administrator fenced it"
    if node.daemon != "ok" or node.report is None:
        return f"its hactld is {node.daemon}" if node.daemon != "ok" else "its hactld has not reported yet"
    if report is None:
        return "it does not see the disks of the volume"
    if node.report.standby:
        return "it is on standby"
    if report.holding:
        return "it has the volume in use"
    return "" if report.ready else report.why or node.report.unfit or "it is not ready"


def ranked(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> dict[str, tuple[bool, bool, bool, int, int]]:
    """The nodes that may have the volume, the best first, each with its rank (`PREFERRED`): first the target of a move,
    then the last owner, then in the order of the volume's own list. Without a list those come first that do not share
    the last owner's domain, then those whose volumes weigh least: so the volumes of a node that fails spread
    over the others."""
    label = facts.latest(volume)
    listed = label.nodes or tuple(sorted(facts.nodes))

    def rank(name: str) -> tuple[bool, bool, bool, int, int]:
        beside = not label.nodes and facts.shared_domain(name, label.owner) != ""
        load = 0 if label.nodes else plan.load.get(name, 0)
        return (name != plan.prefer.get(volume), name != label.owner, beside, load, listed.index(name))

    ranks = {name: rank(name) for name in listed}
    return dict(sorted(ranks.items(), key=lambda each: each[1]))


PREFERRED = (
    "it is the target of a planned move",
    "it had the volume last",
    "it shares no domain with the last owner",
    "its volumes weigh less",
    "it comes first in the list of nodes",
)
"""Why a node comes before another: by the first part in which their ranks differ."""


def wanted(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> str:
    """ "started" or "stopped": what an administrator asked for under this leader, else what the label says."""
    label = facts.latest(volume)
    return plan.wanted.get(label.uuid) or label.wanted


# -- one volume --------------------------------------------------------------------------------------------------------


def _place(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> tuple[PlacementPlan, str]:
    """The plan with the volume's assignment, and why the volume has to wait ("" = it does not)."""
    plan = _note_result(plan, volume, facts)
    current = plan.table.get(volume)
    if wanted(plan, volume, facts) == "stopped":
        if current is not None and not current.node and current.stop:
            return plan, ""
        source = current.node or current.source if current is not None else facts.holder(volume)
        details = {"cause": "stopped by an administrator", "source": source, "uuid": facts.uuid(volume)}
        return assign(plan, volume, "", stop=True, **details), ""
    if current is not None and current.node and not _vacant(plan, volume, current, facts):
        if _on_standby(current.node, facts) and candidates(plan, volume, facts):
            return release(plan, volume, current.node, f"{current.node} is on standby", facts), ""
        if (why := _handover_reason(volume, current, facts)) and (others := candidates(plan, volume, facts)):
            plan = replace(plan, prefer={**plan.prefer, volume: others[0]})  # The last owner would rank first.
            return release(plan, volume, current.node, f"{current.node} {HANDED_OVER}: {why}", facts), ""
        if _stalled(plan, volume, facts) and set(candidates(plan, volume, facts)) - {current.node}:
            return _withdraw(plan, volume, current, facts), ""
        return _shorten_wait(plan, volume, current, facts), ""
    holder = facts.holder(volume)
    other = current is None or current.uuid != facts.uuid(volume)  # that had the name before, and was removed
    if other and holder and not facts.nodes[holder].revoked:
        return assign(plan, volume, holder, cause="found serving", uuid=facts.uuid(volume)), ""
    source = current.source if current is not None and not current.node else ""
    if source in facts.nodes and not _cleared(plan, source, volume, facts):  # it may have been removed since
        return plan, f"waiting for {source} to leave"
    return _give(plan, volume, facts)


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
    if report.phase in ("reclaiming", "serving") and volume in plan.outages:
        plan = replace(plan, outages={name: each for name, each in plan.outages.items() if name != volume})
    if report.phase != "serving" or (not tried and volume not in plan.withdrawn and volume not in plan.prefer):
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


def _on_standby(name: str, facts: ClusterFacts) -> bool:
    """It wants its volumes to be moved away, and is able to release them in order."""
    node = facts.nodes.get(name)
    return node is not None and node.alive and not node.revoked and node.report is not None and node.report.standby


def _handover_reason(volume: str, current: Assignment, facts: ClusterFacts) -> str | None:
    """Why the assigned node asks to be relieved of the volume that it holds."""
    node = facts.nodes[current.node]
    report = node.report.volumes.get(volume) if node.report is not None and node.alive and not node.revoked else None
    if report is None or not (report.hand_over and report.holding and report.order == current.order):
        return None
    return report.why or report.fault


def _give(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> tuple[PlacementPlan, str]:
    """Assign the volume, which no node serves, to the best node, if that is safe (P1)."""
    tried = plan.tried.get(volume, {})
    fit = candidates(plan, volume, facts)
    choice = next((name for name in fit if name not in tried), "")
    if not choice and fit and facts.now_ms - max(tried[name] for name in fit) >= RETRY_MS:
        choice = fit[0]
        plan = replace(plan, tried={**plan.tried, volume: {}})
    choice = choice or ("" if fit else _revoked_holder(plan, volume, facts))
    uncleared = [n for n in sorted(facts.nodes) if n != choice and not _cleared(plan, n, volume, facts)]
    if uncleared:
        return plan, f"not yet known that {', '.join(uncleared)} cannot serve it"
    verdicts = _fencing(plan, volume, choice, facts)
    plan = replace(plan, power=plan.power | {name for name, verdict in verdicts.items() if verdict.power})
    unproved = [f"{name}: {verdict.why}" for name, verdict in verdicts.items() if verdict.level is None]
    if unproved:
        return plan, f"it may still be written by {'; by '.join(unproved)}"
    if not choice:
        return plan, "no node is ready to take it" if not fit else "every ready node failed; trying again soon"
    before = plan.table.get(volume)
    if before is not None and before.node == choice and facts.nodes[choice].revoked:
        return plan, "no node is ready to take it"  # but the one that has it, which is being restored
    source = before.node or before.source if before else facts.latest(volume).owner
    fenced = verdicts[source].level if source in verdicts else None
    if fenced is None and facts.holds(source, volume):
        fenced = Level.RESERVATION
    old = facts.nodes.get(source)
    revoked = old if old is not None and old.revoked else None
    since_ms = _unserved_since(volume, before, source, revoked, facts)
    if before is None or not before.stop:
        since_ms = plan.outages.get(volume, since_ms)
    plan = assign(
        replace(plan, outages={**plan.outages, volume: since_ms}),
        volume,
        choice,
        cause=_cause(before, source, revoked),
        source=source,
        uuid=facts.uuid(volume),
        wait_ms=_longest_wait(facts),
        heard_unix_ms=revoked.heard_unix_ms if revoked else 0,
        overdue_unix_ms=revoked.overdue_unix_ms if revoked else 0,
        decided_unix_ms=facts.now_unix_ms,
        left_unix_ms=before.decided_unix_ms if before and not before.node else 0,
        left=facts.reports_of(volume)[source].left if revoked is None and source in facts.reports_of(volume) else "",
        leader=facts.me,
        fenced=str(fenced or ""),
        epoch_above=max(report.epoch_meant for report in facts.reports_of(volume).values()),
        outage_ms=facts.now_ms - since_ms,
    )
    return plan, ""


def _unserved_since(
    volume: str, before: Assignment | None, source: str, revoked: MemberFacts | None, facts: ClusterFacts
) -> int:
    """Since when nobody has served the volume that `source` had: as far as this is known, and by this node's clock."""
    if revoked is not None and not revoked.alive and revoked.heard_unix_ms:
        return facts.now_ms - (facts.now_unix_ms - revoked.heard_unix_ms)
    report = facts.reports_of(volume).get(source)
    left = before is not None and not before.node and not before.stop
    return facts.now_ms - (report.shut_ms if report is not None and left else 0)


def _cause(before: Assignment | None, source: str, revoked: MemberFacts | None) -> str:
    if before is not None and not before.node:
        return "started by an administrator" if before.stop else before.cause
    if revoked is None:
        return "nobody serves it"
    if revoked.alive and revoked.overdue_unix_ms:
        return f"{source} was overdue, and is back without it"
    if revoked.deaf:
        return f"{source} hears nobody and is revoked"
    return f"{source} is revoked" if revoked.alive else f"{source} is overdue and revoked"


def _revoked_holder(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> str:
    """A revoked node that still holds the volume and could serve it, once restored: where no other node can take it, it
    need not release it. "" = there is none."""
    for holder in facts.holders(volume):
        node, report = facts.nodes[holder], facts.reports_of(volume)[holder]
        usable = node.alive and node.revoked and node.daemon == "ok" and report.failed != report.order
        if usable and holder not in plan.kept_out:
            return holder
    return ""


# -- is it safe? -------------------------------------------------------------------------------------------------------


def _cleared(plan: PlacementPlan, name: str, volume: str, facts: ClusterFacts) -> bool:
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
    return not leaves or name in plan.tried.get(volume, {}) or _stalled(plan, volume, facts)


def _fencing(plan: PlacementPlan, volume: str, choice: str, facts: ClusterFacts) -> dict[str, FencingVerdict]:
    """What the levels of fencing prove of each revoked node that may have the volume mounted: of all but those that
    work and report that they hold nothing."""
    holds, refused = facts.reserves(volume), bool(plan.tried.get(volume))
    verdicts = {}
    for name, node in sorted(facts.nodes.items()):
        works = node.alive and node.daemon == "ok" and node.report is not None
        released = works and not facts.holds(name, volume)
        if name != choice and node.revoked and node.confirmed and not released:
            verdicts[name] = levels.judge(facts.levels, node.proof, reserves=holds, refused=refused)
    return verdicts


def _longest_wait(facts: ClusterFacts) -> int:
    """Milliseconds until the last lease that may still run has ended. A node that was stopped has none."""
    running = (node for node in facts.nodes.values() if node.revoked and node.confirmed and not node.proof.stopped_by)
    return max((node.safe_in_ms for node in running), default=0)


def _shorten_wait(plan: PlacementPlan, volume: str, current: Assignment, facts: ClusterFacts) -> PlacementPlan:
    """Once every revoked node is known to have stopped, the taker need not wait for a lease any more."""
    stopped = any(node.revoked and node.proof.stopped_by for node in facts.nodes.values())
    if not current.wait_ms or not stopped or _longest_wait(facts):
        return plan
    return replace(plan, table={**plan.table, volume: replace(current, wait_ms=0)})


# -- progress ----------------------------------------------------------------------------------------------------------


def _stalls(plan: PlacementPlan, facts: ClusterFacts) -> dict[str, StallTimer]:
    """In one pass, and without an entry for a volume that is served: there may be thousands."""
    found = {}
    for volume, current in plan.table.items():
        node = facts.nodes.get(current.node or current.source)
        if node is None or not node.alive or node.report is None or volume not in node.report.volumes:
            continue
        report, timer = node.report.volumes[volume], plan.stalls.get(volume)
        left = not report.holding and report.order >= current.order
        if report.phase in ("serving", "reclaiming") if current.node else left:
            continue
        if timer is None or (timer.order, timer.progress) != (current.order, report.progress):
            timer = StallTimer(order=current.order, progress=report.progress, since_ms=facts.now_ms)
        found[volume] = timer
    return found


def _stalled(plan: PlacementPlan, volume: str, facts: ClusterFacts) -> bool:
    """Was there no progress under the present order for too long?"""
    timer = plan.stalls.get(volume)
    if timer is None or timer.order != plan.table[volume].order:
        return False
    doubled = min(plan.withdrawn.get(volume, 0) // len(facts.nodes), DOUBLED_MAX)
    return facts.now_ms - timer.since_ms >= PROGRESS_MS << doubled


def _withdraw(plan: PlacementPlan, volume: str, current: Assignment, facts: ClusterFacts) -> PlacementPlan:
    phase = facts.reports_of(volume)[current.node].phase
    tried = {**plan.tried.get(volume, {}), current.node: facts.now_ms}
    count = plan.withdrawn.get(volume, 0) + 1
    plan = replace(plan, tried={**plan.tried, volume: tried}, withdrawn={**plan.withdrawn, volume: count})
    cause = f"{current.node} makes no progress ({phase})"
    return assign(plan, volume, "", cause=cause, source=current.node, uuid=facts.uuid(volume))


# -- nodes to revoke and to restore ------------------------------------------------------------------------------------


def _revokes(plan: PlacementPlan, facts: ClusterFacts) -> tuple[str, ...]:
    """Nodes that are heard, and must be revoked all the same: fenced by an administrator; without a daemon that works;
    deaf, so that no assignment reaches them; unable to serve because a disk is silent; or not releasing a volume (P6).

    A node that never reported may hold anything. Without a daemon it gets `RETRY_MS` to start one. A daemon that hangs
    or has reported was there: node watch has given it the time to come back.
    """
    assigned = {current.node for current in plan.table.values()}
    patient = facts.now_ms - plan.begun_ms < RETRY_MS
    clinging = _clinging(plan, facts)

    def unusable(name: str, node: MemberFacts) -> bool:
        if not node.alive or not (node.deaf or node.daemon in ("hung", "absent")):
            return False
        starting = patient and node.daemon == "absent" and not node.reported
        return node.deaf or name in assigned or not starting

    return tuple(
        name
        for name, node in sorted(facts.nodes.items())
        if not node.revoked
        and (name in plan.kept_out or name in clinging or unusable(name, node) or _disk_silent(plan, name, node))
    )


def _clinging(plan: PlacementPlan, facts: ClusterFacts) -> frozenset[str]:
    """Nodes that do not leave a volume which another one could take."""
    return frozenset(
        current.source
        for volume, current in ((volume, plan.table[volume]) for volume in plan.stalls)
        if not current.node
        and _stalled(plan, volume, facts)
        and wanted(plan, volume, facts) != "stopped"
        and not _cleared(plan, current.source, volume, facts)
        and candidates(plan, volume, facts)
    )


def _disk_silent(plan: PlacementPlan, name: str, node: MemberFacts) -> bool:
    """Does it report that it cannot serve a volume assigned to it, because the disk does not answer?"""
    reports = node.report.volumes if node.report else {}
    return any(
        current.node == name
        and volume in reports
        and reports[volume].phase in ("suspended", "adopting")
        and reports[volume].failed == current.order
        for volume, current in plan.table.items()
    )


def _follows(plan: PlacementPlan, name: str, report: Report) -> bool:
    """P8. An assignment to nobody is not followed for another volume of the same name."""
    orders = ((plan.table[volume], each) for volume, each in report.volumes.items() if volume in plan.table)
    return all(
        current.node == name or each.order >= current.order or not (current.node or current.uuid in ("", each.uuid))
        for current, each in orders
    )


def _restores(plan: PlacementPlan, facts: ClusterFacts) -> tuple[str, ...]:
    """Revoked nodes that are back and released all that was assigned to others. Not one that would be revoked again at
    once, because its disk is silent and no other node could take its volume."""

    def clean(name: str, node: MemberFacts) -> bool:
        if not (node.alive and node.revoked and node.report is not None and node.daemon == "ok"):
            return False
        held = [volume for volume, report in node.report.volumes.items() if report.holding]
        theirs = all(volume in plan.table and plan.table[volume].node == name for volume in held)
        return theirs and _follows(plan, name, node.report) and not _disk_silent(plan, name, node)

    return tuple(n for n, node in sorted(facts.nodes.items()) if n not in plan.kept_out and clean(n, node))
