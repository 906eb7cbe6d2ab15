"""The parts `pauses` and `clients`, which docs/measurements.md describes."""

import json
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace

from hwlab.bench.figures import ratio, spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.cluster import extra_clients, setup
from hwlab.cluster.stage import LabStage

PLAIN, LVM, MIRROR = "failover: plain", "failover: LVM with two snapshots", "failover: mirror"
MANY_VOLUMES = "failover: the slowest of 16 volumes"
MOVE, HOLDERS_MOVE = "planned move: plain", "planned move: ten idle lock holders and a dead one"
CROWD = "failover: 200 clients"
ROWS = (PLAIN, LVM, MIRROR, MANY_VOLUMES, MOVE, HOLDERS_MOVE, CROWD)
BASELINES = {LVM: PLAIN, MIRROR: PLAIN, MANY_VOLUMES: PLAIN, HOLDERS_MOVE: MOVE}
VOLUMES, HOLDERS = 16, 10
IDLE_S = 6.0
"""A lock holder counts as idle after about four seconds."""
CROWD_QUIET_S = 10.0
"""The clients are checked only after this time, because the check would slow their recovery down."""
CROWD_SIZE = {"count": 200, "opens": 50, "locks": 2}


def measure_pauses(measurement: Measurement) -> None:
    with measurement.new_lab("pauses") as lab:
        cluster = BenchCluster(lab, measurement)
        measure_stacks(cluster, measurement.runs)
        measure_holders(cluster, measurement.runs)


def table(record: BenchRecord, rows: Sequence[str] = ROWS, baselines: Mapping[str, str] = BASELINES) -> list[str]:
    lines = ["| Event | Pause, ms | Ratio | Valid runs |", "|---|---|---|---|"]
    for row in (row for row in rows if row in record.attempts):
        compared = ratio(record.of(row), record.of(baselines[row])) if row in baselines else "-"
        lines.append(
            f"| {row[0].upper()}{row[1:]} | {spread(record.of(row))} | {compared} | {record.valid_runs(row)} |"
        )
    return lines


def measure_stacks(cluster: BenchCluster, runs: int) -> None:
    """The kinds of storage take turns, so that a change in the machine's speed affects all of them."""
    cluster.add_volume("lvm", ["lvma", "lvmb"], "--stack", "lvm", "--snapshot-space", "30")
    witness = cluster.lab.disks["witness"].device
    cluster.add_volume("mirror", ["lega", "legb"], "--stack", "mirror", "--witness", witness)
    for _ in range(2):
        cluster.hactl("volume", "snapshot", "create", "lvm", on=cluster.gather(["lvm"]))
    volumes = {PLAIN: "v1", LVM: "lvm", MIRROR: "mirror"}
    for name in volumes.values():
        cluster.hactl("volume", "stop", name)
    for _ in range(runs):
        for row, name in volumes.items():
            cluster.hactl("volume", "start", name)
            cluster.fail_over(row, [name])
            cluster.hactl("volume", "stop", name)


def serve(cluster: BenchCluster, count: int) -> list[str]:
    """Returns the names of so many plain volumes, which are served."""
    names = [f"v{number}" for number in range(1, count + 1)]
    cluster.settled()
    for name in names:
        if name in cluster.addresses:
            cluster.hactl("volume", "start", name)
        else:
            cluster.add_volume(name, [name])
    cluster.settled()
    return names


def measure_holders(cluster: BenchCluster, runs: int) -> None:
    """A move drops the dead holder, so each run has a volume of its own. All dead holders age at the same time."""
    names, stage = serve(cluster, min(runs, VOLUMES)), LabStage(cluster.lab)
    clients = extra_clients.plan(stage.share, HOLDERS + len(names))
    idle, dead = clients[:HOLDERS], dict(zip(names, clients[HOLDERS:], strict=True))
    shares = {name: replace(stage.share, source=f"{cluster.addresses[name]}:/") for name in names}
    with ExitStack() as stack:
        stack.enter_context(events.mounted(cluster.client, [cluster.addresses[name] for name in names]))
        for name, client in dead.items():
            stack.enter_context(extra_clients.mounted(stage, shares[name], [client]))
        stack.enter_context(events.load(cluster.client, [], [client.mount_point for client in dead.values()]))
        for client in dead.values():
            extra_clients.switch_off(stage, client)
            stack.callback(extra_clients.switch_on, stage, client)
        for name in names:
            _await_absence(cluster, name, str(dead[name].address.ip))
            point = [events.mount_point(cluster.addresses[name])]
            with (
                extra_clients.mounted(stage, shares[name], idle),
                events.load(cluster.client, point, [client.mount_point for client in idle]) as feed,
            ):
                cluster.move(HOLDERS_MOVE, name, feed, settle_s=IDLE_S)
            with events.load(cluster.client, point) as feed:
                cluster.move(MOVE, name, feed)


def _await_absence(cluster: BenchCluster, name: str, address: str) -> None:
    def gone() -> bool:
        rows = json.loads(cluster.hactl("client", "list", name, "--json"))
        return any(row["address"] == address and row["dormant"] and row["locks"] for row in rows)

    setup.wait_until(gone, f"the dead lock holder of {name} to leave the record", events.ANSWER_S, every_s=3)


def measure_clients(measurement: Measurement) -> None:
    with measurement.new_lab("crowd") as lab:
        cluster = BenchCluster(lab, measurement)
        with closing(events.start_crowd(cluster.client, cluster.gather(["v1"]), **CROWD_SIZE)) as feed:
            for _ in range(measurement.runs):
                before = cluster.settled()["v1"]
                events.ask(feed, "check", "checked")
                time.sleep(events.SETTLE_S)
                lab.hosts[before["server"]].power.off()
                time.sleep(CROWD_QUIET_S)
                rows = events.ask(feed, "check", "checked")["rows"]
                lost = sum(each["errors"] + each["stolen"] for each in rows)
                run = {"problems": [f"{lost} writes failed or locks were lost"] if lost else []}
                cluster.record(CROWD, {"pauses_ms": [max(each["stall_ms"] for each in rows)], **run}, [before])
