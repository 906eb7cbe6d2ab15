"""The parts `volumes` and `many-local`: the failover and the idle cost of many volumes, beside those of one."""

import json
import time
from collections.abc import Sequence

from hwlab.bench.figures import meter, spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import cases
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.errors import LabError
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import SAN

VOLUMES = 16
PLAIN, MANY_VOLUMES = "failover: plain", f"failover: the slowest of {VOLUMES} volumes"
UNITS = ("hactld", "hactl-nodewatch", "hactl-metrics")
CPU, MEMORY, THREADS, ALL_THREADS = "CPU, %", "resident, MB", "threads of hactld", "threads"
ROLES = {"primary": "server", "backup node": "next"}
SETTLE_S, IDLE_S = 16, 12
"""A volume counts as idle 10 s after its last I/O, and the backup nodes follow within 4 s."""
ADDING, UNORDERED = "adding", "unplanned failovers"
_COUNT_THREADS = """ls /proc/$(systemctl show --property=MainPID --value hactld)/task | wc -l
for unit; do cat /sys/fs/cgroup$(systemctl show --property=ControlGroup --value $unit)/cgroup.threads; done | wc -l"""
_LEGS = [f"/dev/ubd{disk}{number}" for disk in "cd" for number in range(1, 9)]
_PARTITION = "for disk in c d; do (echo label: gpt; yes ,256M | head -n 8) | sfdisk -q /dev/ubd$disk; done"


def measure_failovers(measurement: Measurement) -> None:
    with measurement.new_lab("pauses") as lab:
        cluster = BenchCluster(lab, measurement)
        for row, count in ((PLAIN, 1), (MANY_VOLUMES, VOLUMES)):
            cluster.settled()
            for number in range(len(cluster.addresses) + 1, count + 1):
                cluster.add_volume(f"v{number}", [f"v{number}"])
            for _ in range(measurement.runs):
                # The guests get the machine's cores in turn, so with two cores the other two nodes have one each.
                cluster.gather(list(cluster.addresses), cluster.nodes[0])
                cluster.fail_over(row, list(cluster.addresses))


def measure_idle(measurement: Measurement) -> None:
    with measurement.new_lab("manylocal") as lab:
        cluster = BenchCluster(lab, measurement)
        primary = cluster.nodes[1]  # On two cores, the first server shares one with the third host, and counts both.
        _measure_cost(measurement, cluster, ["v1"], primary)
        earlier = cluster.settled()["v1"]["epoch"] - 2  # It may have been moved there.
        add_mirrors(cluster)
        placed = [volume["server"] for volume in cluster.settled().values()]
        ordered = earlier + 2 * len(placed) - placed.count(primary.name)  # These are the starts and the moves.
        _measure_cost(measurement, cluster, list(cluster.addresses), primary)
        measurement.log(cluster.hactl("history", "--json"))  # It has the cause of each failover.
        # Creating a volume takes its first epoch, and each takeover one more.
        measurement.add(ADDING, UNORDERED, sum(volume["epoch"] - 1 for volume in cluster.settled().values()) - ordered)


def add_mirrors(cluster: BenchCluster) -> list[str]:
    """Fills the topology `manylocal` with volumes. Returns the names of all."""
    *servers, third = cluster.nodes
    in_parallel(lambda node: node.sh(_PARTITION), servers)
    options = "--witness", third.name, "--storage-network", str(cluster.lab.topology.networks[SAN])
    for number, leg in zip(range(2, VOLUMES + 1), _LEGS, strict=False):
        cluster.add_volume(f"v{number}", [], *(f"{node.name}:{leg}" for node in servers), *options)
    return list(cluster.addresses)


def _measure_cost(measurement: Measurement, cluster: BenchCluster, names: Sequence[str], primary: Host) -> None:
    cluster.gather(names, primary)
    before = cluster.settled()
    nodes = [cluster.lab.hosts[before[names[0]][field]] for field in ROLES.values()]
    time.sleep(SETTLE_S)
    for _ in range(measurement.runs):
        for role, values in zip(ROLES, in_parallel(_read_meter, nodes), strict=True):
            measurement.log(f"{role}, {len(names)}: {values}")
            for quantity, value in values.items():
                measurement.add(f"{role}: {len(names)}", quantity, value)
    if any(volume["epoch"] != before[name]["epoch"] for name, volume in cluster.settled().items()):
        raise LabError("a volume failed over during the measurement")


def _read_meter(node: Host) -> dict[str, float]:
    units = json.loads(node.command.run(meter("lan", IDLE_S, *UNITS), timeout_s=120).stdout).values()
    threads = zip((THREADS, ALL_THREADS), map(float, node.sh(_COUNT_THREADS, *UNITS).split()), strict=True)
    return {quantity: sum(unit[quantity] for unit in units) for quantity in (CPU, MEMORY)} | dict(threads)


def failover_table(record: BenchRecord) -> list[str]:
    return cases.table(record, (PLAIN, MANY_VOLUMES), {MANY_VOLUMES: PLAIN})


def idle_table(record: BenchRecord) -> list[str]:
    lines = ["| Node | Idle volumes | CPU, % of a core | Threads of hactld | All threads | PSS, MB |", "|---" * 6 + "|"]
    for role in ROLES:
        for count in (1, VOLUMES):
            cells = (spread(record.of(f"{role}: {count}", each)) for each in (CPU, THREADS, ALL_THREADS, MEMORY))
            lines.append(f"| {role.capitalize()} | {count} | {' | '.join(cells)} |")
    for failovers in record.of(ADDING, UNORDERED):
        lines += ["", f"There were {failovers:.0f} {UNORDERED} while the volumes were added."]
    return lines
