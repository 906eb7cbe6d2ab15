"""What this node knows of the others: node watch's view joined with the reports of their hactlds. Pure.

A report counts as long as two things last. One is the generation of the node (one life of its node watch): a node that
came back is unknown until it has reported again. The other is the term (and base) in which it was made: a node of an
older term may still follow an older leader.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace

from hactl.cluster.levels import NO_PROOF, Level, Proof, reservations_hold
from hactl.cluster.messages import Report, VolumeReport
from hactl.config.orders import Orders, VolumeOrder
from hactl.protocol.phases import VolumePhase
from nodewatch.ipc.view import NodeView

SAME_NAME = "another volume has the same name"


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberFacts:
    """One configured node."""

    alive: bool
    revoked: bool = False
    confirmed: bool = False
    """A majority promised not to renew its lease, which ends in `safe_in_ms` at the latest."""
    safe_in_ms: int = 0
    daemon: str = "ok"
    """Its hactld, as its node watch reports it: "ok", "hung", "gone" (it may come back) or "absent"."""
    serves_unattended: bool = False
    """Its hactld hangs or did not come back, but its node watch has not closed the gates. It waits for a successor
    (P12), or for the running requests."""
    deaf: bool = False
    """It is heard, and reports that it does not hear this node: a cut in one direction."""
    report: Report | None = None
    last_report: Report | None = None
    """Its newest report since its node watch started, even if that went to an earlier leader."""
    has_restarted: bool = False
    """The hactld that sent its reports has ended. They still say which volumes the node holds."""
    heard_unix_ms: int = 0
    overdue_unix_ms: int = 0
    proof: Proof = NO_PROOF
    generation: int = 0
    last_life: int | None = None
    """`NodeView` explains these two."""

    @property
    def slow(self) -> bool:
        return self.last_report is not None and self.last_report.slow

    @property
    def lease_ended(self) -> bool:
        return self.revoked and self.confirmed and not self.safe_in_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    """All that the leader decides on. `term` and `base` as in `messages.Assign`."""

    me: str
    term: int
    base: int = 0
    now_ms: int
    now_unix_ms: int
    nodes: Mapping[str, MemberFacts]
    levels: tuple[Level, ...] = (Level.RESERVATION,)
    """Of fencing, in the configured order."""
    domains: Mapping[str, str] = field(default_factory=dict)
    """Of each node, what fails as a whole with it; "" = not configured."""
    distrust: frozenset[str] = frozenset()
    """Volumes whose storage is configured as not holding reservations."""
    contested: Mapping[str, str] = field(default_factory=dict)
    """Names that two volumes claim, each with an explanation."""
    restoring: frozenset[str] = frozenset()
    """Nodes that node watch was asked to restore, and has shown no view since."""
    orders: Orders = field(default_factory=Orders)
    overdue_ms: int = 0
    """The silence after which a node counts as failed."""
    daemon_hang_ms: int = 0
    delayed_ms: int = 0
    """For how long this hactld has been delayed since it started. It read no reports in that time."""

    @property
    def maintenance(self) -> bool:
        return self.orders.maintenance

    def wanted(self, volume: str) -> str:
        """Returns "started" or "stopped"."""
        label = self.latest(volume)
        return self.orders.wanted(label.uuid, label.seq) or label.wanted

    def pending(self, volume: str) -> VolumeOrder | None:
        """Returns the start, stop or move of the volume that has not been carried out yet."""
        return self.orders.pending(self.latest(volume).uuid) if self.orders.directives else None

    def working(self) -> Iterator[tuple[str, Report | None]]:
        """Yields the nodes whose hactld exchanges messages with this one, each with its report."""
        nodes = self.nodes.items()
        return ((name, node.report) for name, node in nodes if node.alive and node.daemon == "ok" and not node.deaf)

    def stays_revoked(self, name: str) -> bool:
        """It gets no new lease unless this leader asks for that later."""
        return self.nodes[name].revoked and self.nodes[name].confirmed and name not in self.restoring

    def volumes(self) -> list[str]:
        """Every volume that any node reports, by name."""
        return sorted({v for node in self.nodes.values() if node.report for v in node.report.volumes})

    def reports_of(self, volume: str) -> dict[str, VolumeReport]:
        return {
            name: node.report.volumes[volume]
            for name, node in self.nodes.items()
            if node.report is not None and volume in node.report.volumes
        }

    def latest(self, volume: str) -> VolumeReport:
        """Returns the report with the newest label. If several volumes have the name, the served one counts."""
        reports = self.reports_of(volume)
        if volume in self.contested and (holder := self.holder(volume)):
            reports = {name: each for name, each in reports.items() if each.uuid == reports[holder].uuid}
        return max(sorted(reports.items()), key=lambda item: (item[1].epoch, item[1].seq))[1]

    def uuid(self, volume: str) -> str:
        """Of several volumes that have the name, that of the one that is served."""
        holder = self.holder(volume)
        return (self.reports_of(volume)[holder] if holder else self.latest(volume)).uuid

    def reserves(self, volume: str) -> bool:
        """Does the volume's storage hold reservations? Not if the configuration or its label denies it."""
        risks = (report.risk for report in self.reports_of(volume).values())
        return volume not in self.distrust and all(reservations_hold(risk) for risk in risks)

    def shared_domain(self, one: str, other: str) -> str:
        """ "" = they are not known to fail together."""
        domain = self.domains.get(one, "")
        return domain if domain == self.domains.get(other) else ""

    def holds(self, name: str, volume: str) -> bool:
        report = self.reports_of(volume).get(name)
        return report is not None and report.holding

    def holder(self, volume: str) -> str:
        """Which node serves the volume or is about to: of several, the one that follows the newest order. "" = none."""
        return next(iter(self.holders(volume)), "")

    def holders(self, volume: str) -> list[str]:
        holders = [
            (report.order, name)
            for name, report in self.reports_of(volume).items()
            if report.holding and report.may_serve and report.phase not in (VolumePhase.LEAVING, VolumePhase.STUCK)
        ]
        return [name for _, name in sorted(holders, reverse=True)]


def contested(reports: Mapping[str, Report]) -> dict[str, str]:
    """The names that more than one volume claims, each with these volumes and what to do.

    Only a UUID identifies a volume. Two have one name when the old disk of a name that was used again comes back, or
    when nodes see different disks. A node that took such a name could serve other data than its clients had.
    """
    seen: dict[str, dict[str, list[tuple[str, str, bool]]]] = {}
    for node, report in sorted(reports.items()):
        for name, each in report.volumes.items():
            claims = seen.setdefault(name, {})
            for uuid, luns in {each.uuid: "", **each.claims}.items():
                claims.setdefault(uuid, []).append((luns, node, each.holding and each.uuid == uuid))
    return {name: _explain(claims) for name, claims in sorted(seen.items()) if len(claims) > 1}


def _disk_is_silent(report: VolumeReport) -> bool:
    return report.waiting or report.lost_the_disk(report.order)


def _explain(claims: Mapping[str, list[tuple[str, str, bool]]]) -> str:
    volumes = "; ".join(
        f"UUID {uuid}: "
        + ", ".join(f"{luns} on {node}{', in use there' if used else ''}" for luns, node, used in where)
        for uuid, where in sorted(claims.items())
    )
    return (
        f"{len(claims)} volumes have this name ({volumes}), so no node takes it over. Find the right one, and unmap "
        "the LUNs of the other from all nodes"
    )


def _by_present_name(volumes: Mapping[str, VolumeReport], renamed: Mapping[str, str]) -> dict[str, VolumeReport]:
    """A node that still reports the former name is not ready to take the volume under the present one."""
    found: dict[str, VolumeReport] = {}
    for name, each in volumes.items():
        present = renamed.get(each.uuid, name)
        if present != name and not each.holding:
            each = replace(each, ready=False, why=f"it knows the volume as {name} and has not read the new name yet")
        if present not in found or each.holding:
            found[present] = each
    return found


def present_names(reports: Collection[Report]) -> dict[str, str]:
    """UUID -> name, of the volumes that nodes report under different ones: the name in the newest label. A node that
    has not read that label yet, or has the volume in use, follows later."""
    names: dict[str, str] = {}
    volumes = [(name, each) for report in reports for name, each in report.volumes.items()]
    several = {each.uuid for name, each in volumes if names.setdefault(each.uuid, name) != name} - {""}
    found = sorted((each.epoch, each.seq, each.uuid, name) for name, each in volumes if each.uuid in several)
    return {uuid: name for _, _, uuid, name in found}


@dataclass(slots=True)
class MemberReports:
    me: str
    overdue_ms: int
    _reports: dict[str, tuple[int, Report]] = field(default_factory=dict)
    """By node: the generation that sent it, and its newest report."""
    _heard_ms: dict[str, int] = field(default_factory=dict)
    _overdue_ms: dict[str, int] = field(default_factory=dict)
    """When each silence was noticed, for the history. Monotonic: what passed since must not change with the wall
    clock."""
    _term: int = 0
    _deaf_since_ms: dict[str, int] = field(default_factory=dict)
    _running: frozenset[str] = frozenset()
    """The nodes whose hactld was connected to its node watch in the last view."""
    _ended: set[str] = field(default_factory=set)

    def add(self, node: str, generation: int, report: Report) -> bool:
        """True if it is different from the node's last one."""
        before, self._reports[node] = self._reports.get(node), (generation, report)
        self._ended.discard(node)
        return before != (generation, report)

    def note_ended(self, nodes: Mapping[str, NodeView]) -> None:
        """Must be called for every view. A report can overtake the news that the next hactld runs, so only the end of
        one counts."""
        running = frozenset(name for name, node in nodes.items() if node.daemon in ("ok", "hung"))
        self._ended |= {name for name in self._running - running if name in nodes and nodes[name].state == "alive"}
        self._running = running

    def of_working_nodes(self, nodes: Mapping[str, NodeView]) -> Iterator[tuple[str, Report]]:
        """Yields the reports of the other nodes, as far as a newer one would have arrived by now."""
        for name, node in nodes.items():
            works = (node.state, node.daemon) == ("alive", "ok") and not (node.messages_delayed or hears_nothing(node))
            if works and name != self.me and name in self._reports and self._of_this_life(name, node):
                yield name, self._reports[name][1]

    def facts(
        self, nodes: Mapping[str, NodeView], *, term: int, seen_ms: int, now_ms: int, now_unix_ms: int, base: int = 0
    ) -> ClusterFacts:
        """`seen_ms`: when (monotonic) the view of node watch came: its waits count from then."""
        if term != self._term:
            self._term = term
            # Of an earlier silence: a node that does not lead does not look, and missed that the other came back.
            self._overdue_ms.clear()
        rivals = contested({name: self._counted(name, nodes[name]) for name in self._reports if name in nodes})
        renamed = present_names([report for name, (_, report) in self._reports.items() if name in nodes])
        members = {}

        def unix_ms(at_ms: int | None) -> int:
            return 0 if at_ms is None else now_unix_ms - (now_ms - at_ms)

        for name, node in nodes.items():
            self._note_silence(name, node, seen_ms)
            confirmed = node.confirmed and node.safe_in_ms is not None
            members[name] = MemberFacts(
                alive=node.state == "alive",
                revoked=node.revoked,
                confirmed=confirmed,
                safe_in_ms=max(0, (node.safe_in_ms or 0) - (now_ms - seen_ms)) if confirmed else 0,
                daemon=node.daemon,
                serves_unattended=serves_unattended(node),
                deaf=self._deaf(name, node, now_ms),
                report=self._current(name, node, (term, base), rivals, renamed),
                last_report=self._last(name, node),
                has_restarted=name in self._ended and node.daemon == "ok",
                generation=node.generation,
                last_life=node.last_life,
                heard_unix_ms=unix_ms(self._heard_ms.get(name)),
                overdue_unix_ms=unix_ms(self._overdue_ms.get(name)),
            )
        return ClusterFacts(
            me=self.me,
            term=term,
            base=base,
            now_ms=now_ms,
            now_unix_ms=now_unix_ms,
            nodes=members,
            contested=rivals,
            overdue_ms=self.overdue_ms,
        )

    def _of_this_life(self, name: str, node: NodeView) -> bool:
        return name == self.me or self._reports[name][0] == node.generation

    def _last(self, name: str, node: NodeView) -> Report | None:
        return self._reports[name][1] if name in self._reports and self._of_this_life(name, node) else None

    def _current(
        self,
        name: str,
        node: NodeView,
        follows: tuple[int, int],
        rivals: Mapping[str, str],
        renamed: Mapping[str, str],
    ) -> Report | None:
        """The node's report if it still counts. Nobody is ready for a name that two volumes claim; a node that holds
        one of them keeps it. What a node reports of a renamed volume is listed under its present name."""
        report = self._last(name, node)
        if report is None or (report.term, report.base) < follows:
            return None
        if renamed:
            report = replace(report, volumes=_by_present_name(report.volumes, renamed))
        refused = {
            name: replace(each, ready=False, why=SAME_NAME)
            for name, each in report.volumes.items()
            if name in rivals and not each.holding
        }
        return replace(report, volumes={**report.volumes, **refused}) if refused else report

    def _counted(self, name: str, node: NodeView) -> Report:
        """What the node's report says of names that are claimed twice. If the node or its storage is silent, only the
        volumes that it took count, because clients knew those. Other disks that it saw may be gone."""
        report = self._reports[name][1]
        works = name == self.me or (node.state == "alive" and node.daemon == "ok" and self._of_this_life(name, node))
        silent = [volume for volume, each in report.volumes.items() if not works or _disk_is_silent(each)]
        if not silent:
            return report
        counted = dict(report.volumes)
        for volume in silent:
            each = counted.pop(volume)
            if each.holding or each.epoch_meant:
                counted[volume] = replace(each, claims={each.uuid: each.claims.get(each.uuid, "")})
        return replace(report, volumes=counted)

    def _deaf(self, name: str, node: NodeView, now_ms: int) -> bool:
        """Has it reported for `overdue_ms` that it hears us on no link? One heartbeat is not enough: just after a cut
        is healed a node still reports it once."""
        if not hears_nothing(node):
            self._deaf_since_ms.pop(name, None)
            return False
        return now_ms - self._deaf_since_ms.setdefault(name, now_ms) >= self.overdue_ms

    def _note_silence(self, name: str, node: NodeView, seen_ms: int) -> None:
        alive = node.state == "alive"
        if alive and node.revoked and name in self._overdue_ms:
            return  # it is back, but the takeover that its silence caused is not over
        if alive:
            self._overdue_ms.pop(name, None)
        if node.heard_ms_ago is None:
            return
        heard_ms = seen_ms - node.heard_ms_ago
        if alive:
            self._heard_ms[name] = heard_ms
        elif name not in self._overdue_ms:
            self._heard_ms[name] = heard_ms
            self._overdue_ms[name] = min(heard_ms + self.overdue_ms, seen_ms)


def serves_unattended(node: NodeView) -> bool:
    return node.daemon in ("hung", "absent") and not node.gave_up


def hears_nothing(node: NodeView) -> bool:
    """Returns whether the node is reachable, but reports that no link brings it this node's heartbeats."""
    return node.state == "alive" and bool(node.links) and all(link.hears_us is False for link in node.links)
