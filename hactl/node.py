"""How this node reacts to views and assignments. `daemon/parts.py` builds its parts, and the API reads them.

    node watch's view, messages --> MemberReports --> Leader (if this node leads) --Assign--> every hactld
    Assign ----------------------> VolumeRuntime (one per volume) --> Executor --> disk, export, gate

All of it runs on the event loop and never blocks: what may block has threads of its own.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from hactl.background import Background, JobOwner
from hactl.cluster import levels, messages
from hactl.cluster.config_changes.agreement import Changes
from hactl.cluster.freshness import STALE_VIEW_MS, Freshness
from hactl.cluster.history.replica import HistoryReplica
from hactl.cluster.history.store import History
from hactl.cluster.leader import Leader
from hactl.cluster.members import ClusterFacts, MemberReports
from hactl.cluster.messages import Assign, HistoryQuery, Message, Report, Rescan, TakeoverFinished
from hactl.cluster.node_fencing import Fencer
from hactl.cluster.placement.copies import copies_of
from hactl.cluster.placement.succession import Responsiveness
from hactl.cluster.releases import Releases
from hactl.cluster.updates import Updates
from hactl.config.directive_store import Directives
from hactl.config.directives import Directive, placement_of, shutdown_of, standby_of
from hactl.config.orders import Orders, StandbyOrder, orders_in_force, removal, removed_volumes
from hactl.config.settings import Config
from hactl.errors import HaError, RequestRefused
from hactl.feature import Feature
from hactl.volume.health.expected import ExpectedVolumes, outdated
from hactl.volume.health.helper_check import HelperCheck
from hactl.volume.health.state_check import StateCheck
from hactl.volume.inventory import Inventory
from hactl.volume.record import Records
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.events import LeaseChanged, VolumeStep
from hactl.volume.steps.gate import GateKeeper
from hactl.volume.timeline import HostClock
from nodewatch._host import clock_ms
from nodewatch.ipc._client import NodeWatchClient
from nodewatch.ipc.view import View

_log = logging.getLogger(__name__)

SHUTDOWN_MS = 1200_000
"""For how long an orderly shutdown explains that a host is away or is catching up."""


@dataclass(kw_only=True, eq=False)
class Node:
    config: Config
    clock: HostClock
    boot: str
    """Identifies this run of hactld."""
    host_boot: str
    nodewatch: NodeWatchClient
    background: Background
    records: Records
    state_check: StateCheck
    helper_check: HelperCheck
    expected: ExpectedVolumes
    gate: GateKeeper
    volumes: Inventory
    history: History
    replica: HistoryReplica
    members: MemberReports
    releases: Releases
    updates: Updates
    freshness: Freshness
    fencer: Fencer
    leader: Leader
    changes: Changes
    directives: Directives
    jobs: JobOwner
    """They begin when the volumes are adopted."""
    changed: Callable[[], None]
    renew_report: Callable[[bool], None]
    report_now: Callable[[], None]
    """`reporter.py` explains these three."""
    features: list[Feature] = field(default_factory=list)
    dirty: asyncio.Event = field(default_factory=asyncio.Event)
    """Something changed, here or on another node: `react` is due."""
    responsiveness: Responsiveness = field(default_factory=Responsiveness)
    has_own_problems: bool = False
    assign: Assign | None = None
    _restoring: frozenset[str] = frozenset()
    _restores: int = 0
    _resumed: tuple[int, int] = (0, 0)
    """A term that an earlier hactld of this node led, and where the numbers of assignments begin for this one."""
    _lease: bool = False
    stopping: frozenset[str] = frozenset()
    """The nodes whose last report announced a shutdown. Their disks outlast their hactld by a moment."""
    _withheld: frozenset[str] = frozenset()
    """The volumes that this node does not hold because of a shutdown, even if they are assigned to it."""

    @property
    def view(self) -> View:
        """Node watch's last one. It sends one when hactld connects."""
        if self.nodewatch.view is None:
            raise HaError("hactl-nodewatch has not reported yet; see `systemctl status hactl-nodewatch`")
        return self.nodewatch.view

    def view_age_ms(self) -> int:
        return self.clock.now_ms() - self.freshness.view_ms

    @property
    def leads(self) -> bool:
        return self.view.leader == self.config.me

    def require_leadership(self) -> None:
        if not self.leads:
            raise RequestRefused(f"{self.config.me} is no longer the leader; try again")

    async def connect(self, socket: Path) -> None:
        """Raises NodeWatchUnreachable, or HaError if node watch took this host for another node when it started."""
        await self.nodewatch.connect(str(socket))
        if self.view.me != self.config.me:
            raise HaError(f"this host is {self.config.me}, but hactl-nodewatch runs as {self.view.me}; restart that")
        if self.leads:
            # An earlier hactld of this host led the term. The clock is above all numbers that it used.
            self._resumed = (self.view.term, self.clock.now_ms() * 1000)

    # -- what comes in ------------------------------------------------------------------------------------------

    def on_view(self, view: View) -> None:
        self.freshness.note(view, self.clock.now_ms())
        self.members.note_ended(view.nodes)
        for feature in self.features:
            feature.on_view(view)
        self.volumes.follow_gates(view)
        if view.restore_token == f"{self.boot}.{self._restores}":
            self._restoring = frozenset()
        # The lease decides, not how many nodes are reachable: with the witness's vote that need not be a majority.
        lease = view.lease_left_ms > 0 and not view.revoked
        if lease != self._lease:
            self._lease = lease
            level, state = (logging.INFO, "held") if lease else (logging.WARNING, "lost")
            _log.log(level, "lease %s: quorum=%s revoked=%s", state, view.quorum, view.revoked)
            for runtime in self.volumes.running():
                runtime.feed(LeaseChanged(held=lease))
        if self.leads:
            self.fencer.observe(view.nodes, self.freshness.view_ms)
        else:
            self.leader.step_down()
            self.updates.step_down()
        self.changes.seen(view)
        self.dirty.set()

    def on_message(self, sender: str, received: Message) -> None:
        match message := self.updates.take(sender, received):
            case Report():
                node = self.view.nodes.get(sender)
                self.replica.heard(sender, message.history)
                self.directives.learn(message.directives)
                if node is not None and self.members.add(sender, node.generation, message):
                    self.releases.note(sender, message.version)
                    for feature in self.features:
                        feature.on_report(sender, message)
                    self.note_stopping(sender, message.stopping)
            case Assign():
                self._take_assign(sender, message)
            case Rescan():
                self.rescan(message.removed)
            case messages.ChangeProposal() | messages.ChangeDetails() | messages.ChangeQuery():
                self.changes.take(sender, message, self.view)
            case TakeoverFinished() | HistoryQuery():
                self.replica.take(sender, message)

    def on_directives(self) -> None:
        self.changed()
        for feature in self.features:
            feature.on_directives()

    def _take_assign(self, sender: str, assign: Assign) -> None:
        """An assignment of an older term is ignored: the new leader relies on that."""
        known = self.assign
        if assign.term < self.view.term or (known and (assign.term, assign.base) < (known.term, known.base)):
            return
        self.assign = assign
        self.expected.follow(assign.volumes)
        if assign != known:
            self.dirty.set()  # a leader that was restarted waits for a report with its `base`
        for name, each in list(self.volumes.seen.items()):
            self._follow(assign, name, each.runtime)

    def _follow(self, assign: Assign, name: str, runtime: VolumeRuntime) -> None:
        assigned = assign.volumes.get(name)
        if assigned is None:
            return
        # A volume that had this name before was stopped and removed: this one need not be left for that.
        other = assigned.uuid not in ("", self.volumes.seen[name].label.volume_uuid)
        if assigned.node or not other:
            source = self.view.nodes.get(assigned.source)
            mine = assigned.node == self.config.me and name not in self._withheld
            runtime.assigned(assigned, mine, quick_source=bool(source and source.quick))

    def note_stopping(self, name: str, stopping: bool) -> None:
        self.stopping = self.stopping | {name} if stopping else self.stopping - {name}
        self.dirty.set()

    def _follow_shutdowns(self) -> None:
        """Releases a volume while the host that it cannot do without still runs. A node may always stop serving, so
        this needs neither the leader nor a quorum. The assignment stays, and so the volume returns without an order."""
        before, names = self._withheld, frozenset(self.volumes.seen)
        if self.config.me in self.stopping:
            self._withheld = names
        elif any(name in self.stopping and node.state == "alive" for name, node in self.view.nodes.items()):
            facts = self.facts()
            self._withheld = frozenset(name for name in names if self.stopping & set(copies_of(name, facts).needed))
        else:
            self._withheld = frozenset()
        for name in sorted(names & (before | self._withheld)):
            runtime = self.volumes.seen[name].runtime
            if name in self._withheld:
                runtime.release()
            elif self.assign is not None and self.assign.term >= self.view.term:
                self._follow(self.assign, name, runtime)

    def on_volume_found(self, name: str, runtime: VolumeRuntime) -> None:
        """A volume is new on this node, or has a new name."""
        runtime.feed(LeaseChanged(held=self._lease))
        if self.assign is not None and self.assign.term >= self.view.term:
            self._follow(self.assign, name, runtime)
        self.changed()

    # -- what goes out ------------------------------------------------------------------------------------------

    @property
    def hang_ms(self) -> int:
        return self.config.cluster.timing.daemon_hang_ms

    def reserves(self, volume: str) -> bool:
        distrusted = volume in self.config.cluster.fencing.distrust
        return levels.reservations_hold(self.volumes.seen[volume].label.risk) and not distrusted

    def react(self, repeat: bool = False) -> None:
        """Report what changed here; if this node leads, also decide."""
        for feature in self.features:
            feature.before_report()
        self._follow_shutdowns()
        self.renew_report(repeat)
        if self.leads:
            self._lead(repeat)

    def _lead(self, repeat: bool) -> None:
        """After a delay, hactld reads the views that have waited. Acting on those could revoke a healthy primary."""
        if self.view.made_ms and clock_ms() - self.view.made_ms >= STALE_VIEW_MS:
            return
        facts = self.facts()
        self.leader.decide(facts, repeat=repeat)
        with self.background.attempt("recording node changes in the history"):
            for kind, change in list(self.history.changes(self.view, facts)):
                self.replica.record(kind, change)

    def repeat(self) -> None:
        """Once a second: for what only time changes, and for messages that were lost."""
        self.directives.count_time(self.clock.now_ms())
        self.updates.repeat()
        self.react(repeat=True)
        if self.leads:
            for name in self.config.votes_only:
                # A node that only votes reports nothing, and has nothing to release.
                node = self.view.nodes.get(name)
                if node is not None and node.revoked and node.state == "alive":
                    self.restore(name)
        self.changes.tend(self.view)
        self.expected.follow_starts(self.orders(), self.facts)
        if self.expected.unseen(self.volumes.seen):
            for gone in outdated(self.expected.uuids, self.facts()):
                self.expected.forget(gone)

    def restore(self, name: str) -> None:
        self._restoring |= {name}
        self._restores += 1
        self.nodewatch.restore(name, f"{self.boot}.{self._restores}")

    def send_assign(self, assign: Assign) -> None:
        self.updates.publish(assign)
        self.on_message(self.config.me, assign)

    # -- what is known ------------------------------------------------------------------------------------------

    def facts(self) -> ClusterFacts:
        view = self.view
        term, base = self._resumed
        seen = self.members.facts(
            {name: node for name, node in view.nodes.items() if name not in self.config.votes_only},
            term=view.term,
            base=base if view.term == term else 0,
            seen_ms=self.freshness.view_ms,
            now_ms=self.clock.now_ms(),
            now_unix_ms=int(self.clock.unix_ms()),
        )
        delayed_ms = self.responsiveness.delayed_ms(seen.now_ms)
        seen = replace(seen, orders=self.orders(), daemon_hang_ms=self.hang_ms, delayed_ms=delayed_ms)
        facts = self.fencer.add_proofs(seen)
        drained = {  # A node that was away reports before it has learned that.
            name: replace(node, report=replace(node.report, standby=True))
            for name in facts.orders.drained
            if (node := facts.nodes.get(name)) is not None and node.report is not None
        }
        return replace(facts, nodes={**facts.nodes, **drained}, domains=self.config.domains, restoring=self._restoring)

    def orders(self) -> Orders:
        return orders_in_force(self.directives.known, self.config.numbers, int(self.clock.unix_ms()))

    @property
    def standby(self) -> bool:
        """This node was drained until hactld restarts."""
        order = self.directives[standby_of(self.config.number)]
        return order.on and StandbyOrder.of(order).boot == self.boot

    @property
    def fenced(self) -> dict[str, dict[str, str]]:
        """Of each revoked node, the state of each level of fencing, by the leader."""
        return dict(self.assign.fenced) if self.assign is not None and self.view.leader else {}

    @property
    def assignments(self) -> Mapping[str, messages.Assignment]:
        """The table of the present leader; empty without one."""
        assign = self.assign
        return assign.volumes if assign is not None and self.view.leader and assign.term == self.view.term else {}

    def other_releases(self) -> dict[str, str]:
        return self.releases.differing(self.view.nodes.keys() - self.config.votes_only)

    def other_links(self, volume: str) -> dict[str, messages.ClientLinkReport]:
        """Returns what the other nodes report of their links for this volume, without any that may be outdated."""
        now_ms = self.clock.now_ms()
        if not self.freshness.view_is_current(now_ms):
            return {}
        outdated = self.freshness.catching_up(now_ms) | self.updates.behind
        reports = ((name, each.volumes.get(volume)) for name, each in self.members.of_working_nodes(self.view.nodes))
        return {name: each.link for name, each in reports if each and each.link and name not in outdated}

    async def veto_reason(self, volume: str, step: VolumeStep) -> str:
        """Why this node must not begin to write the volume now; "" = it may.

        Without a lease no disk is taken: the order may have waited while this node was frozen, and the volume may have
        a new server. L6 of levels.py: if the storage cannot stop other nodes from writing, nothing is mounted either.
        This node's own reading of the label decides, because a new leader has no reports yet."""
        local = self.volumes.seen[volume]
        if step is not VolumeStep.ACQUIRE and (step is not VolumeStep.MOUNT or self.reserves(volume)):
            return ""
        if not await self.gate.leased(clock_ms):  # first: all else may change while it waits
            why = "it was revoked" if self.view.revoked else "no majority renews it"
            return f"this node has no lease ({why}), so another node may be serving the volume; see `hactl node list`"
        if not local.runtime.machine.mine:
            return "the volume has been assigned to another node"
        return self.facts().contested.get(volume, "") if step is VolumeStep.ACQUIRE else ""

    # -- commands -----------------------------------------------------------------------------------------------

    def stand_by(self, wanted: bool) -> None:
        """The leader moves the volumes of a node on standby away, and assigns none to it."""
        order = StandbyOrder(boot=self.boot).stored(on=wanted)
        self.directives.issue(standby_of(self.config.number), order, self.view.term)
        _log.info("standby %s", "requested: volumes will be moved away" if wanted else "ended")

    def announce_shutdown(self) -> None:
        """Unlike the report, the directive outlasts the reboot, so every node knows why this one lags afterwards."""
        order = Directive(on=True).lasting(SHUTDOWN_MS, int(self.clock.unix_ms()))
        self.directives.issue(shutdown_of(self.config.number), order, self.view.term)

    def end_shutdown(self) -> None:
        """This host has recovered, so an earlier shutdown explains no further problem."""
        order = self.directives[subject := shutdown_of(self.config.number)]
        if order.in_force(self.clock.unix_ms()) and self.config.me not in self.stopping:
            self.directives.issue(subject, Directive(), self.view.term)

    def rescan(self, removed: str, name: str = "") -> None:
        """Reads the labels again. `removed` is the UUID of a volume that no longer exists, or ""."""
        self.expected.forget(removed)
        self.volumes.rescan()
        if removed and (name or removed not in removed_volumes(self.directives.known)):
            subject = placement_of(removed)
            self.directives.issue(subject, removal(self.directives[subject], name), self.view.term)
