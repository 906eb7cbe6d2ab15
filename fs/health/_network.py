"""Checks the way between clients and a volume: the host's interface, the volume's link, floating IP and routes.

The checks are frequent, so they use ioctls and unconnected sockets. Decoding netlink dumps costs ten times more.
No packet is sent.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, suppress

from fs.address._namespace import Link, Namespace
from fs.address.links._interfaces import IFF_RUNNING, IFF_UP, name_and_flags
from fs.errors import NotPossible
from fs.health.faults import ServiceFault
from fs.kernel._netlink import NetlinkSocket
from fs.model import Interface

_DISCARD_PORT = 9

Finding = tuple[ServiceFault, str]


def host_faults(namespace: Namespace, links: Iterable[Link]) -> Iterator[Finding]:
    """Checks the host's interfaces that carry these links."""
    for link in links:
        network, found = link.interfaces[0].network, name_and_flags(namespace.host_netlink.socket, link.parent)
        if found is None:  # A VLAN or bond that was created again has another index.
            with suppress(NotPossible), closing(NetlinkSocket()) as host:
                found = name_and_flags(host.socket, namespace.parent(link.interfaces[0], host_netlink=host))
        if found is None:
            yield ServiceFault.NETWORK, f"no interface is in the client network {network}"
        elif not found[1] & IFF_UP:
            yield ServiceFault.NETWORK, f"interface {found[0]} to the client network {network} is down"
        elif not found[1] & IFF_RUNNING:
            yield ServiceFault.NETWORK, f"interface {found[0]} to the client network {network} has no carrier"


def link_faults(namespace: Namespace, links: Iterable[Link], routed: Mapping[str, Iterable[str]]) -> Iterator[Finding]:
    """Checks these links from inside the namespace. `routed` has addresses to which each must have a route."""
    for link in links:
        found = name_and_flags(namespace.netlink.socket, link.index)
        if found is None or not found[1] & IFF_UP:
            yield ServiceFault.LINK, f"link {link.name} in namespace {namespace.name} is missing or down"
            continue
        for interface in link.interfaces:
            yield from _address_faults(interface, routed.get(link.name, ()))


def _address_faults(interface: Interface, remote: Iterable[str]) -> Iterator[Finding]:
    network = interface.network
    neighbour = network[0] if interface.ip == network[1] else network[1]
    family = socket.AF_INET if interface.version == 4 else socket.AF_INET6
    with socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        try:
            probe.bind((str(interface.ip), 0))
            for address in (str(neighbour), *remote):
                probe.connect((address, _DISCARD_PORT))
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                yield ServiceFault.ADDRESS, f"the floating IP {interface.ip} is missing"
            elif error.errno in (errno.ENETUNREACH, errno.EHOSTUNREACH):
                yield ServiceFault.ROUTE, f"a route from the floating IP {interface.ip} to clients is missing"
            else:
                raise
