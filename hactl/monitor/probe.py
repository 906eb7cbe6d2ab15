"""Measure volumes as an NFS client and export the results to Prometheus. Runs on any host that may mount them.

What touches a mount is a process per volume (`_client.py`). This one only reads what they print, so it answers scrapes
whatever hangs.
"""

from __future__ import annotations

import argparse
import json
import select
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from typing import NamedTuple

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram

from hactl.monitor._client import OPERATIONS
from hactl.monitor._server import MetricsServer

MOUNT_POINT = "/run/hactl-probe"
PORT = 9748
EVERY_S = 5.0
HANG_S = 120.0
"""A client process that is silent for longer is killed, and the volume is mounted anew. Longer than any takeover."""
RETRY_S = 5.0
BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 120.0)


class Source(NamedTuple):
    volume: str
    path: str
    """As mount takes it: 192.0.2.50:/"""

    @classmethod
    def parse(cls, text: str) -> Source:
        volume, equals, path = text.partition("=")
        if not (volume and equals and ":/" in path):
            raise argparse.ArgumentTypeError(f"{text!r} is not NAME=ADDRESS:/, as in v1=192.0.2.50:/")
        return cls(volume, path)


class ProbeMetrics:
    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()
        self.times = Histogram(
            "hactl_probe_operation_seconds",
            "How long a client waits for an operation",
            ["volume", "operation"],
            buckets=BUCKETS_S,
            registry=registry,
        )
        self.failures = Counter("hactl_probe_failures_total", "Rounds that failed", ["volume"], registry=registry)
        age = "Time since all operations last succeeded, by the probe's own clock"
        self.age = Gauge("hactl_probe_success_age_seconds", age, ["volume"], registry=registry)


class ProbedVolume:
    """What became known of one volume."""

    def __init__(self, source: Source, metrics: ProbeMetrics) -> None:
        self.source = source
        self._times = {each: metrics.times.labels(source.volume, each) for each in OPERATIONS}
        self._failures = metrics.failures.labels(source.volume)
        self._worked_s = time.monotonic()
        """Or when the probe began."""
        metrics.age.labels(source.volume).set_function(lambda: time.monotonic() - self._worked_s)

    def take(self, line: bytes) -> None:
        """What `_client.py` printed."""
        done = json.loads(line)
        if "error" in done:
            self._failures.inc()
            print(f"hactl-probe: {self.source.volume}: {done['error']}", file=sys.stderr, flush=True)
            return
        for each in OPERATIONS:
            self._times[each].observe(done[each])
        self._worked_s = time.monotonic()

    def run(self, argv: Sequence[str], hang_s: float = HANG_S) -> None:
        """One client process, until it ends or hangs. A killed one is waited for: there is never a second one."""
        with subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, bufsize=0) as client:
            assert client.stdout is not None
            while select.select([client.stdout], [], [], hang_s)[0]:
                line = client.stdout.readline()
                if not line:
                    return
                self.take(line)
            self.take(json.dumps({"error": f"no answer for {hang_s:g} s; mounting it again"}).encode())
            client.kill()


def main() -> None:
    parser = argparse.ArgumentParser(prog="hactl-probe", description=__doc__.partition("\n")[0])
    parser.add_argument("volumes", nargs="+", type=Source.parse, metavar="NAME=ADDRESS:/", help="volume to probe")
    parser.add_argument("--listen", default="0.0.0.0", help="address to listen on (default: all)")
    parser.add_argument("--port", type=int, default=PORT, help=f"port to listen on (default: {PORT})")
    parser.add_argument("--every", type=float, default=EVERY_S, help=f"seconds between rounds (default: {EVERY_S:g})")
    wanted = parser.parse_args()
    metrics = ProbeMetrics()
    probes = [ProbedVolume(source, metrics) for source in wanted.volumes]

    def watch(probe: ProbedVolume) -> None:
        client = (sys.executable, "-P", "-m", "hactl.monitor._client", probe.source.path, MOUNT_POINT)
        while True:
            # The mount ends with its namespace, so with the process.
            probe.run(["unshare", "--mount", *client, str(wanted.every)])
            time.sleep(RETRY_S)

    for each in probes:
        threading.Thread(target=watch, args=(each,), daemon=True).start()
    MetricsServer(wanted.listen, wanted.port, metrics.registry).serve_forever(poll_interval=60)


if __name__ == "__main__":
    main()
