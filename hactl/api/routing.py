"""Which node answers a request, and what this node does with the requests of the others.

A command may run on any node. Its hactld passes placement and configuration to the leader, work on a served volume to
the primary, and probes to the nodes that they concern. Results travel between nodes as JSON.
"""

from __future__ import annotations

import asyncio
import json
import shlex
import uuid
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TypeVar, get_args

from hactl.api import directives
from hactl.api.drivers.commands import RelayedCommands
from hactl.api.errands import Errands
from hactl.backup.driver import BackupDriver
from hactl.backup.requests import BackupRun, ManageBackup
from hactl.cluster import placement
from hactl.cluster.explain import explain
from hactl.cluster.messages import (
    AddressProbe,
    BackupRequest,
    ClientsRequest,
    ClosedSessionsQuery,
    CommandQuery,
    DeliveryRequest,
    DiskClaim,
    LeaderRequest,
    LunsQuery,
    NodeRequest,
    PreflightRequest,
    RecordStop,
    Rescan,
    SnapshotRequest,
)
from hactl.cluster.placement.disk_orders import require_storage_orders
from hactl.cluster.requests import Messenger
from hactl.errors import HaError, NoAnswer, RequestRefused
from hactl.local_disks.requests import ClaimDisk, ClaimedDisk
from hactl.local_disks.watch import PATH_ACTIONS
from hactl.node import Node
from hactl.notify.driver import Notifier
from hactl.protocol.changes import LunEdit, VolumeChange
from hactl.protocol.codec import SAME_VERSION, DaemonRequest, convert, decode
from hactl.protocol.luns import ChangeStorage, CheckedLuns, CheckLuns
from hactl.protocol.nodes import ConfigRequest, DirectiveIssued, DirectiveRequest, RunTrial
from hactl.protocol.placement import ConfirmOff, Explain, Explanation, PlacementReply, PlacementRequest
from hactl.protocol.rolling import RebootHosts
from hactl.protocol.status import VolumeStatus
from hactl.protocol.volumes import (
    RECORD_STOP_S,
    CommandOutput,
    EvictClient,
    GetClients,
    ManageSnapshots,
    NodeNetworks,
    ProbeAddress,
    RelayCommand,
    SetVolume,
    SnapshotReply,
    VolumeClient,
    WriteStop,
)
from hactl.storage_checks.relay import FACTS_S, HOST_FACTS, PreflightRelay
from hactl.volume import admin
from hactl.volume.changes.check import check_luns
from hactl.volume.health.expected import unreported
from hactl.volume.storage.erasure.rules import NeededDisks, needed_by_labels, with_local_disks
from hactl.volume.storage.sets import LunSet
from hactl.volume.upkeep.clients import Clients
from nodewatch.decode import structure

R = TypeVar("R")
FOR_LEADER = {
    kind.VERB: kind
    for kind in get_args(PlacementRequest | ConfigRequest | DirectiveRequest | ChangeStorage | RebootHosts | Explain)
}
"""The requests that the leader carries out, by their verbs."""
COMMAND_S = 10.0
"""How long the leader may take to answer."""
CHANGE_S = 15.0
CLAIM_S = 60.0
GROW_S = 600.0
SNAPSHOT_S = 600.0
"""Most of it for what clients wrote and is not on the disks yet."""
SESSIONS_S = 3.0
PROBE_S = 5.0
"""A node that has not answered an address probe after this time is taken for one of an older release."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Router:
    """All methods run on the event loop. They raise RequestRefused if nothing was changed, or another HaError."""

    node: Node
    messenger: Messenger
    clients: Clients
    errands: Errands
    commands: RelayedCommands
    preflights: PreflightRelay
    backups: BackupDriver
    notifier: Notifier

    # -- requests of commands on this node ---------------------------------------------------------------------------

    async def ask_leader(self, request: DaemonRequest[R]) -> R:
        leader = self.node.view.leader
        if not leader:
            raise HaError("there is no leader now, so nothing can be changed; see `hactl status`")
        message = LeaderRequest(ident=_new_ident(), verb=request.VERB, args=request.to_args())
        return request.parse_reply(await self.messenger.request(leader, message, COMMAND_S))

    async def direct(self, request: DirectiveRequest) -> DirectiveIssued:
        """A leader of a release without directives cannot withdraw one, so this node does that itself."""
        too_old = directives.leader_is_too_old(self.node)
        issued = directives.issue(self.node, request) if too_old else await self.ask_leader(request)
        await directives.await_stored(self.node, issued)
        return issued

    async def order(self, request: PlacementRequest) -> PlacementReply:
        reply = await self.ask_leader(request)
        if reply.subject:
            await directives.await_stored(self.node, reply)
        return reply

    async def store_order(self, request: ChangeStorage | RebootHosts) -> DirectiveIssued:
        require_storage_orders(self.node.facts())
        issued = await self.ask_leader(request)
        await directives.await_stored(self.node, issued)
        return issued

    async def check_luns(self, request: CheckLuns) -> CheckedLuns:
        require_storage_orders(facts := self.node.facts())
        if not (primary := facts.holder(request.volume)):
            raise RequestRefused(f"volume {request.volume} is not served now; nothing was changed")
        query = LunsQuery(ident=_new_ident(), volume=request.volume, edit=convert(LunEdit, request))
        return request.parse_reply(await self.messenger.request(primary, query, CHANGE_S))

    def rescan(self, removed: str = "", name: str = "") -> None:
        self.node.rescan(removed, name)
        self.messenger.send("*", Rescan(removed=removed))

    async def explain(self, request: Explain) -> Explanation:
        """Only the leader knows what was tried. Without a leader, this node answers from what it knows."""
        return await self.ask_leader(request) if self.node.view.leader else self._explain_here(request)

    async def run_trial(self, request: RunTrial) -> Mapping[str, object]:
        message = convert(PreflightRequest, request, ident=_new_ident())
        return await self.messenger.request(self._configured(request.node), message, request.timeout_s)

    async def set_volume(self, request: SetVolume) -> Mapping[str, object]:
        try:
            change = structure(VolumeChange, {"ident": _new_ident(), **json.loads(request.change)})
        except ValueError as error:
            raise HaError(f"set-volume: {error}: {SAME_VERSION}") from error
        within_s = GROW_S if change.grow or change.joins or change.cancel else CHANGE_S
        return await self.messenger.request(request.node, replace(change, then_move=request.then_move), within_s)

    async def write_stop(self, request: WriteStop) -> None:
        message = convert(RecordStop, request, ident=_new_ident())
        await self.messenger.request(self._configured(request.node), message, RECORD_STOP_S + PROBE_S)

    async def relay_command(self, request: RelayCommand) -> CommandOutput:
        if not request.job:
            require_storage_orders(self.node.facts())
        try:
            query = convert(CommandQuery, request, ident=_new_ident(), words=tuple(shlex.split(request.words)))
        except ValueError as error:
            raise RequestRefused(str(error)) from error
        return request.parse_reply(await self.messenger.request(self._configured(request.node), query, CHANGE_S))

    async def claim_disk(self, request: ClaimDisk) -> ClaimedDisk:
        facts = self.node.facts()
        for name, report in facts.working():
            if report is None or report.disk_troubles is None:
                raise RequestRefused(f"{name} has not reported yet, or runs a release without local disks")
        message = convert(DiskClaim, request, ident=_new_ident())
        return request.parse_reply(await self.messenger.request(self._configured(request.node), message, CLAIM_S))

    async def writes_ended(self, wwid: str) -> bool:
        """Q8 of `fencing/mirror/quorum.py`. A host with an older release cannot tell, and is treated as an array."""
        disk = self.node.local_disks.known().get(wwid)
        report = dict(self.node.facts().working()).get(disk.node) if disk else None
        if disk is None or report is None or report.disk_devices is None:
            return report is not None
        with suppress(HaError):
            await self.messenger.request(disk.node, ClosedSessionsQuery(ident=_new_ident(), wwid=wwid), SESSIONS_S)
            return True
        return False

    async def manage_snapshots(self, request: ManageSnapshots) -> SnapshotReply:
        message = convert(SnapshotRequest, request, ident=_new_ident())
        return request.parse_reply(await self.messenger.request(request.node, message, SNAPSHOT_S))

    async def manage_backup(self, request: ManageBackup) -> BackupRun:
        message = convert(BackupRequest, request, ident=_new_ident(), of=request.kind)
        return request.parse_reply(await self.messenger.request(self._configured(request.node), message, CHANGE_S))

    async def ask_for_clients(
        self, request: GetClients | EvictClient, volume: VolumeStatus | None
    ) -> tuple[VolumeClient, ...]:
        """`volume` is the status of the requested volume, or None if no node reports it."""
        server = volume.server if volume else None
        if volume is None or server is None or volume.nfs is None:
            why = f"{server} is about to serve it, or runs an older release" if server else "no node serves it now"
            raise RequestRefused(f"volume {request.volume}: cannot list its clients: {why}")
        message = ClientsRequest(ident=_new_ident(), volume=request.volume)
        if isinstance(request, EvictClient):
            message = replace(message, evict=request.client, silent_s=request.silent_s)
        result = await self.messenger.request(server, message, CHANGE_S)
        return request.parse_reply([{"volume": request.volume, **row} for row in result["clients"]])

    async def probe_address(self, request: ProbeAddress) -> Mapping[str, NodeNetworks]:
        nodes = self.node.config.cluster.nodes
        found = await asyncio.gather(*(self._networks(node.name, request.address) for node in nodes))
        return {
            node.name: replace(networks, heartbeat_addresses=node.addresses)
            for node, networks in zip(nodes, found, strict=True)
        }

    async def _networks(self, name: str, address: str) -> NodeNetworks:
        seen = self.node.view.nodes.get(name)
        if seen is not None and seen.state == "alive" and name not in self.node.config.votes_only:
            with suppress(HaError):
                try:
                    probe = AddressProbe(ident=_new_ident(), address=address)
                    return decode(NodeNetworks, await self.messenger.request(name, probe, PROBE_S))
                except NoAnswer:  # An older release cannot probe, but it lists its addresses for `hactl doctor`.
                    request = PreflightRequest(ident=_new_ident(), session="", act=HOST_FACTS, wwid="", args={})
                    facts = await self.messenger.request(name, request, FACTS_S)
                    return NodeNetworks(addresses=tuple(facts["networks"]))
        return NodeNetworks(answered=False)

    def _configured(self, name: str) -> str:
        if name not in self.node.config.numbers:
            raise HaError(f"there is no node {name!r}")
        return name

    # -- requests that this node carries out -------------------------------------------------------------------------

    async def carry_out(self, message: NodeRequest) -> object:
        """Returns the result for the node that sent the request, which may be this one."""
        match message:
            case LeaderRequest():
                return self._lead(message)
            case VolumeChange():
                return await self._change_volume(message)
            case CommandQuery():
                return await self.commands.carry_out(message)
            case LunsQuery():
                return await check_luns(self.node.volumes.served(message.volume).changes, message.edit)
            case SnapshotRequest():
                return await admin.snapshot(self.node.volumes.served(message.volume), message)
            case BackupRequest():
                return await self.backups.carry_out(message)
            case DeliveryRequest():
                return await self.notifier.carry_out(message)
            case ClientsRequest():
                return await self.clients.carry_out(self.node.volumes.served(message.volume), message)
            case AddressProbe():
                return await self.errands.probe_address(message.address)
            case DiskClaim():
                return await self.node.local_disks.claim(message, self._needed_disks(message))
            case ClosedSessionsQuery():
                await self.node.local_disks.require_writes_ended(message.wwid)
                return None
            case RecordStop():
                await self.errands.record_stop(message.volume, message.force)
                return None
            case PreflightRequest() if message.act in PATH_ACTIONS:
                return await self.node.disk_watch.carry_out(message.act, message.args)
            case PreflightRequest():
                return await self.preflights.carry_out(message)

    async def _change_volume(self, message: VolumeChange) -> object:
        node, volume = self.node, self.node.volumes.served(message.volume)
        order = partial(directives.order_settings, node, volume.label.volume_uuid, volume.epoch)
        result: object = await admin.change(volume, message.request(), partial(order, moves=False))
        if message.name:
            self.rescan()
        if message.then_move:
            with suppress(RequestRefused):  # The command moves the volume itself.
                require_storage_orders(node.facts())
                order(moves=True)
                result = {"move_ordered": True}
        node.report_now()  # The command follows the change in the status of its own node.
        return result

    def _needed_disks(self, claim: DiskClaim) -> NeededDisks:
        node, facts = self.node, self.node.facts()
        current = node.view.quorum and node.freshness.view_is_current(facts.now_ms)
        if claim.overwrite and not (current and all(report is not None for _, report in facts.working())):
            raise RequestRefused("it has no current view of the cluster, so it cannot tell which disks are needed")
        seen, cluster = node.volumes.seen, node.config.cluster
        volumes = [
            LunSet(label=volume.label, devices={} if volume.gone else volume.storage.luns.devices)
            for volume in seen.values()
        ]
        unseen = unreported(node.expected.uuids, facts)
        needed = needed_by_labels(cluster.uuid, volumes, witness=cluster.witness, unseen=unseen)
        return with_local_disks(needed, facts, exported=set(filter(node.local_disks.is_own, node.local_disks.known())))

    def place(self, request: PlacementRequest) -> PlacementReply:
        """Carries out a request of the leader's own hactld."""
        self._require_leadership()
        seen = self.node.view.nodes.get(request.node) if isinstance(request, ConfirmOff) else None
        if seen is not None and seen.state != "alive" and seen.reachable_from:
            raise RequestRefused(f"it is not off: {', '.join(seen.reachable_from)} can reach it. Nothing was changed")
        return self.node.leader.request(request, self.node.facts)

    def _lead(self, message: LeaderRequest) -> object:
        self._require_leadership()
        if message.verb not in FOR_LEADER:
            raise RequestRefused(f"the leader has no command {message.verb!r}; the versions may differ")
        request = FOR_LEADER[message.verb].from_args(message.args)
        if isinstance(request, Explain):
            return self._explain_here(request)
        if isinstance(request, ConfigRequest):
            return self.node.changes.request(request, self.node.view, self.node.facts())
        if isinstance(request, DirectiveRequest):
            return directives.issue(self.node, request)
        if isinstance(request, ChangeStorage | RebootHosts):
            return directives.issue_order(self.node, request)
        return self.place(request)

    def _require_leadership(self) -> None:
        if not self.node.leads:
            raise RequestRefused(f"{self.node.config.me} is no longer the leader; try again")

    def _explain_here(self, request: Explain) -> Explanation:
        node, facts = self.node, self.node.facts()
        plan = node.leader.plan or placement.begin(facts.term, facts)
        return explain(request, plan, facts, node.view, node.config.cluster)


def _new_ident() -> str:
    return uuid.uuid4().hex
