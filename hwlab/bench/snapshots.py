"""The part `snapshots`: volumes with and without the snapshot layer take turns on the same local disks."""

import json
from functools import partial

from hwlab.bench import throughput
from hwlab.bench.figures import spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import cases, events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.cluster.setup import wait_until
from hwlab.errors import LabError
from hwlab.machines.topology import SAN

COUNT = 30
PAIRS_PER_RUN = 2
FAILOVER, MOVE = "without the layer: failover", "without the layer: planned move"
THIN_FAILOVER, THIN_MOVE = f"with {COUNT} snapshots: failover", f"with {COUNT} snapshots: planned move"
TAKING = "taking a snapshot"
BASELINES = {THIN_FAILOVER: FAILOVER, THIN_MOVE: MOVE}
VOLUMES = {"ext4": ("v1", "thin"), "XFS": ("xfs", "thinxfs")}
LOADS = {load: throughput.LOADS[load] for load in ("write", "append")}
LOADS |= {"overwrite": "Synchronous random 4 KiB overwrites per second"}


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("snapbench") as lab:
        cluster = BenchCluster(lab, measurement)
        add_volume(cluster, "thin", "/dev/ubdc", "--snapshots")
        _measure_writes(measurement, cluster, "ext4")
        _measure_pauses(measurement, cluster)
        cluster.serve_only([])
        add_volume(cluster, "xfs", "/dev/ubdd", "--fs", "xfs", "--accept-risk")
        add_volume(cluster, "thinxfs", "/dev/ubde", "--fs", "xfs", "--accept-risk", "--snapshots")
        _measure_writes(measurement, cluster, "XFS")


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


def _measure_writes(measurement: Measurement, cluster: BenchCluster, fstype: str) -> None:
    """Each turn of the volume with the layer directly follows a snapshot, which is the worst case."""
    names = _, thin = VOLUMES[fstype]
    cluster.gather(names)
    wait_until(lambda: not any(v["comparison"]["equalizing"] for v in cluster.settled().values()), "equal legs", 300, 2)
    epochs = [volume["epoch"] for volume in cluster.settled().values()]
    with events.mounted(cluster.client, [cluster.addresses[name] for name in names]) as points:
        cluster.client.sh('for at; do dd if=/dev/zero of="$at/old" bs=1M count=64 conv=fsync || exit; done', *points)
        for pair in range(-1, PAIRS_PER_RUN * measurement.runs):
            for name, point in list(zip(names, points, strict=True))[:: -1 if pair % 2 else 1]:
                if name == thin:
                    take_snapshot(cluster, name, 1)
                done = cluster.client.command.run(["python3", "-c", throughput.CLIENT, point, *LOADS], timeout_s=120)
                measurement.log(f"{name}: {done.text}")
                for load, rate in json.loads(done.stdout).items() if pair >= 0 else ():  # The first turn warms up.
                    measurement.add(name, LOADS[load], rate)
    if epochs != [volume["epoch"] for volume in cluster.settled().values()]:
        raise LabError("a volume failed over during the measurement")


def table(record: BenchRecord) -> list[str]:
    lines = cases.table(record, (FAILOVER, THIN_FAILOVER, MOVE, THIN_MOVE, TAKING), BASELINES)
    lines += ["", "| Load | File system | After a snapshot | Without the layer | Ratio to that |", "|---" * 5 + "|"]
    for fstype, (plain, thin) in VOLUMES.items():
        for load, ours in record.values.get(thin, {}).items():
            others = record.of(plain, load)
            cells = (load, fstype, spread(ours), spread(others), throughput.paired_ratio(ours, others))
            lines.append(f"| {' | '.join(cells)} |")
    return lines
