"""Lists the addresses of this host, and asks its networks whether another host uses an address.

The probes are those of duplicate address detection (RFC 5227, RFC 4862). They have no sender address, so they change no
neighbour's table. Call these functions from a thread in the host's network namespace.
"""

from __future__ import annotations

import ipaddress
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress

from fs.address import frames
from fs.address.links._interfaces import ARPHRD_ETHER, HostInterface, with_addresses
from fs.kernel._netlink import NetlinkSocket

PROBES = 3
PROBE_S = 0.2
_PACKET_BYTES = 1500


def host_interfaces() -> dict[str, HostInterface]:
    with closing(NetlinkSocket()) as netlink:
        return with_addresses(netlink)


def who_has(
    address: ipaddress.IPv4Address | ipaddress.IPv6Address, link: str, *, probes: int = PROBES, wait_s: float = PROBE_S
) -> str | None:
    """The MAC address of a host on `link` that answers for the address, or None. Raises OSError if `link` is down."""

    def ask(probe: bytes, answers: socket.socket, sender: Callable[[bytes], str | None]) -> str | None:
        for _ in range(probes):
            packets.send(probe)
            if found := _listen(answers, sender, wait_s):
                return found
        return None

    protocol = frames.ETH_ARP if address.version == 4 else 0
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC, 0) as packets:
        packets.bind((link, protocol))
        *_, hardware, mac = packets.getsockname()
        if hardware != ARPHRD_ETHER:
            raise OSError(f"{link} is not an Ethernet interface")
        if isinstance(address, ipaddress.IPv4Address):
            probe = frames.arp_probe(mac, address)
            return ask(probe, packets, lambda frame: frames.arp_sender(frame, address))
        # A packet socket would receive all IPv6 traffic of the interface, and could lose the answer in it.
        with socket.socket(socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.IPPROTO_ICMPV6) as icmp:
            icmp.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.encode())
            probe = frames.neighbour_solicitation(mac, address)
            return ask(probe, icmp, lambda message: frames.advertiser(message, address))


def _listen(answers: socket.socket, sender: Callable[[bytes], str | None], wait_s: float) -> str | None:
    deadline = time.monotonic() + wait_s
    with suppress(TimeoutError):
        while (left_s := deadline - time.monotonic()) > 0:
            answers.settimeout(left_s)
            if found := sender(answers.recv(_PACKET_BYTES)):
                return found
    return None
