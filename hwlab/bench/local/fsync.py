"""The part `fsync`: what one synchronous write of 4 KiB causes in each layer of a mirror, and of DRBD."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from statistics import median

from hwlab.bench.local import drbd
from hwlab.bench.local.builds import BUILDS, builds_in
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.machines.protocols import Host
from hwlab.machines.topology import SAN

DRBD = "DRBD"
WRITES, DELAYED_WRITES, DELAY_S = 1000, 9, 0.04
"""The delay ends well within the deadline of a leg, which would otherwise be dropped as slow."""
PRIMARY, BACKUP = "primary", "backup"
COUNTS = {
    "File system: write requests": f"{PRIMARY} writes (hactl_.*-data|drbd0)",
    "File system: KiB written": f"{PRIMARY} KiB (hactl_.*-data|drbd0)",
    "md: write requests": f"{PRIMARY} writes md_.*",
    "Both guards: writes and flushes": f"{PRIMARY} writes hactl_.*-guard-.*",
    "iSCSI commands to the primary's own disk": rf"{PRIMARY} commands .*@127\.0\.0\.1",
    "iSCSI commands to the backup node": f"{PRIMARY} commands .*@{BACKUP}",
    "Packets on the primary's loopback interface": f"{PRIMARY} packets lo",
    "Packets on the storage network": f".* packets {SAN}",
    "The primary's disk: write requests, also empty ones": f"{PRIMARY} writes ubd[b-z]",
    "The primary's disk: cache flushes": f"{PRIMARY} flushes ubd[b-z]",
    "The backup node's disk: write requests, also empty ones": f"{BACKUP} writes ubd[b-z]",
    "The backup node's disk: cache flushes": f"{BACKUP} flushes ubd[b-z]",
    "Thread switches on the primary": f"{PRIMARY} switches .*",
    "- nfsd and the journal": f"{PRIMARY} switches (nfsd|jbd2).*",
    "- md or DRBD": f"{PRIMARY} switches (md_|drbd).*",
    "- the block layer's workers": rf"{PRIMARY} switches kworker/\d+:\d+H .*",
    "- the other workers: guards, initiator and LIO's completions": rf"{PRIMARY} switches kworker/u?\d+:\d+ .*",
    "- LIO's connections": f"{PRIMARY} switches iscsi_t[rt]x .*",
    "Thread switches on the backup node": f"{BACKUP} switches .*",
}
"""Each row is the sum of the counters whose names match its pattern."""
CPU = {PRIMARY: "CPU time of the primary, µs", BACKUP: "CPU time of the backup node, µs"}
ROUND_TRIPS = "Successive round trips to the backup node"

# Runs on the client, and prints the median duration of a write.
_APPEND = """
import os, statistics, sys, tempfile, time
fd, block = os.open(tempfile.mkstemp(dir=sys.argv[1])[1], os.O_WRONLY | os.O_DSYNC), os.urandom(4096)
def append():
    began_s = time.monotonic()
    os.write(fd, block)
    return time.monotonic() - began_s
print(statistics.median(append() for _ in range(int(sys.argv[2]))))
"""


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("localbench") as lab:
        cluster = BenchCluster(lab, measurement)
        for build in reversed(BUILDS):
            build.add_mirror(cluster)
        with drbd.mounted_drbd(cluster) as plain:
            for build in BUILDS:
                with drbd.mounted_mirror(cluster, build) as point:
                    for column, directory in ((build.title, point), (DRBD, plain)) * measurement.runs:
                        for row, value in count(cluster, directory).items():
                            measurement.add(column, row, value)


def count(cluster: BenchCluster, directory: str) -> dict[str, float]:
    """The round trips are the time by which a delay on the storage network lengthens a write, divided by that delay."""
    hosts = dict(zip((PRIMARY, BACKUP), drbd.servers(cluster), strict=True))

    def append(writes: int) -> float:
        return float(cluster.client.command.run(["python3", "-c", _APPEND, directory, str(writes)], timeout_s=120).text)

    def cpu_us() -> dict[str, float]:
        return {CPU[role]: 1e6 * host.cpu_s() for role, host in hosts.items() if host.cpu_s}

    append(WRITES // 10)
    before, cpu_before = _counters(hosts), cpu_us()
    usual_s = append(WRITES)
    cpu = {row: (used - cpu_before[row]) / WRITES for row, used in cpu_us().items()}
    counts = per_write(before, _counters(hosts), WRITES)
    hosts[BACKUP].sh(f"tc qdisc replace dev {SAN} root netem delay {DELAY_S}s")
    delayed_s = append(DELAYED_WRITES)
    hosts[BACKUP].sh(f"tc qdisc del dev {SAN} root")
    return counts | cpu | {ROUND_TRIPS: (delayed_s - usual_s) / DELAY_S}


def _counters(hosts: Mapping[str, Host]) -> dict[str, int]:
    script = Path(__file__).with_name("counters.py").read_text()
    found: dict[str, int] = {}
    for role, host in hosts.items():
        text = host.command.run(["python3", "-c", script]).text
        text = text.replace(f'@{hosts[BACKUP].addresses[SAN]}"', f'@{BACKUP}"')
        found |= {f"{role} {name}": value for name, value in json.loads(text).items()}
    return found


def per_write(before: Mapping[str, int], after: Mapping[str, int], writes: int) -> dict[str, float]:
    """A thread that has ended meanwhile is left out."""
    return {
        row: sum(value - before.get(name, 0) for name, value in after.items() if re.fullmatch(pattern, name)) / writes
        for row, pattern in COUNTS.items()
    }


def table(record: BenchRecord) -> list[str]:
    columns = [*(build.title for build in builds_in(record)), DRBD]
    lines = [f"| For each write | {' | '.join(columns)} |", "|---|---|---|---|"]
    for row in (*COUNTS, *CPU.values(), ROUND_TRIPS):
        digits = 0 if row in CPU.values() else 1
        cells = (f"{median(values):.{digits}f}" if (values := record.of(each, row)) else "-" for each in columns)
        lines.append(f"| {row} | {' | '.join(cells)} |")
    return lines
