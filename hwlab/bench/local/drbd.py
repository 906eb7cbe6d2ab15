"""Sets up a plain NFS server on DRBD, with one file system directly on it, and one in an LVM thin pool."""

import tempfile
from collections.abc import Sequence
from pathlib import Path

from hwlab.bench import throughput
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import wait_until
from hwlab.errors import LabError
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import SAN

_DEVICES = _PLAIN_DEVICE, _THIN_DEVICE = "/dev/drbd0", "/dev/drbd1"
_PORT = 7788

_START = "modprobe drbd && drbdadm create-md --force all && drbdadm up all"
# Both disks hold only zeros, so the first synchronization is skipped.
_PROMOTE = "drbdadm wait-connect all && drbdadm new-current-uuid --clear-bitmap all && drbdadm primary all"
_REPLICATING = "cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C "
_ADD_THIN_POOL = """set -e
vgcreate -q --devices "$1" peer "$1"
lvcreate -q --devices "$1" --monitor n --type thin-pool --extents 95%FREE --name pool peer
lvcreate -q --devices "$1" --monitor n --thin --virtualsize 5G --name data peer/pool
mkfs.ext4 -q -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 /dev/peer/data
mkdir /mnt/plain/export/thin
mount /dev/peer/data /mnt/plain/export/thin
exportfs -o rw,sync,no_subtree_check,no_root_squash "$2:/mnt/plain/export/thin"
lvcreate -q --devices "$1" --monitor n --snapshot --name old peer/data
"""
_TAKE_SNAPSHOT = """set -e
lvremove -q --devices "$1" --yes peer/old
lvcreate -q --devices "$1" --monitor n --snapshot --name old peer/data
"""


def servers(cluster: BenchCluster) -> tuple[Host, Host]:
    """Returns the primary and the backup node. Both NFS servers run on the second node, as in the part `throughput`."""
    return cluster.nodes[1], cluster.nodes[0]


def serve(cluster: BenchCluster, disks: Sequence[str]) -> tuple[str, str]:
    """Returns the client's directories without and with snapshots. They do not survive a reboot of a server."""
    primary, secondary = servers(cluster)
    _replicate(primary, secondary, disks)
    point = throughput.start_plain_server(cluster.lab, primary, _PLAIN_DEVICE)
    client = cluster.client.addresses[cluster.lab.topology.client_network]
    primary.sh(_ADD_THIN_POOL, _THIN_DEVICE, client, timeout_s=180)
    return point, f"{point}/thin"


def take_snapshot(cluster: BenchCluster) -> None:
    servers(cluster)[0].sh(_TAKE_SNAPSHOT, _THIN_DEVICE, timeout_s=60)


def _replicate(primary: Host, secondary: Host, disks: Sequence[str]) -> None:
    """Uses the storage network, protocol C and otherwise the default settings."""
    nodes = (primary, secondary)
    with tempfile.TemporaryDirectory() as work:
        install_packages(nodes, ["drbd-utils"], Path(work))

    def resource(number: int) -> str:
        hosts = "".join(f" on {node.name} {{ address {node.addresses[SAN]}:{_PORT + number}; }}" for node in nodes)
        settings = f"net {{ protocol C; }} device {_DEVICES[number]}; disk {disks[number]}; meta-disk internal;"
        return f"resource peer{number} {{ {settings}{hosts} }}\n"

    # This file replaces Debian's, which would have drbdadm report the installation to its vendor.
    config = "global { usage-count no; }\n" + "".join(map(resource, range(len(_DEVICES))))

    def start(node: Host) -> None:
        node.command.put({"/etc/drbd.conf": config.encode()})
        node.sh(_START)

    in_parallel(start, nodes)
    primary.sh(_PROMOTE)
    wait_until(lambda: primary.sh("cat /proc/drbd").count(_REPLICATING) == len(_DEVICES), "DRBD to replicate")


def check(cluster: BenchCluster) -> None:
    if (state := servers(cluster)[0].sh("cat /proc/drbd")).count(_REPLICATING) != len(_DEVICES):
        raise LabError(f"DRBD does not replicate:\n{state}")
