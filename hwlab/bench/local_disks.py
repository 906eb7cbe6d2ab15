"""The part `local`: a mirror on local disks, compared with a shared LUN and with DRBD on the same hosts."""

import tempfile
from functools import partial
from pathlib import Path

from hwlab.bench import throughput
from hwlab.bench.figures import spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import cases, events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.cluster.client import degraded
from hwlab.cluster.faults import inject
from hwlab.cluster.packages import install_packages
from hwlab.errors import LabError
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import SAN

SHARED, LOCAL = "v1", "local"
FAILOVER, MOVE = "shared LUN: failover", "shared LUN: planned move"
PRIMARY_DIES, BACKUP_DIES = "local disks: the primary is killed", "local disks: the backup node is killed"
PRIMARY_STOPS, BACKUP_STOPS = "local disks: the primary shuts down", "local disks: the backup node shuts down"
RETURN, LOCAL_MOVE = "local disks: the backup node boots and catches up", "local disks: planned move"
BASELINES = {BACKUP_DIES: FAILOVER, PRIMARY_STOPS: MOVE, BACKUP_STOPS: MOVE, RETURN: MOVE}
WRITES = "local disks and DRBD"
LOADS = ("write", "append")
HACTL_DISK, DRBD_DISK, DRBD_DEVICE = "/dev/ubdb", "/dev/ubdc", "/dev/drbd0"
DRBD_PORT = 7788

_START_DRBD = "modprobe drbd && drbdadm create-md --force peer && drbdadm up peer"
# Both disks hold only zeros, so the first synchronization is skipped.
_PROMOTE_DRBD = "drbdadm wait-connect peer && drbdadm new-current-uuid --clear-bitmap peer/0 && drbdadm primary peer"
_REPLICATING = "cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C "


def add_mirror(cluster: BenchCluster) -> None:
    *servers, third = cluster.nodes
    legs = [f"{node.name}:{HACTL_DISK}" for node in servers]
    network = str(cluster.lab.topology.networks[SAN])
    cluster.add_volume(LOCAL, [], *legs, "--witness", third.name, "--storage-network", network)


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("localbench") as lab:
        cluster = BenchCluster(lab, measurement)
        add_mirror(cluster)
        for _ in range(measurement.runs):
            cluster.serve_only([SHARED])
            with cluster.loaded([SHARED]) as feed:
                cluster.move(MOVE, SHARED, feed)
            cluster.fail_over(FAILOVER, [SHARED])
            cluster.serve_only([LOCAL])
            _measure_pauses(measurement, cluster)
        measure_writes(measurement, cluster)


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


def measure_writes(measurement: Measurement, cluster: BenchCluster) -> None:
    """Both NFS servers run on the second node, as in the part `throughput`."""
    secondary, primary = cluster.nodes[:2]
    start_drbd(primary, secondary)
    plain = throughput.start_plain_server(cluster.lab, primary, DRBD_DEVICE)
    if cluster.settled()[LOCAL]["server"] != primary.name:
        cluster.hactl("volume", "move", LOCAL, primary.name)
    before = cluster.settled()[LOCAL]
    with events.mounted(cluster.client, [cluster.addresses[LOCAL]]) as [point]:
        mounts = {throughput.HACTL: point, throughput.PLAIN: plain}
        throughput.take_turns(measurement, WRITES, LOADS, primary, cluster.client, mounts)
    cluster.client.sh('umount "$1"', plain)
    check_drbd(primary)
    after = next(volume for volume in cluster.volumes() if volume["name"] == LOCAL)
    if after["epoch"] != before["epoch"] or degraded(after):
        raise LabError(f"volume {LOCAL} failed over or lost a leg during the measurement")


def start_drbd(primary: Host, secondary: Host) -> None:
    """Replicates DRBD_DISK over the storage network, with protocol C and otherwise with the default settings."""
    nodes = (primary, secondary)
    with tempfile.TemporaryDirectory() as work:
        install_packages(nodes, ["drbd-utils"], Path(work))
    hosts = "".join(f"    on {node.name} {{ address {node.addresses[SAN]}:{DRBD_PORT}; }}\n" for node in nodes)
    settings = f"    net {{ protocol C; }}\n    device {DRBD_DEVICE};\n    disk {DRBD_DISK};\n    meta-disk internal;\n"
    # This file replaces Debian's, which would have drbdadm report the installation to its vendor.
    config = f"global {{ usage-count no; }}\nresource peer {{\n{settings}{hosts}}}\n"

    def start(node: Host) -> None:
        node.command.put({"/etc/drbd.conf": config.encode()})
        node.sh(_START_DRBD)

    in_parallel(start, nodes)
    primary.sh(_PROMOTE_DRBD)
    check_drbd(primary)


def check_drbd(primary: Host) -> None:
    if _REPLICATING not in (state := primary.sh("cat /proc/drbd")):
        raise LabError(f"DRBD on {primary.name} does not replicate:\n{state}")


def table(record: BenchRecord) -> list[str]:
    return cases.table(record, (FAILOVER, MOVE, *BASELINES), BASELINES)


def writes_table(record: BenchRecord) -> list[str]:
    lines = ["| Load | hactl | DRBD | Ratio |", "|---|---|---|---|"]
    for load, ours in record.values.get(f"{WRITES}: {throughput.HACTL}", {}).items():
        drbd = record.of(f"{WRITES}: {throughput.PLAIN}", load)
        cells = (load, spread(ours), spread(drbd), throughput.paired_ratio(ours, drbd))
        lines.append(f"| {' | '.join(cells)} |")
    return lines
