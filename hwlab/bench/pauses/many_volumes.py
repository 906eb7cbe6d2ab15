"""The parts `volumes`, `many-local` and `sixty-four`: the cost of many volumes, beside one volume and a release."""

import json
import time
from collections.abc import Sequence

from hwlab.bench.figures import meter, ratio, spread
from hwlab.bench.local.builds import PREVIOUS, builds_in
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import cases
from hwlab.bench.pauses.cases import MANY_VOLUMES, PLAIN, VOLUMES
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.bench.takeover import UNITS
from hwlab.cluster import setup
from hwlab.errors import LabError
from hwlab.image.package import ensure_previous
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import SAN

CPU, MEMORY, THREADS, ALL_THREADS = "CPU, %", "resident, MB", "threads of hactld", "threads"
_FURTHER = THREADS, ALL_THREADS, MEMORY
ROLES = {"primary": "server", "backup node": "next"}
SETTLE_S, IDLE_S, MOST_VOLUMES = 16, 12, 64
"""A volume counts as idle 10 s after its last I/O, and the backup nodes follow within 4 s."""
ADDING, UNORDERED = "adding", "unplanned failovers"
_COUNT_THREADS = """ls /proc/$(systemctl show --property=MainPID --value hactld)/task | wc -l
for unit; do cat /sys/fs/cgroup$(systemctl show --property=ControlGroup --value $unit)/cgroup.threads; done | wc -l"""
_LEGS = [f"/dev/ubd{disk}{number}" for disk in "cd" for number in range(1, 9)]
_PARTITION = "for disk in c d; do (echo label: gpt; yes ,256M | head -n 8) | sfdisk -q /dev/ubd$disk; done"


def measure_shared(measurement: Measurement) -> None:
    with measurement.new_lab("pauses") as lab:
        cluster = BenchCluster(lab, measurement)
        # The guests get the machine's cores in turn, so with two cores the other two nodes have one each.
        victim = cluster.nodes[0]
        many = MANY_VOLUMES, VOLUMES
        for row, count, build in ((PLAIN, 1, ""), (*many, ""), (*many, PREVIOUS.suffix)):
            names = cases.serve(cluster, count) if not build else _downgrade(measurement, cluster)
            measure_idle(measurement, cluster, names, build, on=victim)
            for _ in range(measurement.runs):
                cluster.gather(names, victim)
                cluster.fail_over(row + build, names)


def _downgrade(measurement: Measurement, cluster: BenchCluster) -> list[str]:
    """Installs the previous release. Each installation moves the node's volumes away, so the primary comes last."""
    setup.allow_older_releases(cluster.lab, measurement.log)
    servers = [volume["server"] for volume in cluster.settled().values()]
    for node in sorted(cluster.running(), key=lambda node: servers.count(node.name)):
        setup.install([node], measurement.log, ensure_previous)
        cluster.settled()
    return list(cluster.addresses)


def measure_most(measurement: Measurement) -> None:
    with measurement.new_lab("sixtyfour") as lab:
        cluster = BenchCluster(lab, measurement)
        measure_idle(measurement, cluster, cases.serve(cluster, MOST_VOLUMES))


def measure_local(measurement: Measurement) -> None:
    with measurement.new_lab("manylocal") as lab:
        cluster = BenchCluster(lab, measurement)
        primary = cluster.nodes[1]  # On two cores, the first server shares one with the third host, and counts both.
        measure_idle(measurement, cluster, ["v1"], on=primary)
        earlier = cluster.settled()["v1"]["epoch"] - 2  # It may have been moved there.
        add_mirrors(cluster)
        placed = [volume["server"] for volume in cluster.settled().values()]
        ordered = earlier + 2 * len(placed) - placed.count(primary.name)  # These are the starts and the moves.
        measure_idle(measurement, cluster, list(cluster.addresses), on=primary)
        measurement.log(cluster.hactl("history", "--json"))  # It has the cause of each failover.
        # Creating a volume takes its first epoch, and each takeover one more.
        measurement.add(ADDING, UNORDERED, sum(volume["epoch"] - 1 for volume in cluster.settled().values()) - ordered)
        measure_idle(measurement, cluster, _downgrade(measurement, cluster), PREVIOUS.suffix, on=primary)


def add_mirrors(cluster: BenchCluster) -> list[str]:
    """Fills the topology `manylocal` with volumes. Returns the names of all."""
    *servers, third = cluster.nodes
    in_parallel(lambda node: node.sh(_PARTITION), servers)
    options = "--witness", third.name, "--storage-network", str(cluster.lab.topology.networks[SAN])
    for number, leg in zip(range(2, VOLUMES + 1), _LEGS, strict=False):
        cluster.add_volume(f"v{number}", [], *(f"{node.name}:{leg}" for node in servers), *options)
    return list(cluster.addresses)


def measure_idle(
    measurement: Measurement, cluster: BenchCluster, names: Sequence[str], build: str = "", on: Host | None = None
) -> None:
    cluster.gather(names, on)
    before = cluster.settled()
    nodes = [cluster.lab.hosts[before[names[0]][field]] for field in ROLES.values()]
    time.sleep(SETTLE_S)
    for _ in range(measurement.runs):
        for role, values in zip(ROLES, in_parallel(_read_meter, nodes), strict=True):
            measurement.log(f"{role}, {len(names)}{build}: {values}")
            for quantity, value in values.items():
                measurement.add(f"{role}: {len(names)}{build}", quantity, value)
    if any(volume["epoch"] != before[name]["epoch"] for name, volume in cluster.settled().items()):
        raise LabError("a volume failed over during the measurement")


def _read_meter(node: Host) -> dict[str, float]:
    units = json.loads(node.command.run(meter("lan", IDLE_S, *UNITS), timeout_s=120).stdout).values()
    threads = zip((THREADS, ALL_THREADS), map(float, node.sh(_COUNT_THREADS, *UNITS).split()), strict=True)
    return {quantity: sum(unit[quantity] for unit in units) for quantity in (CPU, MEMORY)} | dict(threads)


def table(record: BenchRecord) -> list[str]:
    released = builds_in(record)[1].suffix
    rows = [
        f"| {role.capitalize()} | {count} | {build.strip(', ') or 'This build'} | {spread(cpu)} | "
        f"{ratio(cpu, before) if (before := record.of(f'{role}: {count}{released}', CPU)) else '-'} | "
        f"{' | '.join(spread(record.of(f'{role}: {count}{build}', other)) for other in _FURTHER)} |"
        for role in ROLES
        for count in (1, VOLUMES, MOST_VOLUMES)
        for build in ("", released)
        if (cpu := record.of(f"{role}: {count}{build}", CPU))
    ]
    head = "| Node | Idle volumes | Release | CPU, % of a core | Ratio | Threads of hactld | All threads | PSS, MB |"
    events = PLAIN, MANY_VOLUMES, MANY_VOLUMES + released
    blocks = (
        [head, "|---" * 8 + "|", *rows] if rows else [],
        cases.table(record, events, dict.fromkeys(events[1:], PLAIN)) if record.attempts else [],
        [f"There were {count:.0f} {UNORDERED} while the volumes were added." for count in record.of(ADDING, UNORDERED)],
    )
    return "\n\n".join("\n".join(block) for block in blocks if block).splitlines()
