"""The handler of each request on the local socket. `routing.py` has those that another node may have to answer."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import get_args

from fencing.errors import FencingError
from fencing.model import ReservationState
from fencing.port import Lun
from hactl import __version__
from hactl.api.directives import end_orders, maintenance_status
from hactl.api.drivers.reboots import reboot_progress
from hactl.api.node_status import node_status, refusal_to_start_without, without_state
from hactl.api.recent_log import RecentLog
from hactl.api.routing import FOR_LEADER, Router
from hactl.api.server import Streams, Verb, Verbs
from hactl.api.status import cluster_status
from hactl.api.status.disks import change_progress, disk_rows
from hactl.api.status.problems.cluster import unusable_devices
from hactl.api.status.problems.summary import Onsets
from hactl.api.stopping import stop_state
from hactl.backup.driver import backup_of
from hactl.backup.requests import KINDS, GetBackupSettings, ManageBackup, SetBackup
from hactl.cluster.config_changes import progress
from hactl.cluster.history.counts import TakeoverCounts
from hactl.cluster.history.events import subscribe
from hactl.cluster.history.store import COMMAND, TAKEOVER
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.disk_orders import released_disks
from hactl.cluster.witness import Witness
from hactl.config.directives import placement_of
from hactl.config.review import misspelled_volumes
from hactl.config.storage_orders import settings_of, storage_of
from hactl.errors import HaError, RequestRefused
from hactl.local_disks.requests import ClaimDisk, DiskRow, GetDisks
from hactl.node import Node
from hactl.notify.requests import GetNotifications, SendTestMessages, SetNotifications
from hactl.protocol.codec import RootRequest, convert
from hactl.protocol.history import ClusterEvent, GetEvents, GetHistory, HistoryEntry
from hactl.protocol.luns import ChangeProgress, ChangeStorage, CheckLuns, EndOrders, GetChange
from hactl.protocol.metrics import GetMetrics, NodeMetrics
from hactl.protocol.nodes import (
    AddNode,
    DrainNode,
    ForceWitness,
    GetNodes,
    GetOtherReleases,
    NodeDetail,
    ResumeNode,
    RunTrial,
    SetDrained,
    SetMaintenance,
    SetSettings,
    ShareDisk,
    StartWithout,
    StopNode,
)
from hactl.protocol.placement import Explain, PlacementRequest
from hactl.protocol.problems import catalogue as kinds
from hactl.protocol.problems.catalogue import ProblemKind, Symptom
from hactl.protocol.rolling import GetReboot, RebootHosts, RebootProgress
from hactl.protocol.status import ClusterStatus, GetStatus, WatchedStatus, WatchStatus
from hactl.protocol.volumes import (
    EvictClient,
    GetClients,
    GetKeys,
    GetStopState,
    KeyRow,
    ManageSnapshots,
    ProbeAddress,
    RelayCommand,
    RescanDisks,
    SetVolume,
    StopState,
    VolumeClient,
    WriteStop,
)
from hactl.storage_checks.exerciser import Exerciser
from hactl.storage_checks.keys import key_rows
from hactl.volume.health.expected import unreported
from hactl.volume.local import LocalVolume

KEYS_S = 5.0
"""How long the disks of one volume may take to show their keys."""
WATCH_S = 1.0
_NOT_IN_HISTORY = (
    *(RunTrial, ManageSnapshots, WriteStop, ClaimDisk, CheckLuns, EndOrders, RelayCommand),
    *(GetBackupSettings, ManageBackup, SendTestMessages),
)
_NOT_SHOWN = ("released", "by", "after", "removed", "cause", "before", "hosts", "then_move", "private")


def command_text(request: RootRequest[object]) -> str:
    """Returns the request as the history shows it, such as "move v1 n2", or "" if it is not worth an entry."""
    args = request.to_args()
    if isinstance(request, RescanDisks) and not request.after:
        return ""
    shown = {name: value for name, value in args.items() if name not in _NOT_SHOWN and value != "{}"}
    if isinstance(request, SetSettings | AddNode) and request.settings:  # An agent's options are not for every reader.
        shown["settings"] = ",".join(request.settings)
    if isinstance(request, SetBackup) and not request.private:
        args["after"] = "remove-backup"
    if isinstance(request, SetNotifications) and not request.private:
        args["after"] = "remove-notifications"
    if "change" in shown:
        for name, value in json.loads(shown.pop("change")).items():
            shown[name] = ",".join(map(str, value)) if isinstance(value, list) else str(value or "")
    if shown.get("compare") == "show":  # `volume compare` asks for its progress every second.
        return ""
    words = (
        value if name in ("volume", "node", "nodes") else f"{name}={value}" for name, value in shown.items() if value
    )
    return " ".join([args.get("after", request.VERB), *words])


@dataclass(slots=True, kw_only=True)
class Handlers:
    node: Node
    router: Router
    witness: Witness
    exerciser: Exerciser | None
    takeovers: TakeoverCounts
    recent_log: RecentLog
    onsets: Onsets = field(default_factory=Onsets)

    def verbs(self) -> Verbs:
        verbs: Verbs = {
            GetStatus: self.status,
            GetNodes: self.nodes,
            GetOtherReleases: self.other_releases,
            GetMetrics: self.metrics,
            GetHistory: self.history,
            GetKeys: self.keys,
            GetStopState: self.stop_state,
            RescanDisks: self.rescan,
            DrainNode: self.stand_by,
            StopNode: self.stand_by,
            ResumeNode: self.stand_by,
            ForceWitness: self.force_witness,
            StartWithout: self.start_without,
            GetClients: self.clients,
            EvictClient: self.clients,
            **dict.fromkeys(FOR_LEADER.values(), self.router.ask_leader),
            **dict.fromkeys(get_args(PlacementRequest), self.router.order),
            SetDrained: self.router.direct,
            SetMaintenance: self.router.direct,
            ShareDisk: self.router.direct,
            ClaimDisk: self.router.claim_disk,
            GetDisks: self.disks,
            CheckLuns: self.router.check_luns,
            ChangeStorage: self.router.store_order,
            RebootHosts: self.router.store_order,
            GetReboot: self.reboot,
            GetChange: self.change,
            EndOrders: self.end_orders,
            Explain: self.router.explain,
            RunTrial: self.router.run_trial,
            SetVolume: self.router.set_volume,
            RelayCommand: self.router.relay_command,
            WriteStop: self.router.write_stop,
            ProbeAddress: self.router.probe_address,
            ManageSnapshots: self.router.manage_snapshots,
            SetBackup: self.router.backups.store,
            GetBackupSettings: self.router.backups.settings,
            ManageBackup: self.router.manage_backup,
            SetNotifications: self.router.notifier.store,
            GetNotifications: self.router.notifier.show,
            SendTestMessages: self.router.notifier.test,
        }
        recorded = [kind for kind in verbs if issubclass(kind, RootRequest) and kind not in _NOT_IN_HISTORY]
        return {**verbs, **{kind: partial(self._recorded, verbs[kind]) for kind in recorded}}

    def streams(self) -> Streams:
        return {WatchStatus: self.watch, GetEvents: self.events}

    async def _recorded(self, handler: Verb, request: RootRequest[object]) -> object:
        """Adds the command to the history, unless it was refused and so changed nothing."""
        try:
            reply = await handler(request)
        except HaError as error:
            if not isinstance(error, RequestRefused):
                self._record(request, str(error))
            raise
        if getattr(reply, "changed", True):
            self._record(request, "")
        return reply

    def _record(self, request: RootRequest[object], outcome: str) -> None:
        if command := command_text(request):
            volume, by = request.to_args().get("volume", ""), f"{request.by} on {self.node.config.me}"
            self.node.replica.record(COMMAND, {"command": command, "volume": volume, "by": by, "cause": outcome})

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
            problems=self._problems(facts),
            view_is_current=node.freshness.view_is_current(facts.now_ms),
            catching_up=node.freshness.catching_up(facts.now_ms) | node.updates.behind,
            missing=unreported(node.expected.starting | node.expected.uuids, facts),
            maintenance=maintenance_status(node, facts),
            witness=self.witness.show(view.witness) if view.witness else None,
            devices=node.volumes.node.devices,
        )
        exercise = self.exerciser.show() if self.exerciser is not None else None
        details = self.onsets.dated(state.problem_details or (), facts.now_unix_ms // 1000)
        return replace(state, exercise=exercise, problem_details=details)

    async def note_problems(self) -> None:
        """Dates new problems while no command asks for the status. Starting volumes need the CPU more."""
        if not self.node.volumes.node.turns.busy:
            state = self.state()
            is_informed = state.leader and all(node.ready for node in state.nodes if node.reachable)
            if is_informed and not any(problem.planned for problem in state.problem_details or ()):
                self.node.end_shutdown()

    def _problems(self, facts: ClusterFacts) -> list[Symptom]:
        """Returns what only this node knows."""
        node, view = self.node, self.node.view
        sources: list[tuple[ProblemKind, Iterable[str]]] = [
            (kinds.CONFIG_WRONG, [node.changes.removed, node.changes.trouble]),
            (kinds.CONFIG_WRONG, misspelled_volumes(node.config.cluster)),
            (kinds.STATE_DIRECTORY_FULL, [node.state_check.low]),
            (kinds.NODE_CONFLICT, view.conflict),
            (kinds.TASK_FAILING, node.background.problems()),
            (kinds.EXERCISE_FAILED, self.exerciser.problems() if self.exerciser is not None else ()),
            (kinds.NODE_WITHOUT_STATE, without_state(view)),
            (kinds.WATCHDOG_FAILING, [f"watchdog of {view.me}: {view.watchdog}"] if view.watchdog else ()),
            (kinds.QUORUM_WITNESS_LOST, self.witness.problems(view.witness)),
            (kinds.NOTIFICATION_FAILED, self.router.notifier.failures()),
        ]
        return [
            *unusable_devices(node.volumes.unusable, node.volumes.node.devices, facts),
            *progress.problems(view, node.config.cluster, facts),
            *(Symptom(kind, text) for kind, texts in sources for text in texts if text),
        ]

    async def status(self, request: GetStatus) -> ClusterStatus:
        return self.state()

    async def watch(self, request: WatchStatus) -> AsyncIterator[WatchedStatus]:
        while True:
            digest = self.node.history.state().digest
            yield convert(WatchedStatus, self.state(), events=self.recent_log.last(), history_digest=digest)
            await self.recent_log.changed(WATCH_S)

    async def nodes(self, request: GetNodes) -> list[NodeDetail]:
        view, state, age_ms = self.node.view, self.state(), self.node.view_age_ms()
        return [node_status(view, row, state.volumes, seen_ms_ago=age_ms) for row in state.nodes]

    async def other_releases(self, request: GetOtherReleases) -> dict[str, str]:
        return self.node.other_releases()

    async def disks(self, request: GetDisks) -> list[DiskRow]:
        return disk_rows(self.node.facts())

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

    async def history(self, request: GetHistory) -> list[HistoryEntry]:
        entries = await self.node.history.read(kind="" if request.kind == "all" else TAKEOVER)
        return [entry for entry in entries if request.volume in ("", entry.volume)]

    def events(self, request: GetEvents) -> AsyncIterator[ClusterEvent | None]:
        return subscribe(self.node.history, request.after, request.follow)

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
        on_disk = volume.runtime.executor.on_disk
        try:
            async with asyncio.timeout(KEYS_S):
                return [(lun, await on_disk(lun.port.read)) for lun in await on_disk(volume.storage.disk.luns)]
        except TimeoutError:
            what = f"{volume.storage.luns.describe()} did not answer within {KEYS_S:g} s"
            raise HaError(f"volume {name}: {what}; check its paths and its target") from None
        except (FencingError, OSError) as error:
            raise HaError(f"volume {name}: {error}") from error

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

    async def clients(self, request: GetClients | EvictClient) -> tuple[VolumeClient, ...]:
        volume = next((volume for volume in self.state().volumes if volume.name == request.volume), None)
        return await self.router.ask_for_clients(request, volume)

    async def rescan(self, request: RescanDisks) -> None:
        disks = released_disks(request, self.node.facts()) if request.released else []
        self.router.rescan(request.removed, request.volume)
        backups = [backup_of(request.removed, kind) for kind in KINDS]
        await end_orders(self.node, *disks, *backups, storage_of(request.removed), settings_of(request.removed))

    async def end_orders(self, request: EndOrders) -> None:
        """A removal keeps the stop, so that a disk which returns with its label is not served unasked."""
        await end_orders(self.node, placement_of(request.uuid), storage_of(request.uuid), settings_of(request.uuid))

    async def change(self, request: GetChange) -> ChangeProgress:
        return change_progress(request.uuid, self.node.facts())

    async def reboot(self, request: GetReboot) -> RebootProgress:
        return reboot_progress(self.state(), self.node.facts())

    async def stand_by(self, request: DrainNode | StopNode | ResumeNode) -> None:
        self.node.stand_by(not isinstance(request, ResumeNode))
        if isinstance(request, StopNode):
            self.node.announce_shutdown()
        if not isinstance(request, DrainNode):
            self.node.note_stopping(self.node.config.me, isinstance(request, StopNode))

    async def force_witness(self, request: ForceWitness) -> None:
        if not self.node.view.witness:
            raise RequestRefused("no quorum witness is configured")
        if self.node.view.quorum:
            raise RequestRefused("this node already has quorum: there is nothing to force")
        self.node.nodewatch.witness({"t": "force-witness"})

    async def start_without(self, request: StartWithout) -> None:
        named = sorted(set(request.nodes))
        if refusal := refusal_to_start_without(self.node.view, named):
            raise RequestRefused(refusal)
        self.node.nodewatch.nodes_off(named)
