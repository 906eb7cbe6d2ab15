"""Whether each node could serve each floating IP, judged by the answers to real packets (`_reach.py`). Pure.

A node asks its neighbours for their MAC addresses from the volume's link, and pings them at the size of the link's MTU.
The neighbours are the other nodes, the node's gateways, and the floating IP while another node serves it. Only their
kernels answer, so they may run any release. Two comparisons tell the causes of silence apart: whether the neighbour
answers the host's own interface, and whether it answers another node.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

from fs.address.frames import IpAddress
from fs.address.links.parents import ambiguity, names_on
from fs.model import interfaces
from fs.shared.decode import FromAnyRelease
from hactl.doctor.rules import HostFinding, Hosts, Weight
from hactl.protocol.codec import convert
from hactl.protocol.status import VolumeStatus

LINKS_AT_ONCE = 32
"""The facts of so many links fit into one message between nodes."""
NODES_ASKED = 3
"""Each node asks only the next few nodes, so that the test stays small in a large cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkTest(FromAnyRelease):
    """What one node is to test. `address` is a floating IP with its prefix length."""

    volume: str
    address: str
    neighbours: tuple[str, ...]
    parents: tuple[str, ...] = ()
    """The interfaces that the volume names for this node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NeighbourFacts(FromAnyRelease):
    address: str
    gateway: bool = False
    answers_link: bool
    answers_host: bool
    """It answers the volume's link, or else the host's own interface."""
    echo_bytes: int = 0
    """The size of the largest ping that it answered."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkFacts(FromAnyRelease):
    obstacle: str = ""
    """Why nothing could be tested."""
    interface: str = ""
    """The host's interface that carries the link."""
    mac: str = ""
    """The link's MAC address, unless it shares that of the host."""
    mtu: int = 0
    suitable: tuple[str, ...] = ()
    """The interfaces that suit the floating IP equally well."""
    neighbours: tuple[NeighbourFacts, ...] = ()


class Reach(StrEnum):
    OK = "ok"
    FAILED = "failed"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class FloatingIpRow:
    volume: str
    address: str
    node: str
    result: Reach
    answered_by: tuple[str, ...]
    mtu: int | None


@dataclass(frozen=True, slots=True)
class _Doubt:
    check: str
    weight: Weight
    says: str
    to_do: str


def link_tests(node: str, hosts: Hosts, volumes: Iterable[VolumeStatus]) -> list[LinkTest]:
    """One test for each floating IP that the node may serve. `rules.py` reports a node that lacks the network."""
    names = sorted(hosts, key=lambda name: (name <= node, name))
    addresses = {name: _own_addresses(hosts[name].networks) for name in names}
    tests = []
    for volume in volumes:
        for floating in interfaces(volume.address) if volume.is_meant_for(node) else ():
            near = {name: [ip for ip in addresses[name] if ip in floating.network] for name in names}
            if near.pop(node):
                neighbours = [ips[0] for ips in near.values() if ips][:NODES_ASKED]
                # Linux answers ARP for a node's address on any interface, and so perhaps in the wrong VLAN.
                neighbours += [floating.ip] if volume.is_served and volume.server != node else []
                asked, parents = tuple(map(str, neighbours)), names_on(node, volume.interfaces)
                tests.append(LinkTest(volume=volume.name, address=str(floating), neighbours=asked, parents=parents))
    return tests


def _own_addresses(networks: Iterable[str]) -> list[IpAddress]:
    """An address with a host prefix comes last, because several nodes may have it on their loopback interfaces."""
    found = sorted(map(ipaddress.ip_interface, networks), key=lambda each: each.network.num_addresses == 1)
    return [each.ip for each in found]


def moved_volumes(before: Iterable[VolumeStatus], after: Iterable[VolumeStatus]) -> set[str]:
    """While a volume moves, its floating IP and its links fall silent without any fault of the network."""
    places = {(each.name, each.server, each.epoch, each.is_served) for each in after}
    return {each.name for each in before if (each.name, each.server, each.epoch, each.is_served) not in places}


def judge_links(
    tests: Mapping[str, Collection[LinkTest]],
    answers: Mapping[str, Mapping[str, LinkFacts]],
    moved: Collection[str] = (),
) -> tuple[list[FloatingIpRow], list[HostFinding]]:
    """`tests` and `answers` are keyed by node, and a node's answers by floating IP."""
    rows, found = [], []
    for node, test in ((name, each) for name in tests for each in tests[name]):
        facts = answers[node][test.address]
        others = [theirs[test.address] for name, theirs in answers.items() if name != node and test.address in theirs]
        doubts = list(_doubts(test, facts, others))
        if doubts and test.volume in moved:
            doubts = [_unknown("the volume moved during the test", "run `hactl doctor` again")]
        subject = f"floating IP {test.address} of volume {test.volume}"
        found += [convert(HostFinding, doubt, nodes=(node,), says=f"{subject}: {doubt.says}") for doubt in doubts]
        failed = any(doubt.weight is not Weight.NOTE for doubt in doubts)
        row = FloatingIpRow(
            volume=test.volume,
            address=test.address,
            node=node,
            result=Reach.FAILED if failed else Reach.UNKNOWN if doubts else Reach.OK,
            answered_by=tuple(each.address for each in facts.neighbours if each.answers_link),
            mtu=max((each.echo_bytes for each in facts.neighbours), default=0) or None,
        )
        rows.append(row)
    return sorted(rows, key=lambda row: (row.volume, row.address)), found


def _doubts(test: LinkTest, facts: LinkFacts, others: Collection[LinkFacts]) -> Iterator[_Doubt]:
    if facts.obstacle:
        yield _unknown(facts.obstacle, "run `hactl doctor` again when the volume is started and all nodes are upgraded")
        return
    if len(facts.suitable) > 1:
        says = ambiguity(ipaddress.ip_interface(test.address), facts.suitable)
        yield _Doubt("link-ambiguous", Weight.WARNING, says, f"run `hactl volume set {test.volume} --interface NAME`")
    silent = [each for each in facts.neighbours if not each.answers_host]
    if len(silent) == len(facts.neighbours):
        if all(each.gateway for each in silent):
            says = f"no other node could be asked, and no gateway answers on {facts.interface}"
            yield _unknown(says, "move the volume to this node, and mount it from a client")
        else:
            yield _wrong_network(f"nobody answers on {facts.interface} (asked: {_listed(silent)})", facts)
        return
    heard = {each.address for other in others for each in other.neighbours if each.answers_host}
    if missed := [each for each in silent if each.address in heard]:
        yield _wrong_network(f"other nodes reach {_listed(missed)}, but {facts.interface} does not", facts)
    elif needed := [each for each in silent if each.gateway or each.address == test.address.partition("/")[0]]:
        says = f"no node gets an answer from {_listed(needed)}"
        yield _unknown(says, "check the findings of the primary, the gateway, and the VLAN of all nodes")
    if dropped := [each for each in facts.neighbours if each.answers_host and not each.answers_link]:
        yield _dropped(dropped, facts)
    yield from _sizes(facts)


def _dropped(neighbours: Iterable[NeighbourFacts], facts: LinkFacts) -> _Doubt:
    says = f"the host gets answers from {_listed(neighbours)} on {facts.interface}, but the volume's link does not"
    if not facts.mac:
        return _Doubt("link-dropped", Weight.ERROR, says, f"check the traffic control filters of {facts.interface}")
    return _Doubt(
        "link-dropped",
        Weight.ERROR,
        f"{says}, so a switch port or hypervisor drops its MAC address {facts.mac}",
        'allow that MAC address on the port, or set `floating_ip_link = "ipvlan"`: docs/manual/networks.md',
    )


def _sizes(facts: LinkFacts) -> Iterator[_Doubt]:
    """A node that alone loses large packets is reported by its own test, and not by those of its neighbours."""
    pinged = [each for each in facts.neighbours if each.echo_bytes]
    small = [each for each in pinged if each.echo_bytes < facts.mtu]
    if not pinged:
        yield _unknown(
            f"no neighbour answers a ping, so the MTU of {facts.mtu} is untested", "allow ICMP echo requests"
        )
    elif short := small if small == pinged else [each for each in small if each.gateway]:
        largest = max(each.echo_bytes for each in short)
        yield _Doubt(
            "link-mtu",
            Weight.ERROR if small == pinged else Weight.WARNING,
            f"the link has MTU {facts.mtu}, but {_listed(short)} answered only pings of up to {largest} bytes",
            f"raise the MTU of the switch ports and the neighbours to {facts.mtu}, or lower that of {facts.interface}",
        )


def _wrong_network(says: str, facts: LinkFacts) -> _Doubt:
    to_do = f"check the VLAN ID and the cable of {facts.interface}, and the VLANs that its switch port allows"
    return _Doubt("link-network", Weight.ERROR, says, to_do)


def _unknown(reason: str, to_do: str) -> _Doubt:
    return _Doubt("link-unknown", Weight.NOTE, f"it is unknown whether this node could serve it: {reason}", to_do)


def _listed(neighbours: Iterable[NeighbourFacts]) -> str:
    return ", ".join(each.address for each in neighbours)
