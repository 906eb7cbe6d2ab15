"""FloatingAddress, the entrance of this package: it prepares, announces and removes the floating IP of a volume.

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
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

from pyroute2.netlink import NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, rtnl
from pyroute2.netlink.rtnl.ifaddrmsg import IFA_F_NODAD, ifaddrmsg

from fs.address import frames
from fs.address._defence import Defence, ProveLease, no_lease
from fs.address._filters import admission, deadline_filters, hook, refusal, release, remove_deadline, withholding
from fs.address._namespace import Link, Namespace, change_link
from fs.address._peer_file import PeerFile, connected
from fs.address._probe import host_interfaces, who_has
from fs.address._tcp_path import address_fault, probe_tcp_path
from fs.address.calls import Calls
from fs.address.links._follower import HostFollower
from fs.address.links._interfaces import FOREVER, IFF_UP, all_addresses
from fs.address.links._kinds import HOST_NAMESPACE, visiting
from fs.errors import Tolerated
from fs.kernel._netlink import NetlinkSocket, build, encode, open_socket
from fs.kernel.threads._background import BackgroundThread
from fs.model import GateMessages, Interface, VolumeSpec
from fs.peers import NfsClient, Seen, TcpPeer, waves
from fs.shared._link_events import NetworkEvents, watch_links

__all__ = [
    "FloatingAddress",
    "Namespace",
    "PeerFile",
    "address_fault",
    "host_interfaces",
    "probe_tcp_path",
    "watch_links",
    "who_has",
]

# A lost frame costs the client seconds of TCP backoff, and a repeated one costs nothing.
_ANNOUNCE_AGAIN_MS = (100, 400)
_TICKLE_MS = (0, 150, 500)
_SO_SNDBUFFORCE, _TICKLE_BUFFER_BYTES = 32, 16 << 20
"""Tickles for dead hosts occupy the socket's buffer until ARP gives up, and must leave room for the others."""
_PROBES = 2
_PROBE_S = 0.04
_ADD = NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE
_RETRIES = Path("/proc/sys/net/ipv4/tcp_retries2")
"""This setting belongs to the namespace. TCP tries to send a withheld reply twice a second, and then gives up."""
_USUAL_RETRIES, _WITHHOLDING_RETRIES = 15, 100


class FloatingAddress:
    """Used by the worker thread in the namespace. The background thread may call `announce`, `tickle` and `is_here`
    once the sockets are open."""

    def __init__(self, spec: VolumeSpec, namespace: Namespace, background: BackgroundThread) -> None:
        self.spec = spec
        self.namespace = namespace
        self.network = HostFollower(spec, namespace, self.announce)
        self.neighbours = self.network.neighbours
        self.peer_file = PeerFile(spec.room, nfs3=spec.nfs3)
        self._peers: frozenset[TcpPeer] = frozenset()
        self._peers_before: frozenset[TcpPeer] = frozenset()
        """The peers of one look earlier, because the last look may have come after nfsd closed all connections."""
        self._calls = Calls()
        self._events: NetworkEvents | None = None
        self._is_prepared = self._is_permanent = False
        """Both were found since the kernel last reported a change in the namespace."""
        self._background = background
        self.prove_lease: ProveLease = no_lease
        """The owner of the gate replaces it."""
        self._defence = Defence(
            spec.name,
            background,
            is_here=lambda: self.is_here(),
            prove_lease=lambda claimed: self.prove_lease(claimed),
            announce=lambda: self.announce(),
        )
        self._gate_socket: socket.socket | None = None
        self._packets: socket.socket | None = None
        self._ip: socket.socket | None = None
        self._arp: socket.socket | None = None
        self._background_netlink: NetlinkSocket | None = None
        self.family = socket.AF_INET if spec.interface.version == 4 else socket.AF_INET6
        self._addresses = tuple(each.ip for each in spec.interfaces)
        self._arp_addresses = tuple(each for each in self._addresses if isinstance(each, ipaddress.IPv4Address))

    def prepare(self) -> bool:
        """Creates the links, and returns whether the floating IP is absent."""
        self._follow_events()
        was_prepared, self._is_prepared, links = self._is_prepared, False, self.namespace.links
        if not was_prepared:
            self.namespace.make_links(self.spec.interfaces)
        idle = was_prepared or self._left_s(self.namespace.netlink) is None
        self.network.prepare(idle=idle)
        if not was_prepared or links != self.namespace.links:
            self.admit_requests()
            self._open_sockets()
        self._is_prepared = idle
        return idle

    def _follow_events(self) -> None:
        self._events = self._events or self.namespace.watch(self.spec.interface.version)
        if self._events.changed():
            self._is_prepared = self._is_permanent = False

    def admit_requests(self) -> None:
        """Undoes `refuse_requests` and `withhold_renewals`, even those of an earlier hactld."""
        netlink = self.namespace.netlink
        for index in self.namespace.present().values():
            try:
                netlink.change(hook(index), rtnl.RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL)
            except FileExistsError:
                with contextlib.suppress(FileNotFoundError):
                    netlink.change(admission(index), rtnl.RTM_DELTFILTER)
                with contextlib.suppress(FileNotFoundError):
                    netlink.change(release(index), rtnl.RTM_DELTFILTER)
                    _RETRIES.write_text(f"{_USUAL_RETRIES}\n")
            except OSError:
                return  # `refuse_requests` then fails too, and that is reported.

    def refuse_requests(self) -> None:
        for index in self.namespace.present().values():
            self.namespace.netlink.change(refusal(index), rtnl.RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_EXCL)

    def withhold_renewals(self) -> None:
        """The gate must close within one NFS lease afterwards (I3 of `nfs/load/renewals.py`)."""
        for index in self.namespace.present().values():
            self.namespace.netlink.change(withholding(index), rtnl.RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_EXCL)
        _RETRIES.write_text(f"{_WITHHOLDING_RETRIES}\n")

    @property
    def withholds(self) -> bool:
        """Whether `withhold_renewals` is in effect, also if an earlier hactld called it."""
        return int(_RETRIES.read_text()) == _WITHHOLDING_RETRIES

    def _open_sockets(self) -> None:
        """A failover has no time for this. From now on the address is defended (IPv4 only)."""
        if self._packets is None or self._arp is None:
            self._background_netlink = NetlinkSocket()
            # IPPROTO_RAW: `tickle` writes the IP header, so the address need not be there yet, and the socket receives
            # nothing (a TCP one would get a copy of every segment of the clients).
            self._ip = socket.socket(self.family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_RAW)
            with Tolerated(errno.EPERM):  # A user namespace keeps the default size.
                self._ip.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, _TICKLE_BUFFER_BYTES)
            self._packets = _packet_socket()
            self._arp = _packet_socket(frames.ETH_ARP if self._arp_addresses else 0)
            self._arp.setblocking(False)
        if self._arp_addresses:
            self._defence.listen(self._arp, [link.mac for link in self.namespace.links], self._arp_addresses)

    def close(self) -> None:
        for each in (self._gate_socket, self._packets, self._ip, self._arp, self._background_netlink):
            if each is not None:
                each.close()
        self._gate_socket = self._packets = self._ip = self._arp = self._background_netlink = None
        self.network.close()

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
            stay=self._encode_each(rtnl.RTM_NEWADDR, _ADD, FOREVER),
        )

    def _encode_each(self, kind: int, flags: int, lifetime: int) -> bytes:
        each = ((link.index, interface) for link in self.namespace.links for interface in link.interfaces)
        return b"".join(encode(self._message(*one, lifetime), kind, flags) for one in each)

    def _message(self, index: int, interface: Interface, lifetime: int) -> Any:
        ends = ("IFA_LOCAL", str(interface.ip)), ("IFA_ADDRESS", str(interface.ip))
        life = "IFA_CACHEINFO", {"ifa_preferred": lifetime, "ifa_valid": lifetime, "cstamp": 0, "tstamp": 0}
        flags, length = IFA_F_NODAD if interface.version == 6 else 0, interface.network.prefixlen
        return build(ifaddrmsg, *ends, life, family=self.family, prefixlen=length, index=index, flags=flags)

    def left_s(self) -> int | None:
        """For how many seconds it will live without a renewal; None if it is not there."""
        self._follow_events()
        left_s = FOREVER if self._is_permanent else self._left_s(self.namespace.netlink)
        self._is_permanent = left_s == FOREVER
        return left_s

    def is_here(self) -> bool:
        """Does the kernel have the address now? For the background thread, on a socket of its own."""
        return self._background_netlink is not None and self._left_s(self._background_netlink) is not None

    def _left_s(self, netlink: NetlinkSocket) -> int | None:
        return next((valid_s for _, own, valid_s in all_addresses(netlink) if own.ip in self._addresses), None)

    def remove(self) -> None:
        """Sets the links down, too: then a renewal that is still under way opens nothing."""
        present = self.namespace.present()
        for index, interface in product(present.values(), self.spec.interfaces):
            with Tolerated(errno.EADDRNOTAVAIL):  # it is gone
                self.namespace.netlink.change(self._message(index, interface, 0), rtnl.RTM_DELADDR)
        for index in present.values():
            change_link(self.namespace.netlink, index, clear_flags=IFF_UP)
            remove_deadline(self.namespace.netlink, index)
        self.network.withdraw()

    def answered_elsewhere(self) -> bool:
        """Does another host on a served network have a floating IP? Takes 80 ms for each that nobody answers for.

        The parent asks, because an ipvlan link gets only the unicast frames for its own addresses, and has none yet."""
        with visiting(HOST_NAMESPACE):
            return any(
                who_has(each.ip, socket.if_indextoname(link.parent), probes=_PROBES, wait_s=_PROBE_S)
                for link in self.namespace.links
                for each in link.interfaces
            )

    @property
    def client_hosts(self) -> list[str]:
        return [peer.host for peer in self._peers]

    def clients_of(self, served: Collection[Interface]) -> tuple[str, ...]:
        """Returns the hosts that are connected to these addresses of the volume."""
        own = [str(interface.ip) for interface in served]
        return tuple(sorted({peer.host for peer in connected(own)})) if own else ()

    def recall(self, peers: Iterable[TcpPeer]) -> None:
        """Takes over the connections of the previous server, for `wake_clients`."""
        self._peers = frozenset(peers)

    def record(self, seen: Seen, earlier: Seen | None, left_s: int) -> None:
        """Follows the host's network, and saves `seen` with the present connections and the `earlier` ones."""
        self.network.follow(expiring=left_s != FOREVER)
        peers = connected() | (earlier or Seen()).peers
        self.peer_file.save(seen._replace(peers=peers))
        self._peers, self._peers_before = peers, self._peers

    def wake_clients(self, known: Mapping[bytes, NfsClient], dormant: Collection[bytes]) -> None:
        """Announces the floating IP, and makes clients reconnect, whether the previous server's or this one's.

        When an address goes, if only for a moment, nfsd closes its connections without telling the clients. One that
        waits for a reply would find out only when it renews its NFS lease."""
        peers = self._peers | self._peers_before
        self.network.open(peer.host for peer in peers)
        self.announce()
        for delay_ms in _ANNOUNCE_AGAIN_MS:
            self._background.later(delay_ms, partial(self.defend, repeat=False))
        now_s = time.monotonic()
        self._calls = Calls(missing=peers, opened_s=now_s, called_s=now_s)
        self._tickle_missing(known, dormant, _TICKLE_MS)

    def call_again(
        self, known: Mapping[bytes, NfsClient], dormant: Collection[bytes], awaited: Collection[bytes]
    ) -> None:
        """Repeats `wake_clients` for the clients that are not back, if that is due (`calls.py`)."""
        now_s = time.monotonic()
        if not (awaited or self._calls.missing) or not self._calls.due(now_s) or self.left_s() is None:
            return
        self._calls = self._calls.look(connected(), {known[name].address for name in awaited if name in known}, now_s)
        if awaited or self._calls.missing:
            self.defend(repeat=False)
            self._tickle_missing(known, dormant, (0,))

    def _tickle_missing(
        self, known: Mapping[bytes, NfsClient], dormant: Collection[bytes], delays_ms: Iterable[int]
    ) -> None:
        at_ms = 0
        for (at_ms, wave), delay_ms in product(waves(self._calls.missing, known, dormant), delays_ms):
            self._background.later(at_ms + delay_ms, partial(self.tickle, wave))
        self._calls = replace(self._calls, called_s=self._calls.called_s + at_ms / 1000)

    def defend(self, *, repeat: bool = True) -> None:
        """Announces the floating IP again, if this node proves to have its lease still. Any thread may call it."""
        self._background.soon(partial(self._defence.defend, repeat=repeat))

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
        with Tolerated(errno.ENOBUFS):
            self._packets.sendto(frame, (link.name, 0))

    def tickle(self, clients: frozenset[TcpPeer]) -> None:
        """Makes the previous server's clients reconnect. Those that cannot be reached find out by themselves. Of two
        addresses each client ignores the one that it does not use."""
        assert self._ip is not None
        for own, (host, port, served) in product(self._addresses, sorted(clients)):
            address = ipaddress.ip_address(host)
            if address.version == own.version:
                with contextlib.suppress(OSError):
                    self._ip.sendto(frames.tickle((own, served), (address, port)), (host, 0))


def _packet_socket(protocol: int = 0) -> socket.socket:
    """Receives packets of this protocol from all links; 0: none."""
    return socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.htons(protocol))
