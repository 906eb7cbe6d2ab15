"""Answers the core's requests that run on the node of the command: its status, its history, and orders for itself."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace

from fencing.errors import FencingError
from fencing.model import ReservationState
from fencing.port import Lun
from hactl import __version__
from hactl.api.directives import end_orders, maintenance_status
from hactl.api.node_status import node_status, refusal_to_start_without
from hactl.api.recent_log import RecentLog
from hactl.api.routing import Router
from hactl.api.server import Streams
from hactl.api.status import cluster_status
from hactl.api.status.this_node import own_problems
from hactl.api.stopping import stop_state
from hactl.cluster.config_changes import progress
from hactl.cluster.history.counts import TakeoverCounts
from hactl.cluster.history.events import subscribe
from hactl.cluster.history.store import TAKEOVER
from hactl.cluster.placement.disk_orders import released_disks
from hactl.cluster.witness import Witness
from hactl.config.directives import placement_of
from hactl.config.storage_orders import settings_of, storage_of
from hactl.errors import HaError, RequestRefused
from hactl.node import Node
from hactl.problems.merging import Onsets
from hactl.protocol.codec import convert
from hactl.protocol.handling import handler
from hactl.protocol.history import ClusterEvent, GetEvents, GetHistory, HistoryEntry
from hactl.protocol.luns import EndOrders
from hactl.protocol.metrics import GetMetrics, NodeMetrics
from hactl.protocol.node_details import GetNodes, NodeDetail
from hactl.protocol.nodes import DrainNode, ForceWitness, GetOtherReleases, ResumeNode, StartWithout, StopNode
from hactl.protocol.status import ClusterStatus, GetStatus, WatchedStatus, WatchStatus
from hactl.protocol.volumes import (
    GetKeys,
    GetStopState,
    KeyRow,
    RescanDisks,
    StopState,
)
from hactl.storage_checks.exerciser import Exerciser
from hactl.storage_checks.keys import key_rows
from hactl.volume.health.expected import unreported
from hactl.volume.local import LocalVolume

KEYS_S = 5.0
"""How long the disks of one volume may take to show their keys."""
WATCH_S = 1.0


@dataclass(slots=True, kw_only=True)
class Handlers:
    node: Node
    router: Router
    witness: Witness
    exerciser: Exerciser | None
    takeovers: TakeoverCounts
    recent_log: RecentLog
    onsets: Onsets = field(default_factory=Onsets)
    _own_keys: frozenset[str] = frozenset()

    def streams(self) -> Streams:
        return {WatchStatus: self.watch, GetEvents: self.events}

    def state(self) -> ClusterStatus:
        node = self.node
        view, facts = node.view, node.facts()
        state = cluster_status(
            node.config,
            view,
            facts,
            plan=node.leader.plan,
            fenced=node.fenced,
            progress=progress.progress(view, node.config.cluster, facts),
            problems=own_problems(node, facts, self.witness, self.exerciser),
            view_is_current=node.freshness.view_is_current(facts.now_ms),
            catching_up=node.freshness.catching_up(facts.now_ms) | node.updates.behind,
            missing=unreported(node.expected.starting | node.expected.uuids, facts),
            maintenance=maintenance_status(node, facts),
            witness=self.witness.show(view.witness) if view.witness else None,
            devices=node.volumes.node.devices,
        )
        exercise = self.exerciser.show() if self.exerciser is not None else None
        details = self.onsets.dated(state.problem_details, facts.now_unix_ms // 1000)
        return replace(state, exercise=exercise, problem_details=details)

    async def note_problems(self) -> None:
        """Dates new problems while no command asks for the status, and tells the others of those that only this node
        can see and that it has seen twice. Starting volumes need the CPU more."""
        if not self.node.volumes.node.turns.busy:
            state = self.state()
            own_keys = frozenset(each.key for each in state.problem_details if each.local and not each.planned)
            self.node.has_own_problems, self._own_keys = bool(own_keys & self._own_keys), own_keys
            is_informed = state.leader and all(node.ready for node in state.nodes if node.reachable)
            if is_informed and not any(problem.planned for problem in state.problem_details):
                self.node.end_shutdown()

    @handler
    async def status(self, request: GetStatus) -> ClusterStatus:
        return self.state()

    async def watch(self, request: WatchStatus) -> AsyncIterator[WatchedStatus]:
        while True:
            digest = self.node.history.state().digest
            yield convert(WatchedStatus, self.state(), events=self.recent_log.last(), history_digest=digest)
            await self.recent_log.changed(WATCH_S)

    @handler
    async def nodes(self, request: GetNodes) -> list[NodeDetail]:
        view, state, age_ms = self.node.view, self.state(), self.node.view_age_ms()
        return [node_status(view, row, state.volumes, seen_ms_ago=age_ms) for row in state.nodes]

    @handler
    async def other_releases(self, request: GetOtherReleases) -> dict[str, str]:
        return self.node.other_releases()

    @handler
    async def metrics(self, request: GetMetrics) -> NodeMetrics:
        return NodeMetrics(
            listen=self.node.config.metrics_address,
            version=__version__,
            pids={"hactld": os.getpid(), "hactl-nodewatch": self.node.nodewatch.pid()},
            status=self.state(),
            disks={name: await volume.condition() for name, volume in sorted(self.node.volumes.seen.items())},
            takeovers=self.takeovers.families(),
            quick={name: node.quick for name, node in self.node.view.nodes.items() if node.state == "alive"},
            fallbacks=self.node.view.fallbacks,
        )

    @handler
    async def history(self, request: GetHistory) -> list[HistoryEntry]:
        entries = await self.node.history.read(kind="" if request.kind == "all" else TAKEOVER)
        return [entry for entry in entries if request.volume in ("", entry.volume)]

    def events(self, request: GetEvents) -> AsyncIterator[ClusterEvent | None]:
        return subscribe(self.node.history, request.after, request.follow)

    @handler
    async def keys(self, request: GetKeys) -> list[KeyRow]:
        """The keys of the quorum witness are shown as they were last read."""
        config = self.node.config
        rows: list[KeyRow] = []
        for name, volume in sorted(self.node.volumes.seen.items()):
            if request.volume in ("", name):
                for lun, state in await self._registrations(name, volume):
                    rows += key_rows(name, lun.port.device, lun.wwid, state, config, volume.epoch)
        for used in self.witness.luns if not request.volume else ():
            if used.state is not None:
                epoch = used.standing.epoch if used.standing is not None else 0
                rows += key_rows("(witness)", used.device, used.wwid, used.state, config, epoch)
        return rows

    async def _registrations(self, name: str, volume: LocalVolume) -> list[tuple[Lun, ReservationState]]:
        try:
            async with asyncio.timeout(KEYS_S):
                return await volume.runtime.executor.on_disk(volume.storage.disk.registrations)
        except TimeoutError:
            what = f"{volume.storage.luns.describe()} did not answer within {KEYS_S:g} s"
            raise HaError(f"volume {name}: {what}; check its paths and its target") from None
        except (FencingError, OSError) as error:
            raise HaError(f"volume {name}: {error}") from error

    @handler
    async def stop_state(self, request: GetStopState) -> StopState:
        """Any node can answer, because all of them receive the leader's orders."""
        node, volume = self.node, request.volume
        facts = node.facts()
        known = facts.reports_of(volume) and (node.leads or facts.pending(volume) is not None)
        return stop_state(
            volume,
            facts,
            has_leader=bool(node.view.leader),
            order=node.assignments.get(volume),
            wanted=facts.wanted(volume) if known else None,
            fenced=node.fenced,
        )

    @handler
    async def rescan(self, request: RescanDisks) -> None:
        disks = released_disks(request, self.node.facts()) if request.released else []
        self.router.rescan(request.removed, request.volume)
        subjects = [subject for feature in self.node.features for subject in feature.subjects_of(request.removed)]
        await end_orders(self.node, *disks, *subjects)

    @handler
    async def end_orders(self, request: EndOrders) -> None:
        """A removal keeps the stop, so that a disk which returns with its label is not served unasked."""
        await end_orders(self.node, placement_of(request.uuid), storage_of(request.uuid), settings_of(request.uuid))

    @handler
    async def stand_by(self, request: DrainNode | StopNode | ResumeNode) -> None:
        self.node.stand_by(not isinstance(request, ResumeNode))
        if isinstance(request, StopNode):
            self.node.announce_shutdown()
        if not isinstance(request, DrainNode):
            self.node.note_stopping(self.node.config.me, isinstance(request, StopNode))

    @handler
    async def force_witness(self, request: ForceWitness) -> None:
        if not self.node.view.witness:
            raise RequestRefused("no quorum witness is configured")
        if self.node.view.quorum:
            raise RequestRefused("this node already has quorum: there is nothing to force")
        self.node.nodewatch.witness({"t": "force-witness"})

    @handler
    async def start_without(self, request: StartWithout) -> None:
        named = sorted(set(request.nodes))
        if refusal := refusal_to_start_without(self.node.view, named):
            raise RequestRefused(refusal)
        self.node.nodewatch.nodes_off(named)
