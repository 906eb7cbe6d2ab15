"""Compares the steady throughput of a volume with that of a plain kernel NFS server.

Both servers use the same node, partition, file system and client. For the plain server, the volume is stopped, its
primary mounts the partition with default options, and nfs-utils exports it on the node's own address.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from itertools import groupby
from statistics import median

from hwlab.bench.figures import spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.cluster import setup
from hwlab.errors import LabError
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import HostRole, LabVolume

TOPOLOGIES = {"ext4": "throughput", "XFS": "throughputxfs"}
HACTL, PLAIN = "hactl", "plain"
RUNS_FACTOR = 2
"""Two runs of one server differ by up to a third in the lab, so this part makes more runs than the others."""

# Runs on the client. The read finds the file in the server's cache, so that a slow disk cannot hide the network path.
LOADS = """
import json, os, sys, tempfile, time
os.chdir(tempfile.mkdtemp(dir=sys.argv[1]))
MIB, SIZE_MIB, WINDOW_S = 1 << 20, 128, 1.5
chunk = os.urandom(MIB)
def write():
    with open("large", "wb", buffering=0) as file:
        written = sum(file.write(chunk) for _ in range(SIZE_MIB))
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return written / MIB
def read():
    with open("large", "rb", buffering=0) as file:
        return sum(map(len, iter(lambda: file.read(MIB), b""))) / MIB
def repeat(action):
    count, end_s = 0, time.monotonic() + WINDOW_S
    while time.monotonic() < end_s:
        action(count)
        count += 1
    return count
def append():
    fd = os.open("log", os.O_CREAT | os.O_WRONLY | os.O_DSYNC)
    count = repeat(lambda _: os.write(fd, chunk[:4096]))
    os.close(fd)
    return count
def create(number):
    fd = os.open(str(number), os.O_CREAT | os.O_WRONLY)
    os.write(fd, chunk[:4096])
    os.close(fd)
def rate(load):
    began_s = time.monotonic()
    return load() / (time.monotonic() - began_s)
print(json.dumps({
    "Sequential write, MiB/s": rate(write), "Sequential read, MiB/s": rate(read),
    "Synchronous 4 KiB writes per second": rate(append), "Files created per second": rate(lambda: repeat(create)),
}))
os.unlink("large")
"""

# The plain server gets the kernel's defaults for the two settings that hactld changes for the whole host.
START_PLAIN = """set -e
sysctl -q fs.leases-enable=1 fs.xfs.xfssyncd_centisecs=3000
mkdir -p /mnt/plain /run/rpc_pipefs /var/lib/nfs/nfsdcld
mount "$1" /mnt/plain
mount -t nfsd nfsd /proc/fs/nfsd
mount -t rpc_pipefs sunrpc /run/rpc_pipefs
exportfs -o rw,sync,fsid=0,no_subtree_check,no_root_squash "$2:/mnt/plain/export"
systemd-run --quiet --unit=plain-nfsdcld --property=Type=forking nfsdcld
systemd-run --quiet --unit=plain-mountd --property=Type=forking rpc.mountd --no-nfs-version 2 --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 8
grep -q Y /proc/fs/nfsd/v4_end_grace || echo Y > /proc/fs/nfsd/v4_end_grace
"""
STOP_PLAIN = """set -e
rpc.nfsd 0
exportfs -ua
exportfs -f
systemctl stop plain-mountd plain-nfsdcld
umount /proc/fs/nfsd /run/rpc_pipefs /mnt/plain
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerPair:
    lab: Lab
    volume: LabVolume
    node: Host
    client: Host

    @classmethod
    def of(cls, lab: Lab) -> "ServerPair":
        """The lab's volume must be served."""
        volume = lab.topology.volume
        if volume is None:
            raise LabError(f"topology {lab.topology.name} has no [volume]")
        node = lab.hosts[_primary(lab, volume)]
        return cls(lab=lab, volume=volume, node=node, client=lab.with_role(HostRole.CLIENT)[0])

    def run_loads(self) -> dict[str, float]:
        done = self.client.command.run(["python3", "-c", LOADS, self.volume.mount_point], timeout_s=120)
        rates: dict[str, float] = json.loads(done.stdout)
        return rates

    @contextmanager
    def plain_server(self) -> Iterator[None]:
        """A stopped volume stays reserved for its last primary, so that node can still write to it."""
        name, network = self.volume.name, self.lab.topology.client_network
        device = self.node.sh('findmnt --noheadings --output SOURCE "/srv/$1"', name)
        self._unmount()
        self.node.sh('hactl volume stop "$1"', name)
        self.node.sh(START_PLAIN, device, self.client.addresses[network])
        setup.mount(self.client, replace(self.volume, address=self.node.addresses[network]))
        yield
        self._unmount()
        self.node.sh(STOP_PLAIN + 'hactl volume start "$1"', name)
        if _primary(self.lab, self.volume) != self.node.name:
            self.node.sh('hactl volume move "$1" "$2"', name, self.node.name)
        setup.mount(self.client, self.volume)

    def _unmount(self) -> None:
        self.client.command.run(["umount", self.volume.mount_point])


def _primary(lab: Lab, volume: LabVolume) -> str:
    volumes = setup.status(lab.with_role(HostRole.NODE)).get("volumes", [])
    for each in volumes:
        if each["name"] == volume.name and each["server"]:
            return str(each["server"])
    raise LabError(f"volume {volume.name} is not served")


def order(runs: int) -> list[str]:
    """Each server goes first in every second pair. That cancels a drift, and halves the number of switches."""
    return [server for run in range(runs) for server in ((PLAIN, HACTL) if run % 2 else (HACTL, PLAIN))]


def compare(measurement: Measurement, file_system: str, pair: ServerPair) -> None:
    def run(server: str) -> None:
        rates = pair.run_loads()
        measurement.log(f"{file_system}, {server}: {', '.join(f'{rate:.0f}' for rate in rates.values())}")
        for load, rate in rates.items():
            measurement.add(f"{file_system}: {server}", load, rate)

    for server, runs in groupby(order(RUNS_FACTOR * measurement.runs)):
        with pair.plain_server() if server == PLAIN else nullcontext():
            pair.run_loads()  # A server's first run pays for its threads, and competes with the end of the switch.
            for _ in runs:
                run(server)


def measure(measurement: Measurement) -> None:
    for file_system, topology in TOPOLOGIES.items():
        with measurement.new_lab(topology) as lab:
            setup.serve(lab, measurement.log)
            compare(measurement, file_system, ServerPair.of(lab))


def table(record: BenchRecord) -> list[str]:
    lines = ["| Load | File system | hactl | Plain server | Ratio |", "|---|---|---|---|---|"]
    for file_system in TOPOLOGIES:
        for load, ours in record.values.get(f"{file_system}: {HACTL}", {}).items():
            plain = record.of(f"{file_system}: {PLAIN}", load)
            ratio = f"{median(ours) / median(plain):.2f}" if plain else "-"
            lines.append(f"| {load} | {file_system} | {spread(ours)} | {spread(plain)} | {ratio} |")
    return lines
