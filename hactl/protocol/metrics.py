"""What hactld tells the process that answers Prometheus (`hactl/api/exporter.py`)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from fs.model import Usage
from fs.nfs.load.statistics import NfsLoad
from hactl.protocol.codec import DaemonRequest, Payload
from hactl.protocol.status import ClusterStatus
from nodewatch.ipc.details import FallbackView

PlainMetric = tuple[str, str, str, list[tuple[dict[str, str], float, str]]]
"""The name, type, help text and samples of a metric. A sample has its labels, value and name suffix."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeCondition(Payload):
    paths: tuple[int, int]
    """How many paths work, and how many are lost."""
    usage: Usage | None
    """Only the primary knows it."""
    repairs: Mapping[str, int] = field(default_factory=dict)
    load: NfsLoad | None = None
    """Only the primary knows it."""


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
