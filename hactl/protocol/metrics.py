"""What hactld tells the process that answers Prometheus (`hactl/api/exporter.py`)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from fs.model import SpaceUse, Usage
from fs.nfs.load.statistics import NfsLoad
from hactl.protocol.codec import DaemonRequest, Payload
from hactl.protocol.status import ClusterStatus
from nodewatch.ipc.details import FallbackView

PlainMetric = tuple[str, str, str, list[tuple[dict[str, str], float, str]]]
"""The name, type, help text and samples of a metric. A sample has its labels, value and name suffix."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeShares(Payload):
    """What the exports and users of a served volume take of it. `hactl/usage/` keeps each map short."""

    traffic: Mapping[str, tuple[int, int, int]] = field(default_factory=dict)
    """The bytes read, the bytes written and the requests, by export."""
    exports: Mapping[str, SpaceUse] = field(default_factory=dict)
    """The exports with a quota."""
    users: Mapping[str, SpaceUse] = field(default_factory=dict)
    """The users near a limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeCondition(Payload):
    paths: tuple[int, int]
    """How many paths work, and how many are lost."""
    usage: Usage | None
    """Only the primary knows it."""
    repairs: Mapping[str, int] = field(default_factory=dict)
    load: NfsLoad | None = None
    shares: VolumeShares | None = None
    """Only the primary knows these two."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeMetrics(Payload):
    listen: tuple[str, int] | None
    version: str
    pids: Mapping[str, int]
    status: ClusterStatus
    disks: Mapping[str, VolumeCondition]
    takeovers: tuple[PlainMetric, PlainMetric]
    """The counter of takeovers, and the histogram of their steps."""
    quick: Mapping[str, bool] = field(default_factory=dict)
    """For each node that is alive, whether it is in quick mode."""
    fallbacks: FallbackView = field(default_factory=FallbackView)


class GetMetrics(DaemonRequest[NodeMetrics]):
    VERB = "metrics"
