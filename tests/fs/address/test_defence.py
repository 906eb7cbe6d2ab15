"""Defending the served address against a station that also claims it."""

import select
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from ipaddress import IPv4Address
from typing import Any, cast

import pytest

from fs.address import frames
from fs.address._defence import REPEAT_MS, Defence

ADDRESS = IPv4Address("10.77.1.50")
OWN, OTHER = b"\2\0\0\0\0\1", b"\2\0\0\0\0\2"


class Network:
    """The defended address's network. It is its own background thread, which does nothing by itself."""

    def __init__(self, link: socket.socket, wire: socket.socket) -> None:
        self.wire, self.announced, self.here, self.now_s = wire, 0, True, 0.0
        self.readable: Callable[[], None] = lambda: None
        self.delayed: list[tuple[float, Callable[[], object]]] = []
        self.proof: Future[bool] = Future()
        self.proof.set_result(True)
        self.asked: list[bool] = []
        defence = Defence(
            "v1",
            cast(Any, self),
            is_here=lambda: self.here,
            prove_lease=self.prove_lease,
            announce=self.announce,
            now_s=lambda: self.now_s,
        )
        defence.listen(link, [OWN], (IPv4Address("10.77.1.49"), ADDRESS))

    def watch(self, fd: int, readable: Callable[[], None]) -> None:
        self.fd, self.readable = fd, readable

    def prove_lease(self, claimed: bool) -> Future[bool]:
        self.asked.append(claimed)
        return self.proof

    def soon(self, callback: Callable[[], object]) -> None:
        callback()

    def later(self, delay_ms: float, callback: Callable[[], object]) -> None:
        self.delayed.append((delay_ms, callback))

    def announce(self) -> None:
        self.announced += 1

    def deliver(self, *received: bytes) -> int:
        """Returns how often the address was announced so far."""
        for frame in received:
            self.wire.send(frame)
        self.readable()
        return self.announced


@pytest.fixture
def network() -> Iterator[Network]:
    link, wire = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    link.setblocking(False)
    with link, wire:
        yield Network(link, wire)


def arp_from(mac: bytes, address: IPv4Address) -> bytes:
    return frames.gratuitous_arp(mac, address)[0]


def test_a_claim_is_answered_at_once_and_once_more(network: Network) -> None:
    assert network.deliver(arp_from(OTHER, ADDRESS)) == 1
    [(delay_ms, again)] = network.delayed
    assert delay_ms == REPEAT_MS
    again()
    assert network.announced == 2


@pytest.mark.parametrize("acknowledged", [True, False])
def test_a_claim_is_answered_only_after_a_majority_has_confirmed_the_lease(network: Network, acknowledged) -> None:
    network.proof = Future()
    assert network.deliver(arp_from(OTHER, ADDRESS)) == network.deliver(arp_from(OTHER, ADDRESS)) == 0
    assert network.asked == [True]
    network.proof.set_result(acknowledged)
    assert network.announced == len(network.delayed) == acknowledged


def test_the_repetition_needs_a_confirmation_of_its_own(network: Network) -> None:
    network.deliver(arp_from(OTHER, ADDRESS))
    network.proof = Future()
    network.proof.set_result(False)
    network.delayed[0][1]()
    assert (network.announced, network.asked) == (1, [True, False])


def test_an_address_of_another_node_is_not_announced(network: Network) -> None:
    network.here = False
    assert network.deliver(arp_from(OTHER, ADDRESS)) == 0
    network.here = True
    assert network.deliver(arp_from(OTHER, ADDRESS)) == 1
    network.here = False
    for _, again in network.delayed:
        again()
    assert network.announced == 1


@pytest.mark.parametrize(
    "frame",
    [
        arp_from(OWN, ADDRESS),
        arp_from(OTHER, IPv4Address("10.77.1.51")),
        frames.arp_probe(OTHER, ADDRESS),
        b"\0" * 60,
        b"short",
    ],
)
def test_other_packets_are_no_claim(network: Network, frame: bytes) -> None:
    assert network.deliver(frame) == 0 and network.delayed == []


def test_only_a_packet_from_the_floating_ip_wakes_the_thread(network):
    for address, woken in ((IPv4Address("10.77.1.51"), []), (ADDRESS, [network.fd])):
        network.wire.send(arp_from(OTHER, address))
        assert select.select([network.fd], [], [], 0)[0] == woken


def test_a_flood_of_claims_is_not_answered_one_by_one(network: Network) -> None:
    for now_s in (0.0, 0.01, 0.02, 0.1):
        network.now_s = now_s
        network.deliver(*[arp_from(OTHER, ADDRESS)] * 5)
    assert network.announced == 2
