"""Further NFS clients on the lab's client host, each with its own IP address and NFS client identity.

Each client is a network namespace. An NFS mount keeps the network namespace in which it was made, so all mounts are
visible on the host itself. Any process there acts as a client by using the files below that client's `mount_point`.
The kernel keeps the caches, opens and locks of the clients apart, as if they were different machines.
"""

import ipaddress
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass

from hwlab.errors import LabError
from hwlab.machines.protocols import Share, Stage

MOUNTS = "/run/extra"
FIRST_HOST = 100
"""The clients' addresses start at this host number of the client network. The topologies use lower numbers."""
TIMEOUT_S = 180.0

# `ip netns exec` shows the namespace's own sysfs. `nsenter` leaves the mount namespace alone, so the mount stays.
ADD = f"""
set -e
link=$1 source=$2 options=$3; shift 3
modprobe nfsv4
while [ $# -gt 0 ]; do
    name=$1 address=$2; shift 2
    ip netns add $name
    ip link add link $link name $name netns $name type macvlan mode bridge
    ip netns exec $name sh -ec "printf $name >/sys/fs/nfs/net/nfs_client/identifier
        printf 'addr add $address dev $name\\nlink set $name up\\nlink set lo up\\n' | ip -batch -"
    mkdir -p {MOUNTS}/$name
    nsenter --net=/run/netns/$name mount -t nfs -o $options,hard $source {MOUNTS}/$name
done
"""
# Deleting the link frees the address even if a mount that cannot reach its server keeps the namespace alive.
REMOVE = f"""
for name; do
    [ -e /run/netns/$name ] || continue
    tc -n $name qdisc delete dev $name root 2>/dev/null
    timeout -s KILL 10 umount -ci {MOUNTS}/$name || umount -cifl {MOUNTS}/$name
    ip -n $name link delete $name
    ip netns delete $name
done
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExtraClient:
    """`name` names the network namespace and its interface, and is part of the NFS client identity."""

    name: str
    address: ipaddress.IPv4Interface

    @property
    def mount_point(self) -> str:
        return f"{MOUNTS}/{self.name}"


def plan(share: Share, count: int) -> list[ExtraClient]:
    """Returns the names and addresses of `count` clients. Raises LabError if the client network is too small."""
    network = ipaddress.IPv4Interface(share.contender_address).network
    if FIRST_HOST + count >= network.num_addresses:
        raise LabError(f"the network {network} has no room for {count} further clients")
    addresses = (f"{network[FIRST_HOST + number]}/{network.prefixlen}" for number in range(count))
    return [
        ExtraClient(name=f"extra{number}", address=ipaddress.IPv4Interface(address))
        for number, address in enumerate(addresses)
    ]


def extra_clients(stage: Stage, count: int) -> AbstractContextManager[Sequence[ExtraClient]]:
    """Mounts the served volume on `count` new clients. They replace any that an interrupted run left behind."""
    _run(stage, f"set -- $(ls /run/netns | grep ^extra); {REMOVE}")
    return mounted(stage, stage.share, plan(stage.share, count))


@contextmanager
def mounted(stage: Stage, share: Share, clients: Sequence[ExtraClient]) -> Iterator[Sequence[ExtraClient]]:
    pairs = [word for client in clients for word in (client.name, str(client.address))]
    try:
        _run(stage, ADD, share.client_link, share.source, share.options, *pairs)
        yield clients
    finally:
        with suppress(LabError):
            _run(stage, REMOVE, *(client.name for client in clients))


def switch_off(stage: Stage, client: ExtraClient) -> None:
    """Silences a client. It neither unmounts nor closes its connection, as if it had lost power.

    Its packets are dropped. With its link down, a client in a network namespace would fail its requests instead of
    repeating them (`fatal_neterrors` in nfs(5))."""
    _run(stage, 'tc -n "$1" qdisc replace dev "$1" root netem loss 100%', client.name)


def switch_on(stage: Stage, client: ExtraClient) -> None:
    """Reconnects a client, which then recovers its state at its next request."""
    _run(stage, 'tc -n "$1" qdisc replace dev "$1" root netem loss 0%', client.name)


def _run(stage: Stage, script: str, *arguments: str) -> None:
    done = stage.exec(stage.client, ["sh", "-c", script, "sh", *arguments], timeout_s=TIMEOUT_S)
    if done.status != 0:
        raise LabError(f"further clients on {stage.client}: {done.stderr.decode(errors='replace').strip()[-300:]}")
