"""The part `headline`: the client pauses of the README, from the same hosts in one run."""

from hwlab.bench.figures import ratio, spread
from hwlab.bench.local.builds import BUILDS, THIS, MirrorBuild, builds_in, in_turns
from hwlab.bench.local.outages import FAILOVER, LOCAL_MOVE, MOVE, PRIMARY_DIES, SHARED
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import pacemaker, peer
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.bench.pauses.events import SETTLE_S

TUNED = "Pacemaker, fastest settings"
STARTED_S = 6.0
"""By then, udev has handled the devices of a volume that has just started."""
VIRTUAL = ", timing `virtual`"
VIRTUAL_TIMING = ("overdue_ms=5000", "lease_ms=5900", "daemon_hang_ms=6000")
STORAGE = {"local disks": (PRIMARY_DIES, LOCAL_MOVE), "a shared LUN": (FAILOVER, MOVE)}


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("headline") as lab:
        cluster = BenchCluster(lab, measurement)
        for build in reversed(BUILDS):
            build.add_mirror(cluster)
        for build in in_turns(measurement.runs):
            measure_pauses(cluster, build, build.suffix)
        cluster.install(THIS.release)
        cluster.hactl("config", "set", *VIRTUAL_TIMING)
        for _ in range(measurement.runs):
            measure_pauses(cluster, THIS, VIRTUAL)
        cluster.serve_only([])
        other = pacemaker.Pacemaker(lab)
        other.start(peer.PEERS[TUNED])
        for _ in range(measurement.runs):
            peer.measure_peer(measurement, TUNED, other, cluster.client)


def measure_pauses(cluster: BenchCluster, build: MirrorBuild, suffix: str, moves: int = 1) -> None:
    cluster.install(build.release)
    for name, (failover, move) in zip((build.mirror, SHARED), STORAGE.values(), strict=True):
        cluster.serve_only([name])
        with cluster.loaded([name]) as feed:
            for settle_s in (STARTED_S, *[SETTLE_S] * (moves - 1)):
                cluster.move(move + suffix, name, feed, settle_s=settle_s)
        cluster.fail_over(failover + suffix, [name])
    cluster.settled()


def table(record: BenchRecord) -> list[str]:
    """A ratio refers to the shared LUN with the same build and timing."""

    def line(title: str, rows: tuple[str, str], suffix: str = "") -> list[str]:
        ours, shared = ([row + suffix for row in each] for each in (rows, (FAILOVER, MOVE)))
        pairs = zip(map(record.of, ours), map(record.of, shared), strict=True)
        cells = " | ".join(f"{spread(values)} | {ratio(values, reference)}" for values, reference in pairs)
        was_run = not record.attempts.keys().isdisjoint(ours)
        return [f"| {title} | {cells} | {record.valid_runs(*ours)} |"] * was_run

    lines = ["| Client pause | Failover, ms | Ratio | Planned move, ms | Ratio | Valid runs |", "|---" * 6 + "|"]
    for suffix in (THIS.suffix, VIRTUAL, builds_in(record)[1].suffix):
        for storage, rows in STORAGE.items():
            lines += line(f"hactl on {storage}{suffix}", rows, suffix)
    lines += line("Tuned Pacemaker on a shared LUN", (f"{peer.FAILOVER}: {TUNED}", f"{peer.MOVE}: {TUNED}"))
    return lines
