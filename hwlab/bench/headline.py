"""The part `headline`: all figures of the README, from the same hosts in one run."""

from hwlab.bench import local_disks
from hwlab.bench.figures import ratio, spread
from hwlab.bench.local_disks import FAILOVER, LOCAL, LOCAL_MOVE, MOVE, PRIMARY_DIES, SHARED
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import pacemaker, peer
from hwlab.bench.pauses.cluster import BenchCluster

TUNED = "Pacemaker, fastest settings"
STARTED_S = 6.0
"""By then, udev has handled the devices of a volume that has just started."""
ROWS = {
    "hactl on local disks": (PRIMARY_DIES, LOCAL_MOVE),
    "hactl on a shared LUN": (FAILOVER, MOVE),
    "Tuned Pacemaker on a shared LUN": (f"{peer.FAILOVER}: {TUNED}", f"{peer.MOVE}: {TUNED}"),
}


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("headline") as lab:
        cluster = BenchCluster(lab, measurement)
        local_disks.add_mirror(cluster)
        for _ in range(measurement.runs):
            for name, failover, move in ((SHARED, FAILOVER, MOVE), (LOCAL, PRIMARY_DIES, LOCAL_MOVE)):
                cluster.serve_only([name])
                with cluster.loaded([name]) as feed:
                    cluster.move(move, name, feed, settle_s=STARTED_S)
                cluster.fail_over(failover, [name])
        cluster.settled()
        local_disks.measure_writes(measurement, cluster)
        cluster.serve_only([])
        other = pacemaker.Pacemaker(lab)
        other.start(peer.PEERS[TUNED])
        for _ in range(measurement.runs):
            peer.measure_peer(measurement, TUNED, other, cluster.client)


def table(record: BenchRecord) -> list[str]:
    lines = ["| Client pause | Failover, ms | Ratio | Planned move, ms | Ratio | Valid runs |", "|---" * 6 + "|"]
    for title, rows in ROWS.items():
        pairs = zip(map(record.of, rows), map(record.of, (FAILOVER, MOVE)), strict=True)
        cells = " | ".join(f"{spread(values)} | {ratio(values, shared)}" for values, shared in pairs)
        lines.append(f"| {title} | {cells} | {' and '.join(map(record.valid_runs, rows))} |")
    return [*lines, "", *local_disks.writes_table(record)]
