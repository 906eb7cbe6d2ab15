"""The served address: opened, announced, and removed.

The kernel itself ends the lease: if all of user space hangs, nobody is served all the same. Where it takes programs, a
filter drops every packet after a deadline; elsewhere the address is added for a second at a time. See
docs/internals/nodewatch.md, "Gates".
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import socket
import time
from itertools import product
from typing import Any

from pyroute2.netlink import NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, rtnl
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_TO_TBL, fibmsg
from pyroute2.netlink.rtnl.ifaddrmsg import IFA_F_NODAD, ifaddrmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from fs._background import BackgroundThread
from fs.address import frames
from fs.address._defence import Defence
from fs.address._filters import admission, deadline_filters, refusal, remove_deadline
from fs.address._namespace import Link, Namespace
from fs.address._netlink import NetlinkSocket, encode, open_socket
from fs.address.peers import TcpPeer
from fs.model import GateMessages, Interface, VolumeSpec

_ETH_P_ARP = 0x0806
_PROBES = 2
_PROBE_S = 0.04
_FRAME_BYTES = 128
_FOREVER = 0xFFFFFFFF
_ADD = NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE
_MAIN_TABLE, _SECOND_TABLE, _STATIC, _UNICAST = 254, 100, 4, 1


class ServedAddress:
    """Used by the worker thread in the namespace. The background thread may call `announce`, `tickle` and `is_here`
    once the sockets are open."""

    def __init__(self, spec: VolumeSpec, namespace: Namespace, background: BackgroundThread) -> None:
        self.spec = spec
        self.namespace = namespace
        self._defence = Defence(spec.name, background, is_here=self.is_here, announce=self.announce)
        self._gate_socket: socket.socket | None = None
        self._packets: socket.socket | None = None
        self._ip: socket.socket | None = None
        self._arp: socket.socket | None = None
        self._background_netlink: NetlinkSocket | None = None
        self.family = socket.AF_INET if spec.interface.version == 4 else socket.AF_INET6
        self._addresses = tuple(each.ip for each in spec.interfaces)
        self._arp_addresses = tuple(each for each in self._addresses if isinstance(each, ipaddress.IPv4Address))
        self._gateways: dict[str, str] = {}
        """Of those links that have one."""

    @property
    def routed(self) -> frozenset[str]:
        """The links that get a default route. May be read by any thread."""
        return frozenset(self._gateways)

    def open_sockets(self) -> None:
        """In advance, since a takeover has no time for it. From now on the address is defended (IPv4 only)."""
        if self._packets is None or self._arp is None:
            self._background_netlink = NetlinkSocket()
            # IPPROTO_RAW: `tickle` writes the IP header, so the address need not be there yet, and the socket receives
            # nothing (a TCP one would get a copy of every segment of the clients).
            self._ip = socket.socket(self.family, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.IPPROTO_RAW)
            self._packets = _packet_socket()
            self._arp = _packet_socket(_ETH_P_ARP if self._arp_addresses else 0)
            self._arp.setblocking(False)
        gateways = {link.name: self.namespace.host_gateway(link.interfaces) for link in self.namespace.links}
        self._gateways = {name: gateway for name, gateway in gateways.items() if gateway is not None}
        if self._arp_addresses:
            self._defence.listen(self._arp, self._macs, self._arp_addresses)

    def close(self) -> None:
        for each in (self._gate_socket, self._packets, self._ip, self._arp, self._background_netlink):
            if each is not None:
                each.close()
        self._gate_socket = self._packets = self._ip = self._arp = self._background_netlink = None

    def gate(self) -> GateMessages:
        """They name each link by its number, so ask again when one was made anew."""
        indexes = [link.index for link in self.namespace.links]
        if self._gate_socket is None:
            self._gate_socket = open_socket()
            self._gate_socket.setblocking(False)
        return GateMessages(
            fd=self._gate_socket.fileno(),
            renew=self._encode_each(rtnl.RTM_NEWADDR, _ADD, self.spec.gate_lifetime_s),
            close=self._encode_each(rtnl.RTM_DELADDR, NLM_F_ACK, 0),
            refuse=b"".join(
                encode(refusal(index), rtnl.RTM_NEWTFILTER, NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL) for index in indexes
            ),
            admit=b"".join(encode(admission(index), rtnl.RTM_DELTFILTER, NLM_F_ACK) for index in indexes),
            attach=b"".join(map(deadline_filters, indexes)),
            stay=self._encode_each(rtnl.RTM_NEWADDR, _ADD, _FOREVER),
        )

    def _encode_each(self, kind: int, flags: int, lifetime: int) -> bytes:
        each = ((link.index, interface) for link in self.namespace.links for interface in link.interfaces)
        return b"".join(encode(self._message(*one, lifetime), kind, flags) for one in each)

    @property
    def _macs(self) -> tuple[bytes, ...]:
        return tuple(link.mac for link in self.namespace.links)

    def _message(self, index: int, interface: Interface, lifetime: int) -> Any:
        message = ifaddrmsg()
        message["family"] = self.family
        message["prefixlen"] = interface.network.prefixlen
        message["index"] = index
        message["flags"] = IFA_F_NODAD if interface.version == 6 else 0
        message["attrs"] = [
            ("IFA_LOCAL", str(interface.ip)),
            ("IFA_ADDRESS", str(interface.ip)),
            ("IFA_CACHEINFO", {"ifa_preferred": lifetime, "ifa_valid": lifetime, "cstamp": 0, "tstamp": 0}),
        ]
        return message

    def left_s(self) -> int | None:
        """For how many seconds it will live without a renewal; None if it is not there."""
        return self._left_s(self.namespace.netlink)

    def is_here(self) -> bool:
        """Does the kernel have the address now? For the background thread, on a socket of its own."""
        return self._background_netlink is not None and self._left_s(self._background_netlink) is not None

    def _left_s(self, netlink: NetlinkSocket) -> int | None:
        for found in netlink.dump(ifaddrmsg(), rtnl.RTM_GETADDR):
            text = str(found.get_attr("IFA_LOCAL") or found.get_attr("IFA_ADDRESS"))
            if ipaddress.ip_address(text) in self._addresses:
                life = found.get_attr("IFA_CACHEINFO")
                return int(life["ifa_valid"]) if life else _FOREVER
        return None

    def set_default_route(self) -> None:
        """Whenever the address was added: the kernel removes the route with the last address of a link.

        With a gateway in each of two networks, replies leave through that of the address which the client uses."""
        links = [link for link in self.namespace.links if link.name in self._gateways]
        for table, link in zip((_MAIN_TABLE, _SECOND_TABLE), links, strict=False):
            message = rtmsg()
            message["family"] = self.family
            message["table"], message["proto"], message["type"] = table, _STATIC, _UNICAST
            message["attrs"] = [("RTA_GATEWAY", self._gateways[link.name]), ("RTA_OIF", link.index)]
            self.namespace.netlink.change(message, rtnl.RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE)
        for link in links[1:]:
            self._add_rules(link.interfaces[0])

    def _add_rules(self, interface: Interface) -> None:
        """From this address, what is in no network of the volume's goes by `_SECOND_TABLE`."""
        near: list[tuple[str, Any]] = [("FRA_TABLE", _MAIN_TABLE), ("FRA_SUPPRESS_PREFIXLEN", 0)]
        far: list[tuple[str, Any]] = [("FRA_TABLE", _SECOND_TABLE), ("FRA_SRC", str(interface.ip))]
        for priority, attributes in enumerate((near, far), start=1):
            old, new = fibmsg(), fibmsg()
            old["family"] = new["family"] = self.family
            old["attrs"] = [("FRA_PRIORITY", priority)]
            with contextlib.suppress(FileNotFoundError):
                self.namespace.netlink.change(old, rtnl.RTM_DELRULE)
            new["src_len"] = interface.max_prefixlen if attributes is far else 0
            new["action"] = FR_ACT_TO_TBL
            new["attrs"] = [("FRA_PRIORITY", priority), *attributes]
            self.namespace.netlink.change(new, rtnl.RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL)

    def remove(self) -> None:
        """Sets the links down, too: then a renewal that is still under way opens nothing."""
        present = self.namespace.present()
        for index, interface in product(present.values(), self.spec.interfaces):
            try:
                self.namespace.netlink.change(self._message(index, interface, 0), rtnl.RTM_DELADDR)
            except OSError as error:
                if error.errno != errno.EADDRNOTAVAIL:  # it is gone
                    raise
        for name, index in present.items():
            self.namespace.set_up(name, False)
            remove_deadline(self.namespace.netlink, index)

    def answered_elsewhere(self) -> bool:
        """Does another station on a served network have the address? Takes 80 ms if none answers. Always true for
        IPv6, which is not implemented: the caller then waits until it knows for certain."""
        if not self._arp_addresses:
            return True
        with _packet_socket(_ETH_P_ARP) as link:
            return any(self._probe(link) for _ in range(_PROBES))

    def _probe(self, link: socket.socket) -> bool:
        for own in self.namespace.links:
            for address in _ipv4(own):
                link.sendto(frames.arp_probe(own.mac, address), (own.name, 0))
        deadline = time.monotonic() + _PROBE_S
        while (left := deadline - time.monotonic()) > 0:
            link.settimeout(left)
            try:
                frame = link.recv(_FRAME_BYTES)
            except TimeoutError:
                return False
            if any(frames.claimed_by_other(frame, self._macs, address) for address in self._arp_addresses):
                return True
        return False

    def announce(self) -> None:
        """Tells everybody on each link which MAC has the address now."""
        for link in self.namespace.links:
            for address in (each.ip for each in link.interfaces):
                if isinstance(address, ipaddress.IPv4Address):
                    for frame in frames.gratuitous_arp(link.mac, address):
                        self._send_frame(frame, link)
                else:
                    self._send_frame(frames.neighbour_advertisement(link.mac, address), link)

    def _send_frame(self, frame: bytes, link: Link) -> None:
        """The kernel reports ENOBUFS if a full queue or a filter of this host drops the frame. That is no worse than a
        loss on the wire, and must not make the volume leave this node."""
        assert self._packets is not None
        try:
            self._packets.sendto(frame, (link.name, 0))
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise

    def tickle(self, clients: frozenset[TcpPeer]) -> None:
        """Makes the previous server's clients reconnect. Those that cannot be reached find out by themselves. Of two
        addresses each client ignores the one that it does not use."""
        assert self._ip is not None
        for own, (host, port, served) in product(self._addresses, sorted(clients)):
            address = ipaddress.ip_address(host)
            if address.version == own.version:
                with contextlib.suppress(OSError):
                    self._ip.sendto(frames.tickle((own, served), (address, port)), (host, 0))


def _ipv4(link: Link) -> list[ipaddress.IPv4Address]:
    return [each.ip for each in link.interfaces if isinstance(each.ip, ipaddress.IPv4Address)]


def _packet_socket(protocol: int = 0) -> socket.socket:
    """Receives packets of this protocol from all links; 0: none."""
    return socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.htons(protocol))
