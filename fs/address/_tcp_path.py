"""Tests whether a new TCP connection to another host would work, without the knowledge of the server there.

The kernel sends an ordinary SYN, which firewalls treat like that of any new connection. A socket filter hides the
SYN-ACK from TCP, so the handshake never completes and the server accepts nothing. A raw socket reads the SYN-ACK
instead. Pings then show whether the network carries packets of the size that the connection would use.
"""

from __future__ import annotations

import errno
import ipaddress
import os
import select
import socket
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import NamedTuple

from fs.address.frames import icmp
from fs.address.links._interfaces import IFF_RUNNING, IFF_UP, name_and_flags, with_addresses
from fs.kernel._netlink import NetlinkSocket
from fs.shared._libc import attach_filter

HANDSHAKE_S = 4.0
"""TCP sends at least three SYNs in this time."""
PINGS = 4
PING_S = 0.7
_SMALL_BYTES = 100
_TCP_BYTES = 20
_NEVER_FRAGMENT = 2
_DROP, _KEEP = (0x06, 0, 0, 0), (0x06, 0, 0, 128)
_ALL_BUT_SYN = [(0x30, 0, 0, 13), (0x45, 0, 1, 0x02), _DROP, _KEEP]


class _Family(NamedTuple):
    number: int
    level: int
    mtu_option: int
    fragment_option: int
    icmp: int
    echo_request: int
    echo_reply: int
    header_bytes: int


_IPV4 = _Family(socket.AF_INET, socket.IPPROTO_IP, 14, 10, socket.IPPROTO_ICMP, 8, 0, 20)
_IPV6 = _Family(socket.AF_INET6, socket.IPPROTO_IPV6, 24, 23, socket.IPPROTO_ICMPV6, 128, 129, 40)


@dataclass(frozen=True, slots=True, kw_only=True)
class TcpPath:
    error: str = ""
    """The name of the errno with which a connection would fail."""
    source: str = ""
    """The address from which this host sends. It is empty if there is no route."""
    mtu: int = 0
    peer_mtu: int = 0
    """The MTU that follows from the peer's maximum segment size, or 0 if that is unknown."""
    answers_ping: bool = False
    lost_bytes: int = 0
    """The size of the connection's largest packets, if those are lost while small ones pass."""


def address_fault(address: str) -> str | None:
    """Returns why this host cannot use an address that it should have."""
    wanted, fault = ipaddress.ip_address(address), "no interface has that address"
    with closing(NetlinkSocket()) as netlink:
        for name, interface in with_addresses(netlink).items():
            if wanted in (own.ip for own in interface.addresses):
                _, flags = name_and_flags(netlink.socket, interface.number) or (name, 0)
                if flags & IFF_RUNNING:
                    return None
                fault = f"{name} has no carrier" if flags & IFF_UP else f"{name} is down"
    return fault


def probe_tcp_path(address: str, port: int) -> TcpPath:
    """A path that works costs two round trips. Raises OSError if this host cannot run the test."""
    family = _IPV6 if ipaddress.ip_address(address).version == 6 else _IPV4
    with socket.socket(family.number, socket.SOCK_RAW, family.icmp) as pings:
        try:
            pings.connect((address, 0))
        except OSError:
            return TcpPath(error="ENETUNREACH")
        pings.setblocking(False)
        pings.setsockopt(family.level, family.fragment_option, _NEVER_FRAGMENT)
        mtu = _route_mtu(family, address)
        error, peer_mtu = _handshake(family, address, port)
        answers, lost_bytes = _ping(family, pings, address, _SMALL_BYTES if error else peer_mtu or mtu)
        return TcpPath(
            error=errno.errorcode.get(error, ""),
            source=pings.getsockname()[0],
            mtu=mtu,
            peer_mtu=peer_mtu,
            answers_ping=answers,
            lost_bytes=lost_bytes,
        )


def _route_mtu(family: _Family, address: str) -> int:
    """A new socket is needed each time, because a connected one keeps its route. It sends nothing."""
    with socket.socket(family.number, socket.SOCK_DGRAM) as route:
        route.connect((address, 1))
        return min(route.getsockopt(family.level, family.mtu_option), 0xFFFF)


def _handshake(family: _Family, address: str, port: int) -> tuple[int, int]:
    """Returns the errno or 0, and the peer's MTU."""
    with socket.socket(family.number) as tcp, socket.socket(family.number, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
        tcp.setblocking(False)
        raw.setblocking(False)
        tcp.bind(("", 0))
        ports = port << 16 | tcp.getsockname()[1]
        attach_filter(tcp, _ALL_BUT_SYN)
        skip_header = (0xB1 if family is _IPV4 else 0x01, 0, 0, 0)
        attach_filter(raw, [skip_header, (0x40, 0, 0, 0), (0x15, 1, 0, ports), _DROP, _KEEP])
        list(_received(family, raw))  # Other traffic may have filled the queue before it had its filter.
        if (error := tcp.connect_ex((address, port))) != errno.EINPROGRESS:
            return error, 0
        for _ in _wakeups(HANDSHAKE_S, raw, tcp):
            for segment in _received(family, raw):
                if segment[:4] == ports.to_bytes(4) and len(segment) >= _TCP_BYTES and segment[13] & 0x12 == 0x12:
                    has_mss = segment[20:22] == b"\2\4"  # Linux sends this option first.
                    return 0, int.from_bytes(segment[22:24]) + _TCP_BYTES + family.header_bytes if has_mss else 0
            if error := tcp.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                return error, 0
    return errno.ETIMEDOUT, 0


def _ping(family: _Family, pings: socket.socket, address: str, most_bytes: int) -> tuple[bool, int]:
    """Returns whether the host answers, and the size that is lost or 0.

    A small ping follows each large one, so a slow host answers the large one first. Large pings count as lost only if
    several small ones have overtaken them."""
    ends = ipaddress.ip_address(pings.getsockname()[0]), ipaddress.ip_address(address)
    ident, overtaken, size = os.urandom(2), set(), 0
    for number in range(PINGS):
        size = min(most_bytes, _route_mtu(family, address))  # A router may have announced a lower MTU meanwhile.
        for is_large, length in ((True, size), (False, _SMALL_BYTES)):
            request = bytes([family.echo_request, 0, 0, 0, *ident, number, is_large])
            request = request.ljust(length - family.header_bytes, b"\0")
            with suppress(OSError):  # This host has dropped it, which is a loss like any other.
                pings.send(icmp(*ends, request)[-len(request) :])
        for _ in _wakeups(PING_S, pings):
            for reply in _received(family, pings):
                if len(reply) >= 8 and (reply[0], reply[4:6]) == (family.echo_reply, ident):
                    if reply[7]:
                        return True, 0
                    overtaken.add(reply[6])
    answers = len(overtaken) >= PINGS - 1
    return answers, size if answers else 0


def _wakeups(within_s: float, *sockets: socket.socket) -> Iterator[None]:
    """Yields at each event, and once after the deadline, so that a stalled caller still finds what has arrived."""
    poll, deadline_s = select.poll(), time.monotonic() + within_s
    for watched in sockets:
        poll.register(watched, select.POLLIN)
    while (left_s := deadline_s - time.monotonic()) > 0:
        poll.poll(left_s * 1000)
        yield
    yield


def _received(family: _Family, raw: socket.socket) -> Iterator[bytes]:
    """Yields the beginning of each queued packet, without its IP header."""
    with suppress(OSError):  # The queue is empty, or an ICMP error has arrived.
        while packet := raw.recv(128):
            yield packet[(packet[0] & 0xF) * 4 :] if family is _IPV4 else packet
