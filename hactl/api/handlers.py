"""What the local API can do: each verb of `hactl` that needs hactld, as one short method."""

from __future__ import annotations

import asyncio
import json
import os
import uuid
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

from fencing.errors import FencingError
from fencing.model import ReservationState
from fencing.port import Lun
from hactl import __version__
from hactl.api import aliases
from hactl.api.node_status import node_status, refusal_to_start_without, without_state
from hactl.api.recent_log import RecentLog
from hactl.api.server import Api, Args, Verb
from hactl.api.status import cluster_status
from hactl.api.stopping import stop_state
from hactl.cluster import placement
from hactl.cluster.history.events import subscribe
from hactl.cluster.history.store import COMMAND, TAKEOVER
from hactl.cluster.messages import (
    AddressProbe,
    ClientsRequest,
    PreflightRequest,
    RecordStop,
    SnapshotRequest,
    VolumeChange,
)
from hactl.config import changes
from hactl.errors import HaError, NoAnswer, RequestRefused
from hactl.node import Node
from hactl.protocol.codec import encode
from hactl.protocol.nodes import NodeDetail
from hactl.protocol.status import (
    ClusterStatus,
)
from hactl.protocol.volumes import RECORD_STOP_S, KeyRow
from hactl.storage_checks.keys import key_rows
from hactl.storage_checks.relay import FACTS_S, HOST_FACTS
from hactl.volume.health.expected import unreported
from hactl.volume.local import LocalVolume
from nodewatch.decode import structure

FOR_LEADER = ("move", "start", "stop", "fence", "unfence", *changes.VERBS)
"""Verbs that the leader carries out, whichever node is asked."""
CHANGING = frozenset(
    {
        *FOR_LEADER,
        "rescan",
        "drain",
        "resume",
        "force-witness",
        "start-without",
        "trial",
        "set-volume",
        "record-stop",
        "evict",
        "snapshot",
    }
)
"""Verbs for root only."""
CHANGE_S = 15.0
GROW_S = 600.0
SNAPSHOT_S = 600.0
"""Most of it for what clients wrote and is not on the disks yet."""
KEYS_S = 5.0
"""How long the disks of one volume may take to show their keys."""
WATCH_S = 1.0
PROBE_S = 5.0
"""A node that has not answered an address probe after this time is taken for one of an older release."""


def command_text(verb: str, args: Args) -> str:
    """As the history shows it: "move v1 n2". "" = not worth an entry. `after`: what the administrator gave, when it was
    `hactl` itself that did it."""
    if verb == "rescan" and "after" not in args:
        return ""
    shown = {name: value for name, value in args.items() if name not in ("by", "after", "removed", "cause")}
    if "change" in shown:
        shown |= {name: str(value) for name, value in json.loads(shown.pop("change")).items() if value}
    words = (
        value if name in ("volume", "node", "nodes") else f"{name}={value}" for name, value in shown.items() if value
    )
    return " ".join([args.get("after", verb), *words])


class Handlers:
    """The node as the API and the metrics show it."""

    def __init__(self, node: Node, recent_log: RecentLog | None = None) -> None:
        self._node = node
        self._recent_log = recent_log or RecentLog()

    async def listen(self, path: Path) -> asyncio.AbstractServer:
        """At `path`."""
        verbs: dict[str, Verb] = {
            "status": self.status,
            "nodes": self.nodes,
            "metrics": self.metrics,
            "history": self.history,
            "explain": self.explain,
            "keys": self.keys,
            "rescan": self.rescan,
            "drain": partial(self.stand_by, True),
            "resume": partial(self.stand_by, False),
            "force-witness": self.force_witness,
            "start-without": self.start_without,
            "trial": self.trial,
            "set-volume": self.set_volume,
            "stop-state": self.stop_state,
            "record-stop": self.record_stop,
            "probe-address": self.probe_address,
            "snapshot": self.snapshot,
            "clients": self.clients,
            "evict": self.evict,
            **{verb: partial(self._node.command, verb) for verb in FOR_LEADER},
        }
        verbs |= {verb: self._recorded(verb, verbs[verb]) for verb in CHANGING - {"trial", "snapshot", "record-stop"}}
        return await Api(verbs, {"watch": self.watch, "events": self.events}, CHANGING).listen(path)

    async def metrics(self, args: Args) -> dict[str, Any]:
        """What `exporter.py` shows to scrapers, and where."""
        node = self._node
        return {
            "listen": node.config.metrics_address,
            "version": __version__,
            "pids": {"hactld": os.getpid(), "hactl-nodewatch": node.nodewatch.pid()},
            "status": self.state(),
            "disks": {name: volume.condition() for name, volume in sorted(node.volumes.seen.items())},
            "takeovers": node.takeovers.families(),
        }

    def state(self) -> ClusterStatus:
        node = self._node
        view, facts = node.view, node.facts()
        state = cluster_status(
            node.config,
            view,
            facts,
            plan=node.leader.plan,
            fenced=node.fenced,
            progress=changes.progress(view, node.config.cluster),
            problems=self._problems(),
            view_is_current=node.freshness.view_is_current(facts.now_ms),
            catching_up=node.freshness.catching_up(facts.now_ms) | node.updates.behind,
            missing=unreported(node.expected.uuids, facts),
        )
        exercise = node.exerciser.show() if node.exerciser is not None else None
        witness = node.witness.show(view.witness) if view.witness else None
        return aliases.of_status(replace(state, exercise=exercise, witness=witness))

    def _problems(self) -> list[str]:
        """Those of this node and of the whole cluster; volumes and nodes have their own."""
        node = self._node
        view = node.view
        unusable = sorted(node.volumes.unusable.items())
        return [
            *[why if why.startswith(f"{device}:") else f"{device}: {why}" for device, why in unusable],
            *[text for text in (node.changes.removed, node.changes.trouble, node.state_check.low) if text],
            *changes.problems(view, node.config.cluster),
            *view.conflict,
            *node.background.problems(),
            *(node.exerciser.problems() if node.exerciser is not None else []),
            *without_state(view),
            *([f"watchdog of {view.me}: {view.watchdog}"] if view.watchdog else []),
            *node.witness.problems(view.witness),
        ]

    async def status(self, args: Args) -> ClusterStatus:
        return self.state()

    async def nodes(self, args: Args) -> list[NodeDetail]:
        """Each node, and what its state is based on."""
        view, state = self._node.view, self.state()
        age_ms = self._node.view_age_ms()
        nodes = [node_status(view, row, state.volumes, seen_ms_ago=age_ms) for row in state.nodes]
        return [aliases.of_node(node) for node in nodes]

    async def history(self, args: Args) -> list[dict[str, Any]]:
        """Takeovers, or entries of all kinds."""
        kept = await self._node.history.read(kind="" if args.get("kind") == "all" else TAKEOVER)
        return [each for each in kept if args.get("volume", "") in ("", each.get("volume"))]

    def _recorded(self, verb: str, carry_out: Verb) -> Verb:
        """It is in the history, unless it was refused: nothing changed then."""

        async def recorded(args: Args) -> Any:
            try:
                result = await carry_out(args)
            except HaError as failed:
                if not isinstance(failed, RequestRefused):
                    self._record(verb, args, str(failed))
                raise
            self._record(verb, args, "")
            return result

        return recorded

    def _record(self, verb: str, args: Args, outcome: str) -> None:
        if command := command_text(verb, args):
            by = f"{args['by']} on {self._node.config.me}"
            entry = {"command": command, "volume": args.get("volume", ""), "by": by, "cause": outcome}
            self._node.replica.record(COMMAND, entry)

    async def explain(self, args: Args) -> dict[str, Any]:
        """By the leader, which alone knows what was tried; without one, as far as this node knows."""
        node = self._node
        return await node.command("explain", args) if node.view.leader else node.explain(args)

    async def keys(self, args: Args) -> list[KeyRow]:
        """Every key registered on every volume's disks, each explained; those of the witness as last read."""
        node, wanted = self._node, args.get("volume", "")
        rows: list[KeyRow] = []
        for name, each in sorted(node.volumes.seen.items()):
            if wanted in ("", name):
                for lun, state in await self._registrations(name, each):
                    rows += key_rows(name, lun.port.device, lun.wwid, state, node.config, each.label.epoch)
        for used in node.witness.luns if not wanted else ():
            if used.state is not None:
                epoch = used.standing.epoch if used.standing is not None else 0
                rows += key_rows("(witness)", used.device, used.wwid, used.state, node.config, epoch)
        return rows

    async def _registrations(self, volume: str, each: LocalVolume) -> list[tuple[Lun, ReservationState]]:
        on_disk = each.runtime.executor.on_disk
        try:
            async with asyncio.timeout(KEYS_S):
                return [(lun, await on_disk(lun.port.read)) for lun in await on_disk(each.storage.disk.luns)]
        except TimeoutError:
            what = f"{each.storage.luns.describe()} did not answer within {KEYS_S:g} s; check its paths and its target"
            raise HaError(f"volume {volume}: {what}") from None
        except (FencingError, OSError) as wrong:
            raise HaError(f"volume {volume}: {wrong}") from wrong

    async def stand_by(self, wanted: bool, args: Args) -> dict[str, str]:
        self._node.stand_by(wanted)
        return {}

    async def force_witness(self, args: Args) -> dict[str, str]:
        """Take the witness over, whichever node used it."""
        view = self._node.view
        if not view.witness:
            raise RequestRefused("no witness is configured")
        if view.quorum:
            raise RequestRefused("this node has quorum already: there is nothing to force")
        self._node.nodewatch.witness({"t": "force-witness"})
        return {}

    async def start_without(self, args: Args) -> dict[str, str]:
        """The administrator says that the nodes for which this one waits without state are off."""
        named = sorted(set(args.get("nodes", "").split(",")))
        if refusal := refusal_to_start_without(self._node.view, named):
            raise RequestRefused(refusal)
        self._node.nodewatch.nodes_off(named)
        return {}

    async def trial(self, args: Args) -> dict[str, Any]:
        """One action of a preflight on one node (`storage_checks/relay.py`); the action's own `args` are JSON."""
        try:
            request = PreflightRequest(
                ident=uuid.uuid4().hex,
                session=args["session"],
                act=args["act"],
                wwid=args["wwid"],
                args=dict(json.loads(args["args"])),
            )
            node, timeout_s = args["node"], float(args["timeout_s"])
        except (KeyError, ValueError, TypeError) as wrong:
            raise HaError(f"trial: {wrong!r}: are hactl and hactld of the same version?") from wrong
        if node not in self._node.config.numbers:
            raise HaError(f"there is no node {node!r}")
        return await self._node.messenger.request(node, request, timeout_s)

    async def set_volume(self, args: Args) -> dict[str, Any]:
        """Have the node that serves a volume change its label; the change itself is JSON."""
        try:
            change = structure(VolumeChange, {"ident": uuid.uuid4().hex, **json.loads(args["change"])})
        except (KeyError, ValueError) as wrong:
            raise HaError(f"set-volume: {wrong}: are hactl and hactld of the same version?") from wrong
        within_s = GROW_S if change.grow or change.joins or change.cancel else CHANGE_S
        return await self._node.messenger.request(args["node"], change, within_s)

    async def stop_state(self, args: Args) -> dict[str, Any]:
        """A `stopping.StopState`. Any node can answer, because all of them receive the leader's orders."""
        node, volume = self._node, args.get("volume", "")
        facts, plan = node.facts(), node.leader.plan
        state = stop_state(
            volume,
            facts,
            has_leader=bool(node.view.leader),
            order=node.assignments.get(volume),
            wanted=placement.wanted(plan, volume, facts) if plan is not None and facts.reports_of(volume) else None,
            fenced=node.fenced,
        )
        return asdict(state)

    async def record_stop(self, args: Args) -> dict[str, Any]:
        """Have a node write the stop of a volume that no node holds to its label."""
        if args.get("node") not in self._node.config.numbers:
            raise HaError(f"there is no node {args.get('node')!r}")
        request = RecordStop(ident=uuid.uuid4().hex, volume=args.get("volume", ""), force=bool(args.get("force")))
        return await self._node.messenger.request(args["node"], request, RECORD_STOP_S + PROBE_S)

    async def probe_address(self, args: Args) -> dict[str, dict[str, Any]]:
        """The `settings.NodeNetworks` of every node for a floating IP."""
        nodes = self._node.config.cluster.nodes
        found = await asyncio.gather(*(self._networks(each.name, args.get("address", "")) for each in nodes))
        return {
            each.name: {**networks, "heartbeat_addresses": each.addresses}
            for each, networks in zip(nodes, found, strict=True)
        }

    async def _networks(self, name: str, address: str) -> dict[str, Any]:
        node, seen = self._node, self._node.view.nodes.get(name)
        if seen is not None and seen.state == "alive" and name not in node.config.votes_only:
            with suppress(HaError):
                try:
                    probe = AddressProbe(ident=uuid.uuid4().hex, address=address)
                    return await node.messenger.request(name, probe, PROBE_S)
                except NoAnswer:  # An older release cannot probe, but it lists its addresses for `hactl doctor`.
                    request = PreflightRequest(ident=uuid.uuid4().hex, session="", act=HOST_FACTS, wwid="", args={})
                    return {"addresses": (await node.messenger.request(name, request, FACTS_S))["networks"]}
        return {"answered": False}

    async def snapshot(self, args: Args) -> dict[str, Any]:
        """Have the node that serves a volume do something with its snapshots."""
        try:
            words = {key: args[key] for key in ("volume", "verb", "name")}
            wanted = SnapshotRequest(ident=uuid.uuid4().hex, keep=int(args["keep"]), **words)
        except (KeyError, ValueError) as wrong:
            raise HaError(f"snapshot: {wrong!r}: are hactl and hactld of the same version?") from wrong
        return await self._node.messenger.request(args["node"], wanted, SNAPSHOT_S)

    async def clients(self, args: Args) -> list[dict[str, Any]]:
        """The NFS clients of a volume, by the node that serves it."""
        return await self._clients(args["volume"])

    async def evict(self, args: Args) -> list[dict[str, Any]]:
        """One of them is dead, says an administrator. Returns the others."""
        return await self._clients(args["volume"], evict=args["client"], silent_s=float(args["silent_s"]))

    async def _clients(self, volume: str, **what: Any) -> list[dict[str, Any]]:
        found = [each for each in self.state().volumes if each.name == volume]
        if not found or found[0].nfs is None:
            server = found[0].server if found else None
            why = f"{server} is about to serve it, or has an older release" if server else "no node serves it now"
            raise RequestRefused(f"volume {volume}: its clients are not known: {why}")
        request = ClientsRequest(ident=uuid.uuid4().hex, volume=volume, **what)
        answer = await self._node.messenger.request(found[0].server or "", request, CHANGE_S)
        return [{"volume": volume, **row} for row in answer["clients"]]

    async def rescan(self, args: Args) -> dict[str, str]:
        self._node.rescan(args.get("removed", ""))
        return {}

    async def watch(self, args: Args) -> AsyncIterator[dict[str, Any]]:
        """The status, again with every new line of the journal and at least once a second."""
        while True:
            state = encode(self.state())
            state["events"] = [asdict(line) for line in self._recent_log.last()]
            yield state
            await self._recent_log.changed(WATCH_S)

    async def events(self, args: Args) -> AsyncIterator[dict[str, Any] | None]:
        async for event in subscribe(self._node.history, args.get("after", ""), args.get("follow") == "yes"):
            yield None if event is None else asdict(event)
