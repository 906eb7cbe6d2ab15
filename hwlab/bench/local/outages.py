"""The part `local`: the client pauses of a mirror on local disks, compared with a shared LUN on the same hosts."""

from functools import partial

from hwlab.bench.local.builds import THIS
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import cases, events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.cluster.faults import inject

SHARED, LOCAL = "v1", THIS.mirror
FAILOVER, MOVE = "shared LUN: failover", "shared LUN: planned move"
PRIMARY_DIES, BACKUP_DIES = "local disks: the primary is killed", "local disks: the backup node is killed"
PRIMARY_STOPS, BACKUP_STOPS = "local disks: the primary shuts down", "local disks: the backup node shuts down"
RETURN, LOCAL_MOVE = "local disks: the backup node boots and catches up", "local disks: planned move"
BASELINES = {BACKUP_DIES: FAILOVER, PRIMARY_STOPS: MOVE, BACKUP_STOPS: MOVE, RETURN: MOVE}


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("localbench") as lab:
        cluster = BenchCluster(lab, measurement)
        THIS.add_mirror(cluster)
        for _ in range(measurement.runs):
            cluster.serve_only([SHARED])
            with cluster.loaded([SHARED]) as feed:
                cluster.move(MOVE, SHARED, feed)
            cluster.fail_over(FAILOVER, [SHARED])
            cluster.serve_only([LOCAL])
            _measure_pauses(measurement, cluster)


def _measure_pauses(measurement: Measurement, cluster: BenchCluster) -> None:
    with cluster.loaded([LOCAL]) as feed:
        cluster.move(LOCAL_MOVE, LOCAL, feed)
    cluster.fail_over(PRIMARY_DIES, [LOCAL])
    before = cluster.settled()[LOCAL]
    with cluster.loaded([LOCAL]) as feed:
        run = events.observe(feed, partial(inject, "shut-down", cluster.lab.hosts[before["server"]]))
    cluster.record(PRIMARY_STOPS, run, [before])
    for row, fault in ((BACKUP_DIES, "kill"), (BACKUP_STOPS, "shut-down")):
        before = cluster.settled()[LOCAL]
        with cluster.loaded([LOCAL]) as feed:
            runs = {row: events.observe(feed, partial(inject, fault, cluster.lab.hosts[before["next"]]))}
            if row == BACKUP_STOPS:
                runs[RETURN] = events.observe(feed, cluster.settled, settle_s=0)
        moved = [] if cluster.settled()[LOCAL]["epoch"] == before["epoch"] else ["the volume failed over"]
        for name, run in runs.items():
            events.record(measurement, name, {**run, "problems": run["problems"] + moved})


def table(record: BenchRecord) -> list[str]:
    return cases.table(record, (FAILOVER, MOVE, *BASELINES), BASELINES)
