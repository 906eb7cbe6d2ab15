"""Compares the steady throughput of a volume with that of a plain kernel NFS server.

The speed of the lab drifts by a third within a minute. So both servers run at the same time, and one client uses them
in turns of a few seconds. Only the two rates of such a pair are compared.

Each server has a LUN of its own, and both run on the second node. On a machine with two cores, that guest shares its
core with the target and the client, so CPU time counts in full. A guest on the other core sees random delays of up to
20 ms if the machine is itself virtual.
"""

import json
import math
import random
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from statistics import median

from hwlab.bench.figures import spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.cluster import setup
from hwlab.errors import LabError
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import HostRole, LabVolume

HACTL, PLAIN, UNDELEGATED = "hactl", "plain", "plain without delegations"
PAIRS_PER_RUN = 4
WRITE_GOAL, PAIRS_MAX = 0.95, 100
"""Sequential writes on the default file system are repeated until their interval lies on one side of this ratio."""
LOADS = {
    "write": "Sequential write, MiB/s",
    "read": "Sequential read, MiB/s",
    "append": "Synchronous 4 KiB writes per second",
    "create": "Files created per second",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparedVolume:
    topology: str
    loads: tuple[str, ...] = tuple(LOADS)


VOLUMES = {
    "ext4": ComparedVolume(topology="throughput"),
    "ext4 with `async_holes`": ComparedVolume(topology="throughputasync", loads=("write",)),
    "XFS": ComparedVolume(topology="throughputxfs"),
}

# Runs on the client. The read finds the file in the server's cache, so that a slow disk cannot hide the network path.
# The large file gets the same blocks each time, because the first write to a block of the lab's sparse LUN is slower.
CLIENT = """
import json, os, sys, tempfile, time
mount, *loads = sys.argv[1:]
os.chdir(tempfile.mkdtemp(dir=mount))
large = os.path.join(mount, "large")
MIB, SIZE_MIB, WINDOW_S = 1 << 20, 128, 1.5
chunk = os.urandom(MIB)
def write():
    with open(large, "wb", buffering=0) as file:
        written = sum(file.write(chunk) for _ in range(SIZE_MIB))
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return written / MIB
def read():
    with open(large, "rb", buffering=0) as file:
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
def create_one(number):
    fd = os.open(str(number), os.O_CREAT | os.O_WRONLY)
    os.write(fd, chunk[:4096])
    os.close(fd)
def create():
    return repeat(create_one)
def rate(load):
    began_s = time.monotonic()
    return globals()[load]() / (time.monotonic() - began_s)
print(json.dumps({load: rate(load) for load in loads}))
os.unlink(large)
"""

# The plain server gives delegations. The read-only mount keeps hactld from restoring the setting meanwhile.
_LEASES = "/proc/sys/fs/leases-enable"
ALLOW_DELEGATIONS = f"""touch /run/leases && mount --bind {_LEASES} /run/leases &&
mount --bind -o ro {_LEASES} {_LEASES} && echo 1 > /run/leases"""
REFUSE_DELEGATIONS = f"echo 0 > /run/leases && umount {_LEASES} /run/leases"

# Arguments: the file system, the device and the client. Like hactl, mkfs leaves no work to the mounted file system.
# hactld will shorten the interval of XFS's log worker for the whole host. This mount escapes that, because its worker
# first runs after two hours.
START_PLAIN = """set -e
sysctl -q fs.xfs.xfssyncd_centisecs=720000
case $1 in
ext4) mkfs.ext4 -q -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 "$2" ;;
xfs) mkfs.xfs -q -K "$2" ;;
esac
mkdir -p /mnt/plain /run/rpc_pipefs /var/lib/nfs/nfsdcld
mount "$2" /mnt/plain
sysctl -q fs.xfs.xfssyncd_centisecs=3000
mkdir /mnt/plain/export
mount -t nfsd nfsd /proc/fs/nfsd
mount -t rpc_pipefs sunrpc /run/rpc_pipefs
exportfs -o rw,sync,fsid=0,no_subtree_check,no_root_squash "$3:/mnt/plain/export"
systemd-run --quiet --unit=plain-nfsdcld --property=Type=forking nfsdcld
systemd-run --quiet --unit=plain-mountd --property=Type=forking rpc.mountd --no-nfs-version 2 --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 8
echo Y > /proc/fs/nfsd/v4_end_grace || grep -q Y /proc/fs/nfsd/v4_end_grace
"""


def _volume(lab: Lab) -> LabVolume:
    if lab.topology.volume is None:
        raise LabError(f"topology {lab.topology.name} has no [volume]")
    return lab.topology.volume


def start_plain_server(lab: Lab, node: Host, device: str) -> str:
    """Returns where the client has mounted it."""
    volume, network, client = _volume(lab), lab.topology.client_network, lab.with_role(HostRole.CLIENT)[0]
    node.sh(START_PLAIN, volume.fs, device, client.addresses[network])
    plain = replace(volume, address=node.addresses[network], mount_point="/mnt/plain")
    setup.mount(client, plain)
    return plain.mount_point


def _primary(lab: Lab, volume: LabVolume) -> str:
    for each in setup.status(lab.with_role(HostRole.NODE)).get("volumes", []):
        if each["name"] == volume.name and each["server"]:
            return str(each["server"])
    raise LabError(f"volume {volume.name} is not served")


def turns(servers: Collection[str]) -> list[str]:
    """A random order keeps the aftermath of one turn from always falling on the same server."""
    return random.sample(sorted(servers), len(servers))


def is_decided(ours: Sequence[float], plain: Sequence[float]) -> bool:
    interval = _interval(_ratios(ours, plain))
    return len(ours) >= PAIRS_MAX or (interval is not None and not interval[0] < WRITE_GOAL <= interval[1])


def compare(measurement: Measurement, name: str, lab: Lab) -> None:
    volume, node, client = _volume(lab), lab.with_role(HostRole.NODE)[1], lab.with_role(HostRole.CLIENT)[0]
    if _primary(lab, volume) == node.name:  # The volume must not be mounted there while the plain server starts.
        node.sh('hactl volume move "$1"', volume.name)
    mounts = {HACTL: volume.mount_point, PLAIN: start_plain_server(lab, node, lab.disks[PLAIN].device)}
    if "create" in VOLUMES[name].loads:
        mounts[UNDELEGATED] = mounts[PLAIN]
    node.sh('hactl volume move "$1" "$2"', volume.name, node.name)
    take_turns(measurement, name, VOLUMES[name].loads, node, client, mounts)
    pair = {server: mounts[server] for server in (HACTL, PLAIN)}
    while name == "ext4" and not is_decided(*(measurement.values[f"{name}: {each}"][LOADS["write"]] for each in pair)):
        take_turns(measurement, name, ["write"], node, client, pair)
    if _primary(lab, volume) != node.name:
        raise LabError(f"volume {volume.name} failed over during the measurement")


def take_turns(
    measurement: Measurement, name: str, loads: Sequence[str], node: Host, client: Host, mounts: Mapping[str, str]
) -> None:
    """All servers run on `node`. `mounts` has the client's mount point of each."""

    def run(server: str) -> dict[str, float]:
        if server == PLAIN:
            node.sh(ALLOW_DELEGATIONS)
        done = client.command.run(["python3", "-c", CLIENT, mounts[server], *loads], timeout_s=120)
        if server == PLAIN:
            node.sh(REFUSE_DELEGATIONS)
        rates: dict[str, float] = json.loads(done.stdout)
        return rates

    for server in mounts:  # The first run pays for nfsd's threads, and for memory that the guests have not touched yet.
        run(server)
    for _ in range(PAIRS_PER_RUN * measurement.runs):
        for server in turns(mounts):
            rates = run(server)
            measurement.log(f"{name}, {server}: {', '.join(f'{load} {rate:.0f}' for load, rate in rates.items())}")
            for load, rate in rates.items():
                measurement.add(f"{name}: {server}", LOADS[load], rate)


def measure(measurement: Measurement) -> None:
    for name, compared in VOLUMES.items():
        with measurement.new_lab(compared.topology) as lab:
            setup.serve(lab, measurement.log)
            compare(measurement, name, lab)


def _ratios(ours: Sequence[float], plain: Sequence[float]) -> list[float]:
    return sorted(one / other for one, other in zip(ours, plain, strict=False))


def _interval(ratios: Sequence[float]) -> tuple[float, float] | None:
    """It assumes no distribution: each ratio lies below the true median with a probability of one half."""
    count, outside = len(ratios), 0
    while sum(math.comb(count, below) for below in range(outside + 1)) <= 0.025 * 2**count:
        outside += 1
    return (ratios[outside - 1], ratios[-outside]) if outside else None


def paired_ratio(ours: Sequence[float], plain: Sequence[float]) -> str:
    """The median of the pairs' ratios, and its 95 % confidence interval if there are enough pairs for one."""
    if not (ratios := _ratios(ours, plain)):
        return "-"
    interval = _interval(ratios)
    return f"{median(ratios):.2f}" + (f" ({interval[0]:.2f} to {interval[1]:.2f})" if interval else "")


def table(record: BenchRecord) -> list[str]:
    lines = ["| Load | File system | hactl | Plain server | Ratio to that server |", "|---|---|---|---|---|"]
    for name in VOLUMES:
        for load, ours in record.values.get(f"{name}: {HACTL}", {}).items():
            references = {load: PLAIN}
            if load == LOADS["create"]:
                references = {load: UNDELEGATED, "The same, if the plain server grants delegations": PLAIN}
            for title, server in references.items():
                plain = record.of(f"{name}: {server}", load)
                lines.append(f"| {title} | {name} | {spread(ours)} | {spread(plain)} | {paired_ratio(ours, plain)} |")
    return lines
