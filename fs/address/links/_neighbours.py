"""Asks hosts on the client network for their MAC addresses, to learn whether a volume's link reaches them.

A question leaves through the volume's link and from its MAC address, but names the host's own addresses as the sender,
so the answer arrives on the parent. No neighbour learns anything false from it. The probes of `hactl doctor` have no
sender and must not be repeated: a host that checks its address while it boots would take one for a conflict (RFC 5227,
2.1.1). A neighbour that has just answered is asked by unicast.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from fs.address import frames
from fs.address._namespace import Link, Namespace
from fs.address.frames import IpAddress
from fs.address.links import _interfaces, _kinds
from fs.model import LinkAnswers
from fs.shared import _libc

_FRAMES_MAX = 256
_CLIENTS_MAX = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class _Attachment:
    link: Link
    parent: str
    own: IpAddress
    gateways: tuple[str, ...]


class Neighbours:
    """The volume's worker thread calls `attach`. One other thread may call the rest, which never blocks."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._attachment: _Attachment | None = None
        self._sockets: tuple[socket.socket, socket.socket] | None = None
        """The sender in the volume's namespace, and the receiver in the host's."""
        self._asked: tuple[_Attachment, bytes, frozenset[IpAddress]] | None = None
        self._filtered: frozenset[IpAddress] = frozenset()
        self._macs: dict[IpAddress, bytes] = {}

    def attach(self, gateways: Iterable[IpAddress]) -> None:
        """Follows the link of the newest floating IP. A gateway outside its network proves nothing about that."""
        self._attachment, link = None, self._namespace.links[0]
        floating = link.interfaces[0]
        for name, parent in _interfaces.with_addresses(self._namespace.host_netlink).items():
            own = [each.ip for each in parent.addresses if each.ip in floating.network and each.ip != floating.ip]
            if parent.number == link.parent and own:
                self._open()[1].bind((name, frames.ETH_ARP if floating.version == 4 else frames.ETH_IPV6))
                near = tuple(sorted({str(gateway) for gateway in gateways if gateway in floating.network}))
                self._attachment = _Attachment(link=link, parent=name, own=own[0], gateways=near)

    def _open(self) -> tuple[socket.socket, socket.socket]:
        if self._sockets is None:
            kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
            with _kinds.visiting(_kinds.HOST_NAMESPACE):
                receiver = socket.socket(socket.AF_PACKET, kind, 0)
            _libc.attach_filter(receiver, frames.only_from(()))
            self._sockets = socket.socket(socket.AF_PACKET, kind, 0), receiver
        return self._sockets

    def close(self) -> None:
        for each in self._sockets or ():
            each.close()

    def candidates(self, clients: Iterable[str]) -> list[str]:
        """Returns the gateways, and some of these clients that are not behind one."""
        if (attachment := self._attachment) is None:
            return []
        network, some = attachment.link.interfaces[0].network, sorted(set(clients))[:_CLIENTS_MAX]
        near = (client for client in some if (ip := ipaddress.ip_address(client)) in network and ip != attachment.own)
        return [*attachment.gateways, *near]

    def ask(self, addresses: Sequence[str]) -> None:
        """Sends one frame for each entry. If the link is down or its gate is closed, there will be no `answers`."""
        self._asked = None
        if (attachment := self._attachment) is None or self._sockets is None:
            return
        (sender, receiver), link = self._sockets, attachment.link
        targets = [ip for ip in map(ipaddress.ip_address, addresses) if ip in link.interfaces[0].network]
        with contextlib.suppress(OSError):
            if (wanted := frozenset(targets)) != self._filtered:
                _libc.attach_filter(receiver, frames.only_from(wanted))
                self._filtered = wanted
            own_mac = receiver.getsockname()[4]
            for target in targets:
                frame = frames.neighbour_query(link.mac, (own_mac, attachment.own), (self._macs.get(target), target))
                sender.sendto(frame, (link.name, 0))
            self._asked = attachment, own_mac, wanted

    def answers(self) -> LinkAnswers | None:
        """Returns what has arrived since the last `ask`, or None if its questions were not sent."""
        asked, self._asked, self._macs = self._asked, None, {}
        arrived = []
        with contextlib.suppress(OSError):  # All frames are read, or the parent went down.
            for _ in range(_FRAMES_MAX) if self._sockets else ():
                arrived.append(self._open()[1].recv(frames.FRAME_BYTES))
        if asked is None:
            return None
        attachment, own_mac, targets = asked
        self._macs = dict(filter(None, (frames.neighbour_answer(frame, own_mac) for frame in arrived)))
        return LinkAnswers(
            floating=str(attachment.link.interfaces[0].ip),
            interface=attachment.parent,
            host=str(attachment.own),
            macs={str(target): self._macs.get(target, b"").hex(":") for target in targets},
        )
