"""Reads the interfaces of a network namespace through a socket that was opened in it.

Names and flags come from ioctls, because decoding a link's netlink message costs ten times more.
"""

from __future__ import annotations

import errno
import fcntl
import ipaddress
import socket
import struct
from collections.abc import Iterator
from typing import NamedTuple

from pyroute2.netlink import rtnl
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg

from fs.errors import Tolerated
from fs.kernel._netlink import NetlinkSocket
from fs.model import Interface

IFF_UP, IFF_RUNNING, IFF_NOARP = 0x1, 0x40, 0x80
FOREVER = 0xFFFFFFFF
ARPHRD_ETHER = 1
_SIOCGIFNAME, _SIOCGIFFLAGS, _SIOCGIFHWADDR = 0x8910, 0x8913, 0x8927
_BY_INDEX, _SHORT = struct.Struct("=16si20x"), struct.Struct("=16sH22x")
"""Two views of `struct ifreq`."""


class HostInterface(NamedTuple):
    number: int
    usable: bool
    """It is an Ethernet interface with ARP. Loopback, dummy and tunnel interfaces cannot carry a floating IP."""
    addresses: list[Interface]


def name_and_flags(in_namespace: socket.socket, index: int) -> tuple[str, int] | None:
    """Returns None if the interface does not exist."""
    with Tolerated(errno.ENODEV):
        name, _ = _BY_INDEX.unpack(fcntl.ioctl(in_namespace, _SIOCGIFNAME, _BY_INDEX.pack(b"", index)))
        text = name.partition(b"\0")[0].decode(errors="surrogateescape")
        return text, _ask(in_namespace, _SIOCGIFFLAGS, text)
    return None


def all_addresses(netlink: NetlinkSocket) -> Iterator[tuple[int, Interface, int]]:
    """Yields the index of its interface, the address, and the seconds for which it is still valid."""
    for message in netlink.dump(ifaddrmsg(), rtnl.RTM_GETADDR):
        if text := message.get_attr("IFA_LOCAL") or message.get_attr("IFA_ADDRESS"):
            life = message.get_attr("IFA_CACHEINFO")
            valid_s = life["ifa_valid"] if life else FOREVER
            yield message["index"], ipaddress.ip_interface((text, message["prefixlen"])), valid_s


def with_addresses(netlink: NetlinkSocket) -> dict[str, HostInterface]:
    """Returns the interfaces that have an address, by name and in the kernel's order."""
    addresses: dict[int, list[Interface]] = {}
    for index, address, _ in all_addresses(netlink):
        addresses.setdefault(index, []).append(address)
    found = {}
    for index, own in addresses.items():
        with Tolerated(errno.ENODEV):
            if described := name_and_flags(netlink.socket, index):
                name, flags = described
                ethernet = _ask(netlink.socket, _SIOCGIFHWADDR, name) == ARPHRD_ETHER
                found[name] = HostInterface(index, ethernet and not flags & IFF_NOARP, own)
    return found


def _ask(in_namespace: socket.socket, request: int, name: str) -> int:
    answer = fcntl.ioctl(in_namespace, request, _SHORT.pack(name.encode(errors="surrogateescape"), 0))
    return int(_SHORT.unpack(answer)[1])
