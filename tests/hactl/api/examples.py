"""A view in which n2 is silent, and the status of a cluster."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from hactl.api.node_status import node_status
from hactl.api.recent_log import RecentLog
from hactl.api.status import cluster_status
from hactl.cluster.history.counts import TakeoverCounts
from hactl.cluster.members import MemberFacts
from hactl.cluster.messages import ProblemReport
from hactl.cluster.placement import PlacementPlan
from hactl.config.orders import Orders
from hactl.config.settings import Config, Paths
from hactl.daemon.parts import DaemonParts
from hactl.problems.kinds import kind_by_code
from hactl.protocol.codec import convert, decode, encode
from hactl.protocol.history import HistoryEntry, TimedStep
from hactl.protocol.metrics import NodeMetrics
from hactl.protocol.status import ClusterStatus, ConfigProgress, MemberStatus
from hactl.volume.timeline import HostClock
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.parser import parse_config
from nodewatch.ipc.details import ProbeView
from nodewatch.ipc.view import LinkView, NodeView, View
from tests.hactl.cluster.examples import SERVED, facts
from tests.hactl.config.examples import TEXT

ME = NodeView(
    state="alive",
    generation=7,
    heard_ms_ago=0,
    daemon="ok",
    revoked=False,
    confirmed=False,
    safe_in_ms=None,
    gave_up=False,
    why="this node",
    rtt_ms=None,
    links=(LinkView(address="192.0.2.11", state="up"), LinkView(address="198.51.100.11", state="down", why="no cable")),
)

SILENT = replace(
    ME,
    state="overdue",
    heard_ms_ago=900,
    revoked=True,
    confirmed=True,
    safe_in_ms=700,
    why="silent for 900 ms, limit 800 ms",
    rtt_ms=1.0,
    links=(
        LinkView(address="192.0.2.12", state="silent", heard_ms_ago=900, rtt_ms=1.0, loss_percent=25, hears_us=False),
        LinkView(address="198.51.100.12", state="down", why="no cable"),
    ),
    probe=ProbeView(asked_ms_ago=150, times=8, through=("n3",), told_by={"n3": 12}, answered=False),
    reachable_from=("n3",),
    promised_by=("n1", "n3"),
)

VIEW = View(
    me="n1",
    generation=7,
    at_ms=0,
    term=3,
    role="leader",
    leader="n1",
    quorum=True,
    lease_left_ms=1000,
    revoked=False,
    yielded=False,
    nodes={"n1": ME, "n2": SILENT},
)
CONFIG = ConfigProgress(
    version=2, digest="00", change=None, accepted_by=(), chosen=False, versions={"n1": 2, "n4": 0}, behind=(), keys=()
)


def status(*args: Any, **more: Any) -> dict[str, Any]:
    """`typed_status` as it is on the socket."""
    return dict(encode(typed_status(*args, **more)))


def typed_status(
    plan: PlacementPlan | None = None,
    contested: Mapping[str, str] | None = None,
    domains: Mapping[str, str] | None = None,
    view_is_current: bool = True,
    leader: str | None = "n2",
    missing: Mapping[str, str] | None = None,
    orders: Orders | None = None,
    **nodes: MemberFacts,
) -> ClusterStatus:
    """Of a cluster of these nodes; n2 leads."""
    seen = {
        name: replace(ME, state="alive" if node.alive else "overdue", revoked=node.revoked, daemon=node.daemon)  # type: ignore[arg-type]
        for name, node in nodes.items()
    }
    config: Any = SimpleNamespace(
        cluster=SimpleNamespace(name="demo", non_voters=(), votes=len(nodes), witness=()),
        numbers={name: int(name[1:]) for name in nodes},
    )
    return cluster_status(
        config,
        replace(VIEW, leader=leader, nodes=seen),
        replace(facts(**nodes), contested=contested or {}, domains=domains or {}, orders=orders or Orders()),
        plan=plan,
        fenced={},
        progress=CONFIG,
        problems=[],
        view_is_current=view_is_current,
        missing=missing,
    )


def wrong(state: ClusterStatus) -> list[str]:
    return [problem.sentence for problem in state.problem_details if problem.fails_check]


def reported(code: str, text: str = "it is so", step: str = "") -> tuple[ProblemReport]:
    """Returns the `problems` of a report."""
    return (replace(convert(ProblemReport, kind_by_code(code)(text, step)), code=code),)


ROW = MemberStatus(
    name="n2", number=2, state="revoked", daemon="ok", ready=False, reasons=("unreachable",), fenced=None
)
NODE = node_status(VIEW, ROW, [replace(typed_status(**SERVED).volumes[0], phases={"n2": "backup"})], seen_ms_ago=40)
"""What `hactl node show n2` gets."""


def node_metrics(state: ClusterStatus, disks: Any = None, counts: TakeoverCounts | None = None) -> NodeMetrics:
    """The reply to `metrics`, after its way through the socket."""
    takeovers = (counts or TakeoverCounts()).families()
    reply = NodeMetrics(listen=None, version="1", pids={}, status=state, disks=disks or {}, takeovers=takeovers)
    return decode(NodeMetrics, json.loads(json.dumps(encode(reply))))


def takeover(cause: str = "n1 is overdue and revoked", **steps_ms: float) -> HistoryEntry:
    steps = (
        TimedStep(name=name, node="n2", start_unix_ms=1000, end_unix_ms=1000 + ms) for name, ms in steps_ms.items()
    )
    return HistoryEntry(
        id="1", kind="takeover", unix_ms=0, cause=cause, volume="v1", from_="n1", verdict="serving", steps=tuple(steps)
    )


def unstarted_hactld(folder: Path, cluster: ClusterConfig | None = None) -> DaemonParts:
    """The hactld of n1 with `VIEW`, connected to nothing."""
    paths = Paths(config=folder / "hactl.toml", stable=folder, boot=folder)
    clock = HostClock(monotonic_s=time.monotonic, unix_ms=time.time, pause_s=time.sleep)
    hactld = DaemonParts(Config(cluster=cluster or parse_config(TEXT), me="n1", number=1), paths, clock, RecentLog())
    hactld.node.nodewatch.view = VIEW
    return hactld
