"""`hactl-metrics.service`: answers scrapes of a node, in a process of its own. hactld has better uses for its
descriptors, and for its time: however many scrapers there are, it is asked once a second at most."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from prometheus_client import CollectorRegistry, Metric
from prometheus_client.registry import Collector

from hactl.api.metrics import counters, families, gauges
from hactl.errors import CommandFailed, HaError
from hactl.monitor._server import MetricsServer, Unavailable
from hactl.protocol.client import call
from hactl.protocol.metrics import GetMetrics, NodeMetrics

KEY = Path("/etc/hactl/cluster.key")
ANSWER_S = 5.0
FRESH_S = 1.0
RETRY_S = 2.0
NOT_NEEDED = 69
"""Exit status without `[metrics]` in hactl.toml: hactl-metrics.service takes it for success."""
_TICKS_S = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def ask() -> NodeMetrics:
    """Raises Unavailable."""
    try:
        return call(GetMetrics(), ANSWER_S)
    except CommandFailed as error:
        raise Unavailable(f"hactld does not answer: {error.__cause__ or error}") from error
    except HaError as error:
        raise Unavailable(f"hactld: {error}") from error


class NodeCollector(Collector):
    """What it returns is `FRESH_S` old at most."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._address = address
        self._made_s = 0.0
        self._metrics: list[Metric] = []

    def collect(self) -> list[Metric]:
        if not self._metrics or time.monotonic() - self._made_s > FRESH_S:
            answer = ask()
            if answer.listen != self._address:
                os._exit(0)  # hactl.toml has changed: systemd starts the next one
            found = [*families(answer), *_key_age(), *processes({**answer.pids, "hactl-metrics": os.getpid()})]
            self._metrics = of_cluster(found, answer.status.cluster)
            self._made_s = time.monotonic()
        return self._metrics


def of_cluster(metrics: Iterable[Metric], cluster: str) -> list[Metric]:
    """Adds the label `cluster` to every sample, and leaves out metrics without samples."""
    found = [metric for metric in metrics if metric.samples]
    for metric in found:
        for sample in metric.samples:
            sample.labels["cluster"] = cluster
    return found


def _key_age() -> Iterator[Metric]:
    try:
        changed = KEY.stat().st_mtime
    except OSError:
        return
    text = "Time of the last change of the cluster key on this node, in Unix time"
    yield gauges("hactl_key_change_time_seconds", text, [], [([], changed)])


def processes(pids: Mapping[str, int], proc: Path = Path("/proc")) -> list[Metric]:
    """The library's `ProcessCollector` has the same names, but no label that tells several processes apart."""
    cpu, memory, start = [], [], []
    booted = next(int(line[6:]) for line in (proc / "stat").read_text().splitlines() if line.startswith("btime "))
    for name, pid in pids.items():
        try:
            fields = (proc / str(pid) / "stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue  # it has just ended
        cpu.append(([name], (int(fields[11]) + int(fields[12])) / _TICKS_S))
        start.append(([name], booted + int(fields[19]) / _TICKS_S))
        memory.append(([name], int(fields[21]) * _PAGE_BYTES))
    return [
        counters("process_cpu_seconds_total", "User and system CPU time in seconds", ["process"], cpu),
        gauges("process_resident_memory_bytes", "Resident memory in bytes", ["process"], memory),
        gauges("process_start_time_seconds", "Start time of the process, in Unix time", ["process"], start),
    ]


def main() -> None:
    """Until it is killed. hactld says where to listen: it may have to be waited for."""
    while True:
        try:
            address = ask().listen
            break
        except Unavailable:
            time.sleep(RETRY_S)
    if address is None:
        raise SystemExit(NOT_NEEDED)
    registry = CollectorRegistry()
    registry.register(NodeCollector(address))
    try:
        server = MetricsServer(address[0], address[1], registry)
    except OSError as wrong:
        raise SystemExit(f"hactl-metrics: {address[0]}:{address[1]}: {wrong.strerror}") from wrong
    print(f"hactl-metrics: {address[0]}:{address[1]}", file=sys.stderr, flush=True)
    server.serve_forever(poll_interval=60)


if __name__ == "__main__":
    main()
