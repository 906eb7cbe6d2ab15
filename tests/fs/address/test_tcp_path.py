"""The test of a TCP path, between two network namespaces that a bridge connects."""

import select
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from fs.address import _tcp_path
from fs.address._tcp_path import TcpPath, address_fault, probe_tcp_path
from fs.shared import _libc

PORT = 9749


class Host(ThreadPoolExecutor):
    """A thread with a network namespace of its own."""

    def do(self, work, *arguments, **options):
        return self.submit(work, *arguments, **options).result()

    def ip(self, *commands, family=()):
        self.do(subprocess.run, ["ip", *family, "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Network:
    def __init__(self, version, stack):
        self.client, self.switch, self.server = hosts = [stack.enter_context(Host(1)) for _ in range(3)]
        self.version = version
        prefix, suffix = ("192.0.2.", "/24") if version == 4 else ("2001:db8::", "/64 nodad")
        self.source, self.address = f"{prefix}1", f"{prefix}2"
        try:
            for host in hosts:
                host.do(_libc.unshare, _libc.CLONE_NEWNET)
            self.switch.ip("link add switch up type bridge mcast_snooping 0")
        except (OSError, subprocess.CalledProcessError) as error:
            pytest.skip(f"this user cannot create network namespaces with a bridge: {error}")
        for number, host in enumerate((self.client, self.server), 1):
            peer = f"peer name eth0 mtu 9000 netns {host.do(threading.get_native_id)}"
            self.switch.ip(f"link add port{number} up mtu 9000 master switch type veth {peer}")
            host.ip("link set lo up", "link set eth0 up", f"address add {prefix}{number}{suffix} dev eth0")
        family = socket.AF_INET if version == 4 else socket.AF_INET6
        self.listener = stack.enter_context(self.server.do(socket.create_server, ("", PORT), family=family))
        self.client.do(socket.create_connection, (self.address, PORT), 30).close()
        self.listener.accept()[0].close()

    def probe(self):
        return self.client.do(probe_tcp_path, self.address, PORT)

    def drop_replies(self, selector):
        self.server.ip(f"rule add {selector} blackhole", family=[f"-{self.version}"])


@pytest.fixture(params=[4, 6])
def network(request, monkeypatch):
    monkeypatch.setattr(_tcp_path, "HANDSHAKE_S", 0.2)
    monkeypatch.setattr(_tcp_path, "PING_S", 0.05)
    with ExitStack() as stack:
        yield Network(request.param, stack)


def test_the_server_does_not_notice_the_test_of_a_healthy_path(network):
    assert network.probe() == TcpPath(source=network.source, mtu=9000, peer_mtu=9000, answers_ping=True)
    assert select.select([network.listener], [], [], 0)[0] == []
    assert network.client.do(address_fault, network.source) is None


def test_a_host_that_stalls_beyond_every_deadline_still_finds_the_answers(network, monkeypatch):
    monkeypatch.setattr(_tcp_path, "HANDSHAKE_S", 0)
    monkeypatch.setattr(_tcp_path, "PING_S", 0)
    assert network.probe() == TcpPath(source=network.source, mtu=9000, peer_mtu=9000, answers_ping=True)


def test_a_closed_port_and_a_silent_one_are_told_apart(network):
    network.listener.close()
    assert network.probe().error == "ECONNREFUSED"
    network.drop_replies(f"ipproto tcp sport {PORT}")
    assert network.probe() == TcpPath(error="ETIMEDOUT", source=network.source, mtu=9000, answers_ping=True)


def test_a_small_mtu_of_the_switch_loses_packets_unless_the_peer_has_it_too(network):
    network.switch.ip("link set port2 mtu 1500")
    assert network.probe().lost_bytes == 9000
    network.server.ip("link set eth0 mtu 1500")
    assert network.probe() == TcpPath(source=network.source, mtu=9000, peer_mtu=1500, answers_ping=True)


def test_a_peer_that_ignores_pings_loses_no_packets(network):
    setting = "ipv4/icmp_echo_ignore_all" if network.version == 4 else "ipv6/icmp/echo_ignore_all"
    network.server.do(subprocess.run, f"echo 1 >/proc/sys/net/{setting}", shell=True, check=True)
    assert network.probe() == TcpPath(source=network.source, mtu=9000, peer_mtu=9000)


def test_a_lost_carrier_address_and_route_are_named(network):
    network.switch.ip("link set port1 down")
    deadline_s = time.monotonic() + 30
    while network.client.do(address_fault, network.source) != "eth0 has no carrier":
        assert time.monotonic() < deadline_s
        network.client.ip("link show eth0")  # This makes the kernel apply a pending change of the carrier.
    network.client.ip("address flush dev eth0")
    assert network.client.do(address_fault, network.source) == "no interface has that address"
    assert network.probe() == TcpPath(error="ENETUNREACH")
