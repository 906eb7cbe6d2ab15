"""The messages that hactld prepares and the program that node watch puts into them, on this machine's own kernel."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast

import pytest
from pyroute2.netlink import rtnl

from fs.address import _filters
from fs.address._floating_ip import FloatingAddress
from fs.address._namespace import Link, Namespace
from fs.kernel._netlink import NetlinkSocket
from fs.model import VolumeSpec
from fs.shared import _libc
from nodewatch._host import clock_ms
from nodewatch.lease import _filter
from nodewatch.lease._gate import BadGate, Gate, HeldGates

FRAMES = {
    "arp": bytes(12) + b"\x08\x06" + b"\0\1\x08\0\6\4\0\1" + bytes(20),
    "ipv4": bytes(12) + b"\x08\x00" + b"\x45\0\0\x14" + bytes(5) + b"\x11" + bytes(10),
    "ipv6": bytes(12) + b"\x86\xdd" + b"\x60\0\0\0\0\0\x3b\x40" + bytes(32),
}
"""To nobody: that they leave is enough."""
SPEC = VolumeSpec(name="v1", device="", fstype="ext4", address_cidr="192.0.2.50/24", clients=())


Play = Callable[[Callable[["Guarded"], None]], None]


class Loopback(Namespace):
    def present(self) -> dict[str, int]:
        return {"lo": 1}


class Guarded:
    """lo of a network namespace of this thread's own, and the gate on it."""

    def __init__(self) -> None:
        self.own = Loopback("v1")
        self.own.links = (Link(name="lo", index=1, parent=1, mac=b"", interfaces=SPEC.interfaces),)
        _libc.unshare(_libc.CLONE_NEWNET)
        self.own.netlink = self.own.host_netlink = NetlinkSocket()
        self.own.set_up("lo")
        self.served = FloatingAddress(SPEC, self.own, cast(Any, None))
        self.served.admit_requests()
        self.held = HeldGates(exact=True)

    def register(self) -> bool:
        """A (new) hactld hands the gate over."""
        given = self.served.gate()
        gate = Gate(os.dup(given.fd), given.renew, given.close, given.refuse, given.admit)
        return self.held.take("v1", gate, given.attach, given.stay)

    def open_for(self, ms: int) -> int:
        until_ms = clock_ms() + ms
        assert self.held.renew(("v1",), until_ms, until_ms) == {"v1": True}
        return until_ms

    def passing(self) -> set[str]:
        return {name for name, frame in FRAMES.items() if self.passes(frame)}

    def passes(self, frame: bytes) -> bool:
        """Does it leave? What is dropped on its way out is not counted as sent."""
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as link:
            link.bind(("lo", 0))
            before = self._sent()
            try:
                link.send(frame)
            except OSError:
                return False
            return self._sent() > before

    @staticmethod
    def hears_itself() -> bool:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as own:
            own.settimeout(0.2)
            own.bind(("127.0.0.1", 0))
            own.sendto(b"hello", own.getsockname())
            try:
                return own.recv(10) == b"hello"
            except TimeoutError:
                return False

    @staticmethod
    def _sent() -> int:
        with open("/proc/thread-self/net/dev") as counters:
            return int(next(line for line in counters if "lo:" in line).split(":")[1].split()[9])


@pytest.fixture
def link() -> Iterator[Play]:
    """Plays a test in a thread that has the link."""
    if os.geteuid() != 0:
        pytest.skip("a network namespace wants root")
    if why := _filter.refused():
        pytest.skip(f"this kernel refuses the program: {why}")
    with ThreadPoolExecutor(1) as thread:
        yield lambda story: thread.submit(lambda: story(Guarded())).result()


def test_nothing_passes_but_until_the_deadline(link: Play) -> None:
    def story(link: Guarded) -> None:
        assert link.register()
        assert link.passing() == set()
        until_ms = link.open_for(1000)
        assert link.passing() == set(FRAMES)
        last_ms = 0
        while (began_ms := clock_ms()) < until_ms + 20:
            last_ms = began_ms if link.passes(FRAMES["ipv4"]) else last_ms
        assert until_ms - 200 < last_ms < until_ms  # the lower bound: this thread may have to wait for a processor
        assert link.passing() == set()

    link(story)


def test_nothing_comes_in_either(link: Play) -> None:
    def story(link: Guarded) -> None:
        link.register()
        link.own.netlink.change(_filters.every_one(1, _filters.EGRESS, _filters.DEADLINE), rtnl.RTM_DELTFILTER)
        assert link.passing() == set(FRAMES)
        assert not link.hears_itself()
        link.open_for(60_000)
        assert link.hears_itself()

    link(story)


def test_a_closed_gate_keeps_the_address_and_opens_again(link: Play) -> None:
    def story(link: Guarded) -> None:
        link.register()
        link.open_for(60_000)
        assert link.held.close(("v1",)) == {"v1": True}
        assert link.passing() == set()
        assert link.served.left_s() == 0xFFFFFFFF
        link.open_for(60_000)
        assert link.passing() == set(FRAMES)

    link(story)


def test_a_gate_that_is_handed_over_again_stays_as_it_is(link: Play) -> None:
    """By the next hactld, while clients are served."""

    def story(link: Guarded) -> None:
        link.register()
        link.open_for(60_000)
        link.register()
        assert link.passing() == set(FRAMES)
        link.held.close(("v1",))
        assert link.passing() == set()  # one program is there, not two

    link(story)


def test_the_next_node_watch_finds_the_old_deadline_and_replaces_it(link: Play) -> None:
    def story(link: Guarded) -> None:
        link.register()
        link.open_for(60_000)
        link.held = HeldGates(exact=True)  # its process ended: the kernel keeps the program
        assert link.passing() == set(FRAMES)
        link.register()
        assert link.passing() == set()

    link(story)


def test_requests_are_held_back_and_admitted_beside_the_deadline(link: Play) -> None:
    def story(link: Guarded) -> None:
        link.register()
        link.open_for(60_000)
        link.held.refuse(("v1",))
        assert link.passing() == set(FRAMES)  # none of them is a request
        link.open_for(60_000)  # admits them
        link.held.close(("v1",))
        assert link.passing() == set()

    link(story)


def test_a_removed_address_leaves_no_filter_behind(link: Play) -> None:
    def story(link: Guarded) -> None:
        link.register()
        link.served.remove()
        link.own.set_up("lo")
        assert link.passing() == set(FRAMES)

    link(story)


def test_without_a_place_for_filters_the_gate_is_one_by_lifetime(link: Play) -> None:
    def story(link: Guarded) -> None:
        link.own.netlink.change(_filters.hook(1), rtnl.RTM_DELQDISC)
        assert not link.register()

    link(story)


def test_a_link_that_goes_away_while_its_filters_are_put_there_is_an_error(link: Play) -> None:
    """The gate by lifetime would be shut behind a filter of which nobody knows."""

    def story(link: Guarded) -> None:
        link.register()
        link.open_for(60_000)
        link.own.netlink.change(_filters.hook(1), rtnl.RTM_DELQDISC)
        with pytest.raises(BadGate):
            link.register()

    link(story)
