"""The state of hactld: what it knows of the cluster, and what this node does. The API's handlers read it.

    node watch's view, messages --> MemberReports --> Leader (if this node leads) --Assign--> every hactld
    Assign ----------------------> VolumeRuntime (one per volume) --> Executor --> disk, export, gate

All of it runs on the event loop and never blocks: what may block has threads of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import uuid
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from fencing import label
from hactl import __version__
from hactl.api.errands import Errands
from hactl.api.metrics import TakeoverCounts
from hactl.background import Background
from hactl.cluster import levels, messages, placement
from hactl.cluster.explain import explain
from hactl.cluster.freshness import Freshness
from hactl.cluster.history.replica import HistoryReplica
from hactl.cluster.history.store import TAKEOVER, History
from hactl.cluster.leader import Leader
from hactl.cluster.members import ClusterFacts, MemberReports
from hactl.cluster.messages import (
    Assign,
    ClientsRequest,
    HistoryQuery,
    HistoryState,
    LeaderRequest,
    Message,
    NodeRequest,
    Report,
    Rescan,
    SnapshotRequest,
    TakeoverFinished,
    VolumeChange,
)
from hactl.cluster.node_fencing import Fencer
from hactl.cluster.requests import Messenger
from hactl.cluster.updates import Updates, can_wait
from hactl.cluster.witness import Witness
from hactl.config.changes import VERBS, Changes
from hactl.config.files import ConfigFile
from hactl.config.settings import Config, Paths
from hactl.errors import HaError, RequestRefused
from hactl.file_thread import FileThread
from hactl.protocol.codec import encode
from hactl.protocol.placement import Explain
from hactl.storage_checks.exerciser import Exerciser
from hactl.storage_checks.relay import COMMAND as PREFLIGHT
from hactl.storage_checks.relay import PreflightRelay
from hactl.storage_checks.results import PreflightResults
from hactl.volume import admin
from hactl.volume.clients import Clients
from hactl.volume.gate import GateKeeper
from hactl.volume.health.expected import ExpectedVolumes, outdated
from hactl.volume.health.state_check import StateCheck
from hactl.volume.inventory import Inventory
from hactl.volume.local import NodeContext
from hactl.volume.record import Records
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine import SERVED, LeaseChanged, VolumeStep
from hactl.volume.timeline import HostClock
from nodewatch._host import clock_ms
from nodewatch.ipc._client import NodeWatchClient, NodeWatchUnreachable
from nodewatch.ipc.view import View

_log = logging.getLogger(__name__)

COMMAND_S = 10.0
"""How long the leader may take to answer a command."""
HOLD_S = 0.3
"""How long a report waits that only shows the next step of a volume: clients wait for the processor that it takes."""


class Node:
    def __init__(self, config: Config, paths: Paths, clock: HostClock) -> None:
        """Raises HaError for a configuration that cannot be used on this host."""
        self.config = config
        self.clock = clock
        self.background = Background()
        self.records = Records(paths.stable, paths.boot)
        self.files = FileThread()
        self.history = History(paths.stable / "cluster-history.jsonl", self.files, paths.stable / "history.jsonl")
        self.takeovers = TakeoverCounts()
        self.state_check = StateCheck(self.records, self.changed)
        self.expected = ExpectedVolumes(self.records, self.files)
        self.nodewatch = NodeWatchClient()
        self.messenger = Messenger(
            me=config.me,
            nodewatch=self.nodewatch,
            receive=self._handle,
            carry_out=self._serve,
            background=self.background,
        )
        self.replica = HistoryReplica(
            history=self.history, send=self.messenger.send, unix_ms=clock.unix_ms, count=self.takeovers.add
        )
        self.members = MemberReports(me=config.me, overdue_ms=config.cluster.silence_ms)
        self.fencer = Fencer(
            config=config.cluster.fencing,
            reset_after_ms=config.cluster.timing.reset_after_ms if config.cluster.watchdog_fences else None,
            now_ms=clock.now_ms,
            background=self.background,
            changed=self.changed,
        )
        self.leader = Leader(
            revoke=self.nodewatch.revoke,
            restore=self._restore,
            send=self._send_assign,
            fencer=self.fencer,
        )
        self.gate = GateKeeper(self.nodewatch, wait_s=config.cluster.timing.lease_ms / 1000 * 2)
        context = NodeContext(
            config=config,
            records=self.records,
            gate=self.gate,
            clock=clock,
            changed=self.changed,
            finished=lambda takeover: self.replica.record(TAKEOVER, takeover.as_json()),
            forbid=self.veto_reason,
            all_read_labels=self._all_read_labels,
            background=self.background,
        )
        self.volumes = Inventory(context, found=self._found)
        self.changes = Changes(
            files=ConfigFile(config, paths.config, paths.stable),
            watch=self.nodewatch,
            send=self.messenger.send,
            taken=self._configured,
        )
        self.witness = Witness(
            config=config,
            records=self.records,
            tell=self.nodewatch.witness,
            devices=lambda: context.devices,
            background=self.background,
            changed=self.changed,
        )
        self.clients = Clients(volumes=self.volumes.seen)
        self.errands = Errands(config=paths.config)
        self.preflights = PreflightRelay(
            me=config.me,
            argv=(*PREFLIGHT, "--tag", str(config.identity.tag), "--node", str(config.number)),
            results=PreflightResults(paths.stable),
            now_s=clock.monotonic_s,
        )
        self.exerciser: Exerciser | None = None
        if config.cluster.exercise is not None:
            self.exerciser = Exerciser(
                config=config.cluster.exercise,
                path=paths.stable / "exercise.json",
                clock=clock,
                files=self.files,
                history=self.history,
                background=self.background,
                move=lambda volume, cause: self._carry_out("move", {"volume": volume, "cause": cause})["target"],
                leading=lambda: (self.facts(), self.leader.plan) if self.leads else None,
                standing_by=self.volumes.standing_by,
            )
        self.boot = uuid.uuid4().hex[:12]
        self.updates = Updates(me=config.me, boot=self.boot, send=self.messenger.send, nodes=lambda: self.view.nodes)
        self.standby = False
        self.dirty = asyncio.Event()
        """Something changed, here or on another node: `react` is due."""
        self._assign: Assign | None = None
        self._reported: Report | None = None
        self._held: asyncio.TimerHandle | None = None
        self._history = HistoryState()
        """As it was reported a second ago: an entry more must not cause a report."""
        self._restoring: frozenset[str] = frozenset()
        self._restores = 0
        self._resumed = (0, 0)
        """A term that an earlier hactld of this node led, and where the numbers of assignments begin for this one."""
        self.freshness = Freshness(config.cluster.silence_ms)
        self._lease = False
        self._gates: dict[str, str] = {}

    @property
    def view(self) -> View:
        """Node watch's last one. It sends one when hactld connects."""
        if self.nodewatch.view is None:
            raise HaError("node watch has sent no view yet; see `systemctl status hactl-nodewatch`")
        return self.nodewatch.view

    def view_age_ms(self) -> int:
        return self.clock.now_ms() - self.freshness.view_ms

    @property
    def leads(self) -> bool:
        return self.view.leader == self.config.me

    async def connect(self, socket: Path) -> None:
        """Raises NodeWatchUnreachable."""
        self.nodewatch.on_view = self._on_view
        self.nodewatch.on_message = self.messenger.take
        self.nodewatch.on_witness = self.witness.on_order
        await self.nodewatch.connect(str(socket))
        if self.leads:
            # An earlier hactld of this host led the term. The clock is above all numbers that it used.
            self._resumed = (self.view.term, self.clock.now_ms() * 1000)

    # -- what comes in ------------------------------------------------------------------------------------------

    def _on_view(self, view: View) -> None:
        self.freshness.note(view, self.clock.now_ms())
        self.gate.note()
        if view.restore_token in (None, f"{self.boot}.{self._restores}"):
            self._restoring = frozenset()
        # Node watch opened a gate again by itself, after the lease lapsed for a moment: neighbours and clients must be
        # notified.
        opened = [name for name, state in view.gates.items() if state == "open" and self._gates.get(name) == "closed"]
        self._gates = dict(view.gates)
        for runtime in self.volumes.running():
            if runtime.name in opened and runtime.machine.phase in SERVED:
                runtime.wake()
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

    def _handle(self, sender: str, received: Message) -> None:
        match message := self.updates.take(sender, received):
            case Report():
                node = self.view.nodes.get(sender)
                self.replica.heard(sender, message.history)
                if node is not None and self.members.add(sender, node.generation, message):
                    self.dirty.set()
            case Assign():
                self._take_assign(sender, message)
            case Rescan():
                self._rescan_here(message.removed)
            case messages.ChangeProposal() | messages.ChangeDetails() | messages.ChangeQuery():
                self.changes.take(sender, message, self.view)
            case TakeoverFinished() | HistoryQuery():
                self.replica.take(sender, message)

    def _take_assign(self, sender: str, assign: Assign) -> None:
        """An assignment of an older term is ignored: the new leader relies on that."""
        known = self._assign
        if assign.term < self.view.term or (known and (assign.term, assign.base) < (known.term, known.base)):
            return
        if sender != self.config.me:
            self.leader.kept_out = frozenset(assign.kept_out)  # in case this node leads next
        self._assign = assign
        self.expected.follow(assign.volumes)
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
            runtime.assigned(assigned, assigned.node == self.config.me)

    def _configured(self, config: Config) -> None:
        """The configuration changed by a node or a key: no served volume depends on that."""
        self.fencer.config = config.cluster.fencing
        self.config = self.volumes.node.config = self.witness.config = config

    def _found(self, name: str, runtime: VolumeRuntime) -> None:
        """A volume is new on this node, or has a new name."""
        runtime.feed(LeaseChanged(held=self._lease))
        if self._assign is not None and self._assign.term >= self.view.term:
            self._follow(self._assign, name, runtime)
        self.dirty.set()

    # -- what goes out ------------------------------------------------------------------------------------------

    def changed(self) -> None:
        self.dirty.set()
        if self.config.cluster.watchdog_fences:
            self.beat()  # before a step that begins now: D5 of nodewatch/lease/watchdog.py

    def beat(self) -> None:
        held, lost = self.volumes.in_hand()
        if self.config.cluster.watchdog_fences:
            # An earlier hactld took them, and their disks are not seen now: they may be mounted.
            held += len(self.records.held().keys() - {runtime.name for runtime in self.volumes.running()})
        self.nodewatch.beat(held=held, lost=lost)

    def react(self, repeat: bool = False) -> None:
        """Report what changed here; if this node leads, also decide."""
        report = self._report()
        if report != self._reported:
            before, self._reported = self._reported, report
            self.members.add(self.config.me, 0, report)
            if before is None or not can_wait(before, report):
                self._publish()
            elif self._held is None:
                self._held = asyncio.get_running_loop().call_later(HOLD_S, self._publish_held)
        if self.leads:
            self._lead(repeat)

    def _publish(self) -> None:
        if self._held is not None:
            self._held.cancel()
            self._held = None
        if self._reported is not None:
            self.updates.publish(self._reported)

    def _publish_held(self) -> None:
        with contextlib.suppress(NodeWatchUnreachable):  # hactld is about to end
            self._publish()

    def _lead(self, repeat: bool) -> None:
        facts = self.facts()
        self.leader.decide(facts, repeat=repeat)
        with self.background.attempt("noting in the history what happened to the nodes"):
            for kind, change in list(self.history.changes(self.view, facts, self.leader.kept_out)):
                self.replica.record(kind, change)

    def repeat(self) -> None:
        """Once a second: for what only time changes, and for messages that were lost."""
        self._history = self.history.state()
        self.updates.repeat()
        self.react(repeat=True)
        if self.leads:
            for name in self.config.votes_only:
                # A node that only votes reports nothing, and has nothing to release.
                node = self.view.nodes.get(name)
                if node is not None and node.revoked and node.state == "alive":
                    self._restore(name)
        self.changes.tend(self.view)
        if self.expected.unseen(self.volumes.seen):
            for gone in outdated(self.expected.uuids, self.facts()):
                self.expected.forget(gone)

    def _report(self) -> Report:
        term, assign = self.view.term, self._assign
        return Report(
            boot=self.boot,
            term=term,
            base=assign.base if assign is not None and assign.term == term else 0,
            standby=self.standby or self.view.waits_for is not None,  # without state its node watch gives it no lease
            unfit=self.state_check.trouble,
            volumes=self.volumes.reports(self.state_check.trouble),
            version=__version__,
            label_format=label.FORMAT,
            history=self._history,
            deltas=True,
            unseen=self.expected.unseen(self.volumes.seen),
        )

    def _restore(self, name: str) -> None:
        self._restoring |= {name}
        self._restores += 1
        self.nodewatch.restore(name, f"{self.boot}.{self._restores}")

    def _send_assign(self, assign: Assign) -> None:
        self.updates.publish(assign)
        self._handle(self.config.me, assign)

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
        return replace(self.fencer.add_proofs(seen), domains=self.config.domains, restoring=self._restoring)

    @property
    def fenced(self) -> dict[str, dict[str, str]]:
        """Of each revoked node, the state of each level of fencing, by the leader."""
        return dict(self._assign.fenced) if self._assign is not None and self.view.leader else {}

    @property
    def assignments(self) -> Mapping[str, messages.Assignment]:
        """The table of the present leader; empty without one."""
        assign = self._assign
        return assign.volumes if assign is not None and self.view.leader and assign.term == self.view.term else {}

    def _all_read_labels(self, format: int) -> bool | None:
        return self.members.read_labels(self.view.nodes.keys() - self.config.votes_only, format)

    async def veto_reason(self, volume: str, step: VolumeStep) -> str:
        """Why this node must not begin to write the volume now; "" = it may.

        Without a lease no disk is taken: the order may have waited while this node was frozen, and the volume may have
        a new server. L6 of levels.py: if the storage cannot stop other nodes from writing, nothing is mounted either.
        This node's own reading of the label decides, because a new leader has no reports yet."""
        local = self.volumes.seen[volume]
        reserves = levels.reservations_hold(local.label.risk) and volume not in self.config.cluster.fencing.distrust
        if step is not VolumeStep.ACQUIRE and (step is not VolumeStep.MOUNT or reserves):
            return ""
        if not await self.gate.leased(clock_ms):  # first: all else may change while it waits
            why = "it was revoked" if self.view.revoked else "no majority acknowledges it"
            return f"this node has no lease ({why}): another one may serve the volume by now; see `hactl node list`"
        if not local.runtime.machine.mine:
            return "the volume was assigned to another node meanwhile"
        return self.facts().contested.get(volume, "") if step is VolumeStep.ACQUIRE else ""

    # -- commands -----------------------------------------------------------------------------------------------

    async def command(self, verb: str, args: dict[str, str]) -> dict[str, Any]:
        """Have the leader carry out a command, whichever node leads. Raises RequestRefused, or HaError without one."""
        leader = self.view.leader
        if not leader:
            raise HaError("there is no leader now, so nothing can be changed; see `hactl status`")
        request = LeaderRequest(ident=uuid.uuid4().hex, verb=verb, args=args)
        return await self.messenger.request(leader, request, COMMAND_S)

    async def _serve(self, request: NodeRequest) -> dict[str, Any]:
        """What another node wants done here."""
        match request:
            case LeaderRequest():
                return self._carry_out(request.verb, request.args)
            case VolumeChange():
                return dict(encode(await admin.change(self.volumes.served(request.volume), request.request())) or {})
            case SnapshotRequest():
                return dict(encode(await admin.snapshot(self.volumes.served(request.volume), request)) or {})
            case ClientsRequest():
                return dict(encode(await self.clients.carry_out(self.volumes.served(request.volume), request)))
            case messages.AddressProbe():
                return await self.errands.probe_address(request.address)
            case messages.RecordStop():
                return await self.errands.record_stop(request.volume, request.force)
            case _:
                return await self.preflights.carry_out(request)

    def _carry_out(self, verb: str, args: dict[str, str]) -> dict[str, Any]:
        if not self.leads:
            raise RequestRefused(f"{self.config.me} does not lead the cluster any more; try again")
        if verb == "explain":
            return self.explain(args)
        if verb in VERBS:
            return self.changes.request(verb, args, self.view, self.facts())
        return self.leader.request(verb, args, self.facts())

    def explain(self, args: dict[str, str]) -> dict[str, Any]:
        facts = self.facts()
        plan = self.leader.plan or placement.begin(facts.term, facts, self.leader.kept_out)
        return dict(encode(explain(Explain.from_args(args), plan, facts, self.view, self.config.cluster)))

    def stand_by(self, wanted: bool) -> None:
        """Have the leader move this node's volumes away and assign none to it, until `wanted` is false again or hactld
        restarts."""
        self.standby = wanted
        _log.info("standby %s", "wanted: volumes are moved away" if wanted else "ended")
        self.dirty.set()

    def rescan(self, removed: str) -> None:
        """Scan the disks of all nodes."""
        self._rescan_here(removed)
        self.messenger.send("*", Rescan(removed=removed))

    def _rescan_here(self, removed: str) -> None:
        self.expected.forget(removed)
        self.volumes.rescan(removed)

    async def close(self) -> None:
        self.nodewatch.close()  # first: what follows may take time, and node watch waits for the next hactld
        await self.preflights.close()
        self.fencer.close()
        self.volumes.close()
        self.witness.close()
