"""One client saturates a disk that takes 20 ms for a write, and other clients open files.

`python -m tests.lab.slow_disk LAB SECONDS WRITERS CONNECTIONS BYTES` measures this in a lab that serves its volume.
"""

from __future__ import annotations

import json
import math
import statistics
import subprocess
import sys
from dataclasses import dataclass

from prometheus_client.parser import text_string_to_metric_families

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import METRICS_PORT
from hwlab.machines.open import open_lab
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import LAN
from hwlab.runner.feed import program
from tests.lab.labs import HERE, server

GOAL_MS = 50.0
"""Two and a half writes of the slow disk. An open that waits for a busy thread takes many times as long."""
WATCH_LEASES = """import glob, re, sys, time
longest, end = 0, time.monotonic() + int(sys.argv[1])
while time.monotonic() < end:
    for path in glob.glob("/run/hactl/nfs/v1/nfsd/clients/*/info"):
        try:
            with open(path) as file:
                info = file.read()
        except OSError:
            continue  # The client has unmounted.
        assert "status: courtesy" not in info and "status: expirable" not in info, info
        # The kernel stamps a renewal only when none of the client's requests is running.
        if "writer" not in info:
            longest = max(longest, int(re.findall(r"last renew: (\\d+)", info)[0]))
    time.sleep(0.5)
print(longest)
"""


@dataclass(frozen=True)
class Competition:
    opens_ms: dict[str, list[float]]
    """By the names in `competing_clients.OPENERS`."""
    writes_per_s: float
    silence_s: int
    """The longest time for which the server saw no renewal of some client."""

    def p95_ms(self, opener: str) -> float:
        times = sorted(self.opens_ms[opener])
        return times[math.ceil(0.95 * len(times)) - 1]

    def __str__(self) -> str:
        rows = [
            f"{name:14} {len(times):4} opens: median {statistics.median(times):.1f} ms, "
            f"95 % {self.p95_ms(name):.1f} ms, longest {max(times):.1f} ms"
            for name, times in sorted(self.opens_ms.items())
        ]
        return "\n".join([*rows, f"{self.writes_per_s:.0f} writes per second; oldest renewal {self.silence_s} s"])


def compete(lab: Lab, seconds: int, writers: int, connections: int, write_bytes: int) -> Competition:
    client, primary, volume = lab.hosts["c1"], server(lab), lab.topology.volume
    assert volume is not None
    address = volume.address.partition("/")[0]
    link = client.sh(f"ip -o route get {address}").partition(" dev ")[2].split()[0]
    client.command.put({"/run/competing_clients.py": program(HERE / "competing_clients.py").encode()})
    numbers = map(str, (seconds, writers, connections, write_bytes))
    argv = ["python3", "/run/competing_clients.py", link, address, *numbers]
    with client.command.start(argv, stdin=subprocess.PIPE) as clients:
        assert clients.stdin is not None and clients.stdout is not None
        assert clients.stdout.readline() == b"ready\n", clients.communicate()
        inject("slow-storage", primary)
        try:
            clients.stdin.write(b"\n")
            clients.stdin.flush()
            silence = primary.command.run(["python3", "-c", WATCH_LEASES, str(seconds)], timeout_s=seconds + 60).text
        finally:
            inject("fast-storage", primary)
        output, errors = clients.communicate(b"\n", timeout=180)
    assert clients.returncode == 0, errors
    results = json.loads(output)
    openers = {name: result for name, result in results.items() if "ms" in result}
    assert all(result["sent"] >= len(result["ms"]) for result in openers.values()), "opens did not reach the server"
    opens_ms = {name: result["ms"] for name, result in openers.items()}
    return Competition(opens_ms, results["writer"]["writes"] / seconds, int(silence))


def load_metrics(node: Host) -> dict[str, float]:
    """The node's samples. A key is the name without `hactl_volume_`, and the operation or direction."""
    fetch = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"
    page = node.command.run(["python3", "-c", fetch, f"http://{node.addresses[LAN]}:{METRICS_PORT}/metrics"]).text
    found = {}
    for family in text_string_to_metric_families(page):
        for sample in family.samples:
            parts = filter(None, map(sample.labels.get, ("operation", "direction")))
            found[" ".join([sample.name.removeprefix("hactl_volume_"), *parts])] = sample.value
    return found


if __name__ == "__main__":
    print(compete(open_lab(sys.argv[1]), *map(int, sys.argv[2:])))
