"""The metrics, collected from the real exporters with made-up input in which every optional part is present."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import is_dataclass
from pathlib import Path
from types import UnionType
from typing import Any, get_args, get_origin, get_type_hints
from unittest import mock

from prometheus_client import Metric

from deploy.reference.text import document, require_described, sentence, table, wrap
from fs.health.faults import ServiceFault
from fs.nfs.load import statistics
from hactl.api import exporter
from hactl.api.metrics import CAUSES, RESULTS
from hactl.cluster.history.counts import TakeoverCounts
from hactl.cluster.messages import DELAYED
from hactl.monitor import probe
from hactl.monitor._client import OPERATIONS
from hactl.protocol.history import HistoryEntry
from hactl.protocol.metrics import NodeMetrics
from hactl.usage.load import OTHER_EXPORTS, SERIES_MAX
from nodewatch.ipc.view import FALLBACK_REASONS

NODES = """A node serves metrics if [`listen`](configuration.md#listen) is set. The scrape fails if `hactld` does not
answer. Every metric also has the label `cluster`, and shows the view of the node that is scraped. A gauge that states a
condition is 1 if the condition holds, and 0 otherwise. A metric is absent where it does not apply: for example, only
the primary reports the size of a volume. Counters and histograms restart at 0 with `hactld`. Every node counts the
takeovers of all nodes."""
PROBE = f"""[`hactl-probe`](cli.md#hactl-probe) serves these metrics, by default on port {probe.PORT}. They show what an
NFS client experiences."""


def _one_of(values: Iterable[str]) -> str:
    return ", ".join(f"`{value}`" for value in values)


LABELS = {
    "action": "What hactl [does with a sick leg](../manual/sick-disks.md#sick-disks).",
    "cause": f"""For takeovers: {_one_of(CAUSES)}. For faults and repairs, a cause from the
        [health checks](../manual/monitoring.md#health-checks): {_one_of([*ServiceFault, DELAYED])}.""",
    "code": "The code of a [problem](problems.md).",
    "device": "The device of a local disk on its host, or the WWID of a LUN.",
    "direction": "`read` or `write`.",
    "export": f"""The path of an export. The traffic of a volume has series for the first {SERIES_MAX} exports in use,
        and `{OTHER_EXPORTS}` for the rest. Its quotas have series for the {SERIES_MAX} fullest exports.""",
    "host": "The node of a local disk, or empty.",
    "kind": "The kind of exercise: `reads` or `swaps`. For a backup: `restic` or `offsite`.",
    "node": "The name of a node.",
    "nodes": "The nodes that a problem concerns, separated by commas, or empty.",
    "severity": "`critical` or `warning`.",
    "operation": f"""For the probe, the operation on its file: {_one_of(OPERATIONS)}. For a node, an NFSv4 operation:
        {_one_of(statistics.OPERATIONS)}.""",
    "process": "`hactld`, `hactl-nodewatch` or `hactl-metrics`.",
    "reason": f"""Why a node [became patient](../manual/timing.md#quick-and-patient-mode):
        {_one_of(FALLBACK_REASONS)}. For a sick leg, what is wrong, as text.""",
    "result": f"The outcome of a takeover: {_one_of(RESULTS)}.",
    "state": "`good` or `lost`. A disk of a mirror also counts as lost while it is out of date.",
    "step": "A step of a takeover, as `hactl history show` lists them.",
    "version": "The version of hactl.",
    "volume": "The name of a volume.",
}


def page() -> str:
    nodes, probes = _of_nodes(), _of_probe()
    require_described("metrics.py, LABELS", {label for metric in nodes + probes for label in _labels(metric)}, LABELS)
    blocks = [
        wrap("""[Monitoring](../manual/monitoring.md) explains how to set up Prometheus, and [Alerts](alerts.md) lists
            the rules that use these metrics. A takeover is a failover, a planned move or the start of a volume."""),
        *("## Metrics of a node", wrap(NODES), _table(nodes)),
        *("## Metrics of the probe", wrap(PROBE), _table(probes)),
        *("## Labels", table(["Label", "Values"], [(f"`{name}`", text) for name, text in LABELS.items()])),
    ]
    return document("Metrics", blocks)


def _table(metrics: Iterable[Metric]) -> str:
    rows = [
        (
            f"`{metric.name}{'_total' if metric.type == 'counter' else ''}`",
            metric.type,
            _one_of(_labels(metric)),
            sentence(metric.documentation),
        )
        for metric in metrics
    ]
    return table(["Metric", "Type", "Labels", "Meaning"], sorted(rows))


def _labels(metric: Metric) -> list[str]:
    return [label for label in metric.samples[0].labels if label not in ("cluster", "le")]


def _of_nodes() -> list[Metric]:
    counts = TakeoverCounts()
    counts.add(_filled(HistoryEntry))
    answer = _filled(NodeMetrics, takeovers=counts.families(), pids={"hactld": os.getpid()})
    with mock.patch.multiple(exporter, ask=lambda: answer, KEY=Path(__file__)):
        return exporter.NodeCollector(answer.listen).collect()


def _of_probe() -> list[Metric]:
    metrics = probe.ProbeMetrics()
    probe.ProbedVolume(probe.Source("v1", "192.0.2.50:/"), metrics)
    return list(metrics.registry.collect())


def _filled(kind: Any, **given: object) -> Any:
    """Returns a value of the type `kind` in which nothing is empty, zero or None."""
    origin, args = get_origin(kind), get_args(kind)
    if isinstance(kind, type) and is_dataclass(kind):
        return kind(**{name: _filled(hint) for name, hint in get_type_hints(kind).items() if name not in given} | given)
    if origin is UnionType:
        return _filled(args[0])
    if origin is tuple:
        return tuple(_filled(arg) for arg in args if arg is not ...)
    return {"1": _filled(args[1])} if origin in (Mapping, dict) else kind(1)
