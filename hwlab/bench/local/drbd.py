"""The part `drbd`: compares the write rates of a mirror on local disks with those of a plain NFS server on DRBD."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from hwlab.bench import throughput
from hwlab.bench.figures import spread
from hwlab.bench.local.builds import BUILDS, MirrorBuild, builds_in, in_turns
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.cluster.client import degraded
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import wait_until
from hwlab.errors import LabError
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import SAN

WRITES = "local disks and DRBD"
LOADS = ("write", "append")
DRBD_DISK, DRBD_DEVICE = "/dev/ubdc", "/dev/drbd0"
DRBD_PORT = 7788

_START_DRBD = "modprobe drbd && drbdadm create-md --force peer && drbdadm up peer"
# Both disks hold only zeros, so the first synchronization is skipped.
_PROMOTE_DRBD = "drbdadm wait-connect peer && drbdadm new-current-uuid --clear-bitmap peer/0 && drbdadm primary peer"
_REPLICATING = "cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C "


def servers(cluster: BenchCluster) -> tuple[Host, Host]:
    """Returns the primary and the backup node. Both NFS servers run on the second node, as in the part `throughput`."""
    return cluster.nodes[1], cluster.nodes[0]


@contextmanager
def mounted_drbd(cluster: BenchCluster) -> Iterator[str]:
    """Yields the client's mount point. DRBD does not survive a reboot of a server."""
    primary, secondary = servers(cluster)
    start_drbd(primary, secondary)
    point = throughput.start_plain_server(cluster.lab, primary, DRBD_DEVICE)
    yield point
    cluster.client.sh('umount "$1"', point)
    check_drbd(primary)


@contextmanager
def mounted_mirror(cluster: BenchCluster, build: MirrorBuild) -> Iterator[str]:
    """Installs the build, and yields the client's mount point of its mirror."""
    cluster.serve_only([])  # Otherwise a leg is away during the installation, and is then compared in the background.
    cluster.install(build.release)
    cluster.serve_only([build.mirror])
    cluster.gather([build.mirror], servers(cluster)[0])
    before = cluster.settled()[build.mirror]
    with events.mounted(cluster.client, [cluster.addresses[build.mirror]]) as [point]:
        yield point
    after = next(volume for volume in cluster.volumes() if volume["name"] == build.mirror)
    if after["epoch"] != before["epoch"] or degraded(after):
        raise LabError(f"volume {build.mirror} failed over or lost a leg during the measurement")
    if after["comparison"] != before["comparison"] or after["comparison"]["percent"] is not None:
        raise LabError(f"the legs of {build.mirror} were compared during the measurement")


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("localbench") as lab:
        cluster = BenchCluster(lab, measurement)
        for build in reversed(BUILDS):
            build.add_mirror(cluster)
        measure_writes(measurement, cluster)


def measure_writes(measurement: Measurement, cluster: BenchCluster) -> None:
    one_run, (primary, _) = replace(measurement, runs=1), servers(cluster)
    with mounted_drbd(cluster) as plain:
        for build in in_turns(measurement.runs):
            with mounted_mirror(cluster, build) as point:
                mounts = {throughput.HACTL: point, throughput.PLAIN: plain}
                throughput.take_turns(one_run, WRITES + build.suffix, LOADS, primary, cluster.client, mounts)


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
    wait_until(lambda: _REPLICATING in primary.sh("cat /proc/drbd"), "DRBD to replicate")


def check_drbd(primary: Host) -> None:
    if _REPLICATING not in (state := primary.sh("cat /proc/drbd")):
        raise LabError(f"DRBD on {primary.name} does not replicate:\n{state}")


def writes_table(record: BenchRecord) -> list[str]:
    lines = ["| Load | hactl | DRBD | Ratio |", "|---|---|---|---|"]
    for build in builds_in(record):
        for load, ours in record.values.get(f"{WRITES}{build.suffix}: {throughput.HACTL}", {}).items():
            drbd = record.of(f"{WRITES}{build.suffix}: {throughput.PLAIN}", load)
            cells = (load + build.suffix, spread(ours), spread(drbd), throughput.paired_ratio(ours, drbd))
            lines.append(f"| {' | '.join(cells)} |")
    return lines
