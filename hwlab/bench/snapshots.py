"""The part `snapshots`: the client pauses of volumes with and without the snapshot layer, on the same hosts."""

from functools import partial

from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import cases, events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.cluster.setup import wait_until
from hwlab.machines.topology import SAN

COUNT = 30
FAILOVER, MOVE = "without the layer: failover", "without the layer: planned move"
THIN_FAILOVER, THIN_MOVE = f"with {COUNT} snapshots: failover", f"with {COUNT} snapshots: planned move"
TAKING = "taking a snapshot"
BASELINES = {THIN_FAILOVER: FAILOVER, THIN_MOVE: MOVE}


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("snapbench") as lab:
        cluster = BenchCluster(lab, measurement)
        add_volume(cluster, "thin", "/dev/ubdc", "--snapshots")
        _measure_pauses(measurement, cluster)


def add_volume(cluster: BenchCluster, name: str, device: str, *options: str) -> None:
    *servers, third = cluster.nodes
    legs, network = (f"{node.name}:{device}" for node in servers), str(cluster.lab.topology.networks[SAN])
    cluster.add_volume(name, [], *legs, "--witness", third.name, "--storage-network", network, *options)
    cluster.settled()
    cluster.hactl("volume", "snapshot", "schedule", name, "none")


def take_snapshot(cluster: BenchCluster, name: str, keep: int) -> None:
    cluster.hactl("volume", "snapshot", "create", name, "--keep", str(keep), on=cluster.nodes[-1])


def _measure_pauses(measurement: Measurement, cluster: BenchCluster) -> None:
    cluster.serve_only(["thin"])
    with cluster.loaded(["thin"]):
        for _ in range(COUNT):
            take_snapshot(cluster, "thin", COUNT)
    for _ in range(measurement.runs):
        for name, move, failover in (("thin", THIN_MOVE, THIN_FAILOVER), ("v1", MOVE, FAILOVER)):
            cluster.serve_only([name])
            with cluster.loaded([name]) as feed:
                cluster.move(move, name, feed)
                if name == "thin":
                    await_snapshots(cluster, COUNT)
                    events.record(
                        measurement, TAKING, events.observe(feed, partial(take_snapshot, cluster, name, COUNT))
                    )
            cluster.fail_over(failover, [name])


def await_snapshots(cluster: BenchCluster, count: int) -> None:
    def mounted() -> bool:
        return any((volume["snapshots"] or {}).get("count", 0) >= count for volume in cluster.volumes())

    wait_until(mounted, f"{count} snapshots", every_s=1)


def table(record: BenchRecord) -> list[str]:
    return cases.table(record, (FAILOVER, THIN_FAILOVER, MOVE, THIN_MOVE, TAKING), BASELINES)
