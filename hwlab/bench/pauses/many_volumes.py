"""The parts `volumes`, `many-local` and `sixty-four`: what many volumes cost, compared with one."""

import json
import os
import time
from collections.abc import Sequence

from hwlab.bench.figures import meter, ratio, spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import cases
from hwlab.bench.pauses.cases import MANY_VOLUMES, ONE_CORE, PLAIN, VOLUMES
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.bench.takeover import UNITS
from hwlab.errors import LabError
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import SAN

CPU, MEMORY = "CPU, %", "resident, MB"
ROLES = {"primary": "server", "backup node": "next"}
IDLE_S, SERVE_S, MOST_VOLUMES = 12, 1800, 64
ENDURANCE, UNORDERED = "adding and serving", "unplanned failovers"
_LEGS = [f"/dev/ubd{disk}{number}" for disk in "cd" for number in range(1, 9)]
_PARTITION = "for disk in c d; do (echo label: gpt; yes ,256M | head -n 8) | sfdisk -q /dev/ubd$disk; done"


def measure_shared(measurement: Measurement) -> None:
    with measurement.new_lab("pauses") as lab:
        cluster = BenchCluster(lab, measurement)
        first, second, _ = cluster.nodes
        # The guests get the machine's cores in turn, so with two cores the first and the third node share one.
        many = {MANY_VOLUMES: first} | ({ONE_CORE: second} if len(os.sched_getaffinity(0)) == 2 else {})
        for victims, count in (({PLAIN: first}, 1), (many, VOLUMES)):
            measure_idle(measurement, cluster, names := cases.serve(cluster, count))
            for row, victim in [*victims.items()] * measurement.runs:
                cluster.gather(names, victim)
                cluster.fail_over(row, names)


def measure_most(measurement: Measurement) -> None:
    with measurement.new_lab("sixtyfour") as lab:
        cluster = BenchCluster(lab, measurement)
        measure_idle(measurement, cluster, cases.serve(cluster, MOST_VOLUMES))


def measure_local(measurement: Measurement) -> None:
    with measurement.new_lab("manylocal") as lab:
        cluster = BenchCluster(lab, measurement)
        *servers, third = cluster.nodes
        in_parallel(lambda node: node.sh(_PARTITION), servers)
        measure_idle(measurement, cluster, ["v1"])
        options = "--witness", third.name, "--storage-network", str(lab.topology.networks[SAN])
        for number, leg in zip(range(2, VOLUMES + 1), _LEGS, strict=False):
            cluster.add_volume(f"v{number}", [], *(f"{node.name}:{leg}" for node in servers), *options)
        until_s, placed = time.monotonic() + SERVE_S, [volume["server"] for volume in cluster.settled().values()]
        ordered = len(placed) + len(placed) - max(map(placed.count, placed))  # These are the starts and the moves.
        measure_idle(measurement, cluster, list(cluster.addresses))
        time.sleep(max(0, until_s - time.monotonic()))
        measurement.log(cluster.hactl("history", "--json"))  # It has the cause of each failover.
        # Creating a volume takes its first epoch, and each takeover one more.
        measurement.add(
            ENDURANCE, UNORDERED, sum(volume["epoch"] - 1 for volume in cluster.settled().values()) - ordered
        )


def measure_idle(measurement: Measurement, cluster: BenchCluster, names: Sequence[str]) -> None:
    cluster.gather(names)
    before = cluster.settled()
    nodes = [cluster.lab.hosts[before[names[0]][field]] for field in ROLES.values()]
    time.sleep(IDLE_S)  # The work that follows a start or a move has ended by then.
    for _ in range(measurement.runs):
        outputs = in_parallel(lambda node: node.command.run(meter("lan", IDLE_S, *UNITS), timeout_s=120).stdout, nodes)
        for role, output in zip(ROLES, outputs, strict=True):
            measurement.log(f"{role}, {len(names)}: {output.decode().strip()}")
            for quantity in (CPU, MEMORY):
                total = sum(unit[quantity] for unit in json.loads(output).values())
                measurement.add(f"{role}: {len(names)}", quantity, total)
    if any(volume["epoch"] != before[name]["epoch"] for name, volume in cluster.settled().items()):
        raise LabError("a volume failed over during the measurement")


def table(record: BenchRecord) -> list[str]:
    rows = [
        f"| {role.capitalize()} | {count} | {spread(cpu)} | {ratio(cpu, record.of(f'{role}: 1', CPU))} | "
        f"{spread(record.of(f'{role}: {count}', MEMORY))} |"
        for role in ROLES
        for count in (1, VOLUMES, MOST_VOLUMES)
        if (cpu := record.of(f"{role}: {count}", CPU))
    ]
    head = ["| Node | Idle volumes | CPU, % of a core | Ratio to one | Memory (PSS), MB |", "|---|---|---|---|---|"]
    minutes = f"while the volumes were added and served for {SERVE_S // 60} minutes"
    blocks = (
        head + rows if rows else [],
        cases.table(record) if record.attempts else [],
        [f"There were {count:.0f} {UNORDERED} {minutes}." for count in record.of(ENDURANCE, UNORDERED)],
    )
    return "\n\n".join("\n".join(block) for block in blocks if block).splitlines()
