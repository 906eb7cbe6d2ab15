"""What is dropped before a planned move, and how the queues are read: on this machine's own kernel and loopback."""

import contextlib
import ctypes
import os
import socket
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from fs.address import _filters
from fs.address._floating_ip import FloatingAddress
from fs.address._namespace import Link, Namespace
from fs.errors import FsError
from fs.kernel import _netlink
from fs.kernel._netlink import NetlinkSocket
from fs.model import GateMessages, VolumeSpec
from fs.nfs.load import _connections, _requests
from fs.nfs.load._requests import Requests
from fs.nfs.load.requests import Queues, unreached
from fs.peers import NFS_PORT
from fs.shared import _libc

SO_ATTACH_FILTER = 26
ETH_P_ALL = 0x0003
OWN = {socket.AF_INET: "127.0.0.1", socket.AF_INET6: "::1"}


@pytest.fixture(params=list(OWN), ids=["ipv4", "ipv6"])
def family(request: pytest.FixtureRequest) -> int:
    with socket.socket(request.param) as sock:
        try:
            sock.bind((OWN[request.param], 0))
        except OSError:
            pytest.skip("this machine has no such loopback address")
    return int(request.param)


@contextlib.contextmanager
def connection(family: int, port: int = 0) -> Iterator[tuple[socket.socket, socket.socket]]:
    """(client, server)."""
    with (
        socket.create_server((OWN[family], port), family=family) as listening,
        socket.create_connection(listening.getsockname()[:2]) as client,
        listening.accept()[0] as server,
    ):
        yield client, server


def has_data(frame: bytes) -> bool:
    """Of a whole Ethernet frame: is it a TCP segment with data?"""
    kind, packet = frame[12:14], frame[14:]
    if kind == b"\x08\x00" and packet[9] == socket.IPPROTO_TCP:
        headers, length = (packet[0] & 15) * 4, int.from_bytes(packet[2:4], "big")
    elif kind == b"\x86\xdd" and packet[6] == socket.IPPROTO_TCP:
        headers, length = 40, 40 + int.from_bytes(packet[4:6], "big")
    else:
        return False
    return length > headers + (packet[headers + 12] >> 4) * 4


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace wants root")
def test_segments_with_data_are_dropped_and_nothing_else(family: int) -> None:
    """As the filter of a packet socket the program's verdict is how many bytes are kept: 2 of a dropped frame."""

    def compare() -> None:
        own = Namespace("test")
        _libc.unshare(_libc.CLONE_NEWNET)  # of this thread: nobody else's frames
        own.netlink = NetlinkSocket()
        own.set_up("lo")
        program = ctypes.create_string_buffer(_filters.PROGRAM, len(_filters.PROGRAM))
        with contextlib.ExitStack() as stack:
            whole, filtered = (stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) for _ in range(2))
            attached = struct.pack("HP", len(_filters.PROGRAM) // 8, ctypes.addressof(program))
            filtered.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, attached)
            for link in (whole, filtered):
                link.settimeout(5)
                link.bind(("lo", ETH_P_ALL))
            client, server = stack.enter_context(connection(family))
            client.sendall(b"a request")
            server.recv(100)
            seen = set()
            while seen != {True, False}:
                frame, kept = whole.recv(2000), filtered.recv(2000)
                assert kept == (frame[:2] if has_data(frame) else frame)
                seen.add(has_data(frame))
        own.netlink.close()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(compare).result()


class Loopback(Namespace):
    def present(self) -> dict[str, int]:
        return {"lo": 1}


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace wants root")
def test_the_messages_of_a_gate_hold_requests_back_and_let_them_in_again(spec: VolumeSpec) -> None:
    def send(gate: GateMessages, message: bytes) -> int:
        with socket.socket(fileno=os.dup(gate.fd)) as link:
            link.send(message)
            return _netlink.error_of(link.recv(4096))

    def refuse_and_admit() -> int:
        own = Loopback("v1")
        own.links = (Link(name="lo", index=1, parent=1, mac=b"", interfaces=spec.interfaces),)
        _libc.unshare(_libc.CLONE_NEWNET)
        own.netlink = NetlinkSocket()
        own.set_up("lo")
        served = FloatingAddress(spec, own, cast(Any, None))
        served.admit_requests()
        gate = served.gate()
        with connection(socket.AF_INET) as (client, server):
            if error := send(gate, gate.refuse):
                return error
            server.settimeout(0.3)
            client.sendall(b"a request")
            with pytest.raises(TimeoutError):
                server.recv(100)
            assert send(gate, gate.admit) == 0
            server.settimeout(5)
            assert server.recv(100) == b"a request"
        served.close()
        own.netlink.close()
        return 0

    with ThreadPoolExecutor(1) as thread:
        if error := thread.submit(refuse_and_admit).result():
            pytest.skip(f"this kernel has no such filter: {os.strerror(error)}")


def renewal_reply(operations=1, first=53):
    words = (0x80000050, 7, 1, 0, 0, 0, 0, 0, 0, operations, first)
    return struct.pack("!11I", *words).ljust(84, b"\0")


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace wants root")
def test_only_the_reply_to_a_renewal_is_withheld_and_the_next_reply_takes_it_along(spec, family):
    def exchange(served, requests, client, server):
        def withheld():
            return [(each.host, each.withheld) for each in requests.connections()] == [(OWN[family], True)]

        for other in (renewal_reply(operations=2), renewal_reply(first=22), renewal_reply()[:80]):
            server.sendall(other)
            assert not withheld() and client.recv(200) == other
        server.sendall(renewal_reply())
        assert withheld() and requests._queues(served.withholds).unsent == 0
        assert requests._queues(withholding=False).unsent == len(renewal_reply())
        server.sendall(b"the next reply")
        assert not withheld() and client.recv(200) == renewal_reply() + b"the next reply"
        server.sendall(renewal_reply())
        assert withheld()
        served.admit_requests()
        assert client.recv(200) == renewal_reply() and not served.withholds
        assert Path("/proc/sys/net/ipv4/tcp_retries2").read_text() == "15\n"

    def in_namespace():
        own = Loopback("v1")
        _libc.unshare(_libc.CLONE_NEWNET)
        with contextlib.closing(NetlinkSocket()) as own.netlink:
            own.set_up("lo")
            served = FloatingAddress(spec, own, None)
            served.admit_requests()
            try:
                served.withhold_renewals()
            except OSError as error:
                return error
            with connection(family, NFS_PORT) as (client, server):
                client.settimeout(5)
                server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return exchange(served, Requests(None, SimpleNamespace(family=family)), client, server)

    with ThreadPoolExecutor(1) as thread:
        if error := thread.submit(in_namespace).result():
            pytest.skip(f"this kernel has no such filter: {error}")


def test_queues_tell_what_is_unread_and_what_never_left(family: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with connection(family) as (client, server):
        monkeypatch.setattr(_connections, "NFS_PORT", server.getsockname()[1])
        mine = Requests(None, SimpleNamespace(family=family))
        assert mine._queues() == Queues(unread=0, unsent=0)
        client.sendall(b"x" * 100)
        while not mine._queues().unread:
            pass
        assert mine._queues() == Queues(unread=100, unsent=0)
        server.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while True:
                server.send(b"y" * 65536)
        assert mine._queues().unsent > 0


def test_a_move_waits_until_the_last_lost_reply_has_arrived(monkeypatch):
    """Each reply needs a segment of its own, and the client's filter admits those below a size."""

    def admit_below(size):
        _libc.attach_filter(client, [(0x80, 0, 0, 0), (0x35, 0, 1, size), (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFF)])

    mine = Requests(None, SimpleNamespace(family=socket.AF_INET))
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as client:
        monkeypatch.setattr(_connections, "NFS_PORT", listener.getsockname()[1])
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1000)
        client.settimeout(30)
        client.connect(listener.getsockname())
        with listener.accept()[0] as server:
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            admit_below(0)
            server.sendall(bytes(600))
            server.sendall(bytes(900))
            while not mine.connections()[0].retransmits:
                pass
            admit_below(800)
            assert len(client.recv(2000)) == 600
            while (unsent := mine._queues().unsent) > 900:
                pass
            assert unsent == 900 and unreached(mine.connections(), {"127.0.0.1"})
            admit_below(2000)
            assert len(client.recv(2000)) == 900
            while unreached(mine.connections(), {"127.0.0.1"}):
                pass
            assert mine._queues().unsent == 0


def test_no_thread_is_stopped_beside_one_that_hangs(monkeypatch):
    """The kernel would wait for it with the mutex of all the host's NFS servers."""
    stopped, spec = [], SimpleNamespace(name="v1", interface=SimpleNamespace(version=4))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        monkeypatch.setattr(_requests, "NFS_PORT", listener.getsockname()[1])
        monkeypatch.setattr(_requests, "_left_s", lambda deadline: 0.5)
        mine = Requests(spec, SimpleNamespace(family=socket.AF_INET, set_threads=stopped.append))
        with pytest.raises(FsError, match="hangs in the kernel"):
            mine.finish(60, lambda: None, hangs=True)
    assert not stopped
