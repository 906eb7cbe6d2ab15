"""The part `headline`: the client pauses of hactl and of Pacemaker, from the same hosts in one run."""

from functools import partial

from hwlab.bench.figures import spread
from hwlab.bench.local.builds import THIS, MirrorBuild
from hwlab.bench.local.outages import FAILOVER, LOCAL_MOVE, MOVE, PRIMARY_DIES, SHARED
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import events, pacemaker
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.machines.protocols import Host

PEER_FAILOVER, PEER_MOVE = "failover: Pacemaker, fastest settings", "planned move: Pacemaker, fastest settings"
STARTED_S = 6.0
"""By then, udev has handled the devices of a volume that has just started."""
VIRTUAL = ", timing `virtual`"
VIRTUAL_TIMING = ("overdue_ms=5000", "lease_ms=5900", "daemon_hang_ms=6000")
STORAGE = {"local disks": (PRIMARY_DIES, LOCAL_MOVE), "a shared LUN": (FAILOVER, MOVE)}


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("headline") as lab:
        cluster = BenchCluster(lab, measurement)
        THIS.add_mirror(cluster)
        for _ in range(measurement.runs):
            measure_pauses(cluster, THIS, "")
        cluster.hactl("config", "set", *VIRTUAL_TIMING)
        for _ in range(measurement.runs):
            measure_pauses(cluster, THIS, VIRTUAL)
        cluster.serve_only([])
        peer = pacemaker.Pacemaker(lab)
        peer.start()
        for _ in range(measurement.runs):
            _measure_peer(measurement, peer, cluster.client)


def measure_pauses(cluster: BenchCluster, build: MirrorBuild, suffix: str, moves: int = 1) -> None:
    cluster.install(build.release)
    for name, (failover, move) in zip((build.mirror, SHARED), STORAGE.values(), strict=True):
        cluster.serve_only([name])
        with cluster.loaded([name]) as feed:
            for settle_s in (STARTED_S, *[events.SETTLE_S] * (moves - 1)):
                cluster.move(move + suffix, name, feed, settle_s=settle_s)
        cluster.fail_over(failover + suffix, [name])
    cluster.settled()


def _measure_peer(measurement: Measurement, peer: pacemaker.Pacemaker, client: Host) -> None:
    for row in (PEER_MOVE, PEER_FAILOVER):
        active = peer.settled()
        with events.mounted(client, [pacemaker.ADDRESS]) as points, events.load(client, points) as feed:
            run = events.observe(feed, partial(peer.move, active) if row == PEER_MOVE else active.power.off)
        events.record(measurement, row, {**run, "problems": run["problems"] + peer.problems()})


def table(record: BenchRecord) -> list[str]:
    setups = {
        f"hactl on {storage}, timing `{timing}`": (failover + suffix, move + suffix)
        for timing, suffix in (("virtual", VIRTUAL), ("physical", ""))
        for storage, (failover, move) in STORAGE.items()
    }
    setups["Tuned Pacemaker on a shared LUN"] = PEER_FAILOVER, PEER_MOVE
    lines = ["| Client pause | Failover, ms | Planned move, ms | Valid runs |", "|---" * 4 + "|"]
    for title, rows in setups.items():
        lines.append(f"| {title} | {' | '.join(spread(record.of(row)) for row in rows)} | {record.valid_runs(*rows)} |")
    return lines
