"""Sends the packets of `hactl doctor` from this node's links: `python -m hactl.doctor._reach REQUEST`.

REQUEST is a JSON list of `LinkTest`. The output maps each floating IP to a `LinkFacts`. The process only opens packet
sockets. It changes no link, address or route, so it may be killed at any time.
"""

from __future__ import annotations

import errno
import ipaddress
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, replace
from typing import Any, TypeVar

from fs.address.frames import ETH_IPV4, ETH_IPV6, ICMP, ICMPV6, IpAddress
from fs.address.links.parents import best_parents
from fs.shared import _libc
from fs.shared.decode import structure
from hactl.doctor.packets import EchoQuery, NeighbourQuery
from hactl.doctor.reach import LINKS_AT_ONCE, LinkFacts, LinkTest, NeighbourFacts

TRIES = 3
TRY_S = 0.4
SMALL_BYTES = 100
COMMON_MTUS = (1280, 1400, 1450, 1500, 4000, 8950, 9000)
"""The sizes that are tried if a packet of the link's MTU is lost."""
_FRAME_BYTES = 1 << 17
_ICMP_AT = {ETH_IPV4: (23, ICMP), ETH_IPV6: (20, ICMPV6)}
"""Where a frame has the number of its IP protocol, and the number of ICMP."""

Query = TypeVar("Query", NeighbourQuery, EchoQuery)


@dataclass(frozen=True, slots=True)
class _Port:
    """An interface, as `ip -json` shows it, and the name of its network namespace. The host's has no name."""

    shown: Mapping[str, Any]
    namespace: str = ""

    @property
    def mac(self) -> bytes:
        return bytes.fromhex(self.shown["address"].replace(":", ""))

    @contextmanager
    def open(self, protocol: int) -> Iterator[socket.socket]:
        """A packet socket that receives ARP or ICMP of this EtherType, or nothing if that is 0."""
        with ExitStack() as closing:
            host = closing.enter_context(open("/proc/self/ns/net"))
            if self.namespace:
                _libc.setns(closing.enter_context(open(f"/run/netns/{self.namespace}")).fileno(), _libc.CLONE_NEWNET)
            try:
                packets = closing.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0))
            finally:
                _libc.setns(host.fileno(), _libc.CLONE_NEWNET)
            if protocol in _ICMP_AT:
                _receive_only(packets, *_ICMP_AT[protocol])
            packets.bind((self.shown["ifname"], protocol))
            yield packets


def _receive_only(packets: socket.socket, offset: int, value: int) -> None:
    """Without this filter, the traffic of NFS clients would crowd out the answers."""
    program = [(0x30, 0, 0, offset), (0x15, 0, 1, value), (0x06, 0, 0, _FRAME_BYTES), (0x06, 0, 0, 0)]
    _libc.attach_filter(packets, program)


def _exchange(out: _Port, back: _Port, queries: Collection[Query]) -> dict[Query, bytes]:
    """Sends the queries through `out`. Returns the MAC address that answered each on `back`, if one did."""
    frames = {query: query.frame() for query in queries}
    answered: dict[Query, bytes] = {}
    if not frames:
        return answered
    [protocol] = {int.from_bytes(frame[12:14]) for frame in frames.values()}
    with out.open(0) as sender, back.open(protocol) as receiver:
        for _ in range(TRIES):
            for query in frames.keys() - answered.keys():
                try:
                    sender.send(frames[query])
                except OSError as error:  # A virtual interface may report that a frame is too large for its peer.
                    if error.errno != errno.ENOBUFS or len(frames[query]) < COMMON_MTUS[0]:
                        raise
            deadline = time.monotonic() + TRY_S
            while len(answered) < len(frames) and (left_s := deadline - time.monotonic()) > 0:
                receiver.settimeout(left_s)
                try:
                    frame = receiver.recv(_FRAME_BYTES)
                except TimeoutError:
                    break
                answered |= {query: frame[6:12] for query in frames if query.is_answer(frame)}
    return answered


def _resolve(out: _Port, back: _Port, targets: Collection[IpAddress]) -> dict[IpAddress, bytes]:
    answered = _exchange(out, back, [NeighbourQuery(mac=out.mac, target=target) for target in targets])
    return {query.target: mac for query, mac in answered.items()}


def _largest_echoes(
    link: _Port, parent: _Port, own: IpAddress, macs: Mapping[IpAddress, bytes]
) -> dict[IpAddress, int]:
    """The size of the largest ping that each neighbour answered. The link has no address that could get the replies, so
    the pings leave through it with the addresses of the host."""
    mtu, token = int(link.shown["mtu"]), os.urandom(4)
    full = [
        EchoQuery(mac=parent.mac, source=own, target_mac=mac, target=target, size=mtu, token=token)
        for target, mac in macs.items()
    ]
    answered = _exchange(link, parent, full)
    sizes = [size for size in (SMALL_BYTES, *COMMON_MTUS) if size < mtu]
    lost = [query for query in full if query not in answered]
    answered |= _exchange(link, parent, [replace(query, size=size) for query in lost for size in (*sizes, mtu)])
    return {query.target: query.size for query in sorted(answered, key=lambda query: query.size)}


def _ip(*arguments: str) -> list[dict[str, Any]]:
    """Empty if the namespace does not exist."""
    done = subprocess.run(["ip", "-json", "-details", *arguments], capture_output=True, check=False)
    return list(json.loads(done.stdout or "[]"))


def _gateways(parent: _Port, version: int) -> set[IpAddress]:
    hops = [hop for route in _ip(f"-{version}", "route", "show") for hop in route.get("nexthops", [route])]
    here = [hop for hop in hops if hop.get("dev") == parent.shown["ifname"]]
    return {ipaddress.ip_address(hop["gateway"]) for hop in here if "gateway" in hop}


def _suitable(test: LinkTest, host: Collection[Mapping[str, Any]]) -> list[str]:
    usable = {
        shown["ifname"]: [
            ipaddress.ip_interface((each["local"], each["prefixlen"])) for each in shown["addr_info"] if "local" in each
        ]
        for shown in host
        if shown.get("addr_info") and shown.get("link_type") == "ether" and "NOARP" not in shown["flags"]
    }
    return best_parents(ipaddress.ip_interface(test.address), usable, test.parents)


def examine(test: LinkTest, host: Collection[Mapping[str, Any]]) -> LinkFacts:
    """`host` lists the host's interfaces with their addresses."""
    floating, namespace = ipaddress.ip_interface(test.address), f"hactl-{test.volume}"
    parents = {
        shown["ifindex"]: (_Port(shown), own)
        for shown in host
        for each in shown.get("addr_info", ())
        if "local" in each and (own := ipaddress.ip_address(each["local"])) in floating.network
    }
    links = [each for each in _ip("-netns", namespace, "link", "show", "up") if each.get("link_index") in parents]
    if not (links := [each for each in links if each.get("ifname", "").startswith("service")]):
        return LinkFacts(obstacle="the volume has no link there that is up")
    link, (parent, own) = _Port(links[0], namespace), parents[links[0]["link_index"]]
    gateways = _gateways(parent, floating.version)
    targets = {*map(ipaddress.ip_address, test.neighbours), *gateways}
    # ipvlan hands a link only the unicast frames for its IP addresses. The others stay with the parent.
    back = parent if link.mac == parent.mac else link
    try:
        by_link = _resolve(link, back, targets)
        by_host = _resolve(parent, parent, targets - by_link.keys())
        by_link |= _resolve(link, back, by_host.keys())  # A neighbour may only have been slow.
        macs = {target: mac for target, mac in (by_host | by_link).items() if target != floating.ip}
        echoes = _largest_echoes(link, parent, own, macs)
    except OSError as error:  # A closed gate causes ENOBUFS.
        return LinkFacts(obstacle=f"the volume's link cannot send ({error.strerror})")
    return LinkFacts(
        interface=parent.shown["ifname"],
        mac="" if back is parent else link.shown["address"],
        mtu=link.shown["mtu"],
        suitable=tuple(_suitable(test, host)),
        neighbours=tuple(
            NeighbourFacts(
                address=str(target),
                gateway=target in gateways,
                answers_link=target in by_link,
                answers_host=target in by_link or target in by_host,
                echo_bytes=echoes.get(target, 0),
            )
            for target in sorted(targets, key=int)
        ),
    )


def main() -> None:
    tests = structure(tuple[LinkTest, ...], json.loads(sys.argv[1]))
    host = _ip("address", "show")
    with ThreadPoolExecutor(LINKS_AT_ONCE) as pool:
        found = pool.map(lambda test: asdict(examine(test, host)), tests)
        print(json.dumps({test.address: facts for test, facts in zip(tests, found, strict=True)}))


if __name__ == "__main__":
    main()
