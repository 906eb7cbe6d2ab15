"""A volume's links, routes and path from the host, on this machine's kernel. A child process plays the host."""

from __future__ import annotations

import json
import multiprocessing
import os
import select
import socket
import subprocess
import textwrap
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from fs.address import _namespace
from fs.address._namespace import Namespace
from fs.address.links import _kinds
from fs.address.links._follower import HostFollower
from fs.errors import NotPossible
from fs.health._network import link_faults
from fs.model import VolumeSpec
from fs.shared import _libc
from hwlab.cluster.setup import wait_until

_CLONE_NEWNS, _PRIVATE = 0x20000, (1 << 18) | (1 << 14)
HOST = """
link set lo up
link add eth0 type veth peer name eth1
link set eth0 up
link set eth1 up
address add 192.0.2.11/24 dev eth0
address add 2001:db8::11/64 dev eth0 nodad
address add 203.0.113.11/24 dev eth1
"""


def ip(words: str) -> Any:
    """Runs in the namespace of the calling thread."""
    return json.loads(subprocess.run(["ip", "-json", *words.split()], capture_output=True, check=True).stdout or "[]")


def on_host(*lines: str) -> None:
    with _kinds.visiting(_kinds.HOST_NAMESPACE):
        subprocess.run(["ip", "-batch", "-"], input="\n".join(lines) + "\n", text=True, check=True)


def gateways(destination: str) -> list[str]:
    """Returns the next hops of the route that matches, or nothing if the destination is unreachable."""
    try:
        [route] = ip(f"route get fibmatch {destination}")
    except subprocess.CalledProcessError:
        return []
    return [hop.get("gateway", hop["dev"]) for hop in route.get("nexthops", [route])]


class Volume:
    def __init__(self, kind: str, address: str = "192.0.2.50/24", name: str = "v1", parents=(), idle=True) -> None:
        self.spec = VolumeSpec(name=name, device="", fstype="ext4", address_cidr=address, clients=(), link=kind)
        self.announced = 0
        self.namespace = Namespace(name, kind=kind, parents=parents)
        self.follower = HostFollower(self.spec, self.namespace, self._announce)
        self.namespace.enter()
        self.namespace.make_links(self.spec.interfaces)
        self.follower.prepare(idle=idle)

    def _announce(self) -> None:
        self.announced += 1

    def serve(self, *clients: str) -> Volume:
        for link in self.namespace.links:
            # As in fs.address._floating_ip. Otherwise an IPv6 address is tentative until a kernel worker has run.
            flag = "nodad" if self.spec.interface.version == 6 else ""
            ip(f"address add {link.interfaces[0]} dev {link.name} {flag}")
            # Even then it is that worker which adds the local route, and packets are dropped until it has.
            local = f"route show table local {link.interfaces[0].ip} type local"
            wait_until(partial(ip, f"-{self.spec.interface.version} {local}"), "the local route", every_s=0.01)
        self.follower.open(clients)
        return self

    def follow(self) -> None:
        self.follower.follow(expiring=False)

    def source_seen_from_host(self) -> str | None:
        """Returns the address from which a datagram of the host arrives, if the reply arrives too."""
        family = socket.AF_INET if self.spec.interface.version == 4 else socket.AF_INET6
        with _kinds.visiting(_kinds.HOST_NAMESPACE):
            client = socket.socket(family, socket.SOCK_DGRAM)
        with client, socket.socket(family, socket.SOCK_DGRAM) as server:
            server.bind((str(self.spec.interface.ip), 0))
            for each in (client, server):
                each.settimeout(1)
            try:
                client.sendto(b"?", server.getsockname())
                _, source = server.recvfrom(1)
                server.sendto(b"!", source)
                client.recv(1)
            except TimeoutError:
                return None
        return source[0]


def _as_host(story: Callable[[str], None], directory: Path, kind: str) -> str | None:
    try:
        _libc.unshare(_libc.CLONE_NEWNET | _CLONE_NEWNS)
        _libc.mount("none", "/", "none", _PRIVATE)
        on_host(HOST)
        for each in _kinds._MODES if story is the_kind_changes_only_when_no_volume_is_served else [kind]:
            on_host(f"link add name trial link eth1 type {each}", "link delete trial")
        if story is the_rules_of_the_manual_filter_the_volume:
            subprocess.run(["iptables", "--policy", "FORWARD", "DROP"], check=True)
    except (PermissionError, FileNotFoundError, subprocess.CalledProcessError) as error:
        return f"this machine lacks namespaces, a kind of link or iptables: {error}"
    _namespace._RUN_NETNS = directory
    with ThreadPoolExecutor(1) as thread:
        thread.submit(story, kind).result()
    return None


def routes_are_copied(kind: str) -> None:
    on_host("route add default via 203.0.113.1", "route add 10.1.0.0/16 via 192.0.2.1 mtu 1400")
    volume = Volume(kind).serve()
    assert (gateways("10.1.0.9"), gateways("10.2.0.9")) == (["192.0.2.1"], [])
    assert ip("route show 10.1.0.0/16")[0]["metrics"] == [{"mtu": 1400}]
    on_host(
        "route delete 10.1.0.0/16",
        "route add 10.2.0.0/16 nexthop via 192.0.2.1 weight 3 nexthop via 192.0.2.2 nexthop via 203.0.113.1",
        "route add 10.3.0.0/16 via 192.0.2.3 table 7",
        "route add 10.3.0.0/16 via 192.0.2.4 metric 9",
        "route add 10.3.0.0/16 via 192.0.2.5 metric 8",
        "route add 10.4.0.0/16 dev eth0",
        "route add 10.5.0.0/16 via 10.4.0.1",
        "route add 10.6.0.0/16 via 192.0.2.6 table 1000",
    )
    volume.follow()
    expected = [[], ["192.0.2.1", "192.0.2.2"], ["192.0.2.5"], ["service"], ["10.4.0.1"], ["192.0.2.6"]]
    assert [gateways(f"10.{number}.0.9") for number in range(1, 7)] == expected
    assert [hop["weight"] for hop in ip("route show 10.2.0.0/16")[0]["nexthops"]] == [3, 1]

    def faults() -> list[str]:
        routed = volume.follower.routes.samples
        return [fault for fault, _ in link_faults(volume.namespace, volume.namespace.links, routed)]

    assert faults() == []
    ip("route flush proto static")
    assert faults() == ["route"]


def ipv6_routes_are_copied(kind: str) -> None:
    on_host("route add ::/0 via fe80::1 dev eth0", "route add 2001:db8:1::/48 via 2001:db8::1")
    volume = Volume(kind, "2001:db8::50/64").serve()
    assert (gateways("2001:db8:9::9"), gateways("2001:db8:1::9")) == (["fe80::1"], ["2001:db8::1"])
    on_host("route delete ::/0", "route replace 2001:db8:1::/48 nexthop via 2001:db8::2 nexthop via fe80::3 dev eth0")
    volume.follow()
    assert (gateways("2001:db8:9::9"), sorted(gateways("2001:db8:1::9"))) == ([], ["2001:db8::2", "fe80::3"])


def replies_leave_beside_the_address_that_the_client_uses(kind: str) -> None:
    on_host("route add 10.1.0.0/16 via 192.0.2.1", "route add default via 203.0.113.1")
    Volume(kind, "192.0.2.50/24,203.0.113.50/24").serve().follow()
    assert gateways("10.1.0.9 from 192.0.2.50") == ["192.0.2.1"]
    assert gateways("10.1.0.9 from 203.0.113.50") == gateways("10.2.0.9 from 192.0.2.50") == ["203.0.113.1"]
    assert gateways("192.0.2.21 from 203.0.113.50") == [ip("route show 192.0.2.0/24")[0]["dev"]]


def the_host_reaches_its_volume_only_while_it_serves(kind: str) -> None:
    for name, address, own in (("v4", "192.0.2.50/24", "192.0.2.11"), ("v6", "2001:db8::50/64", "2001:db8::11")):
        volume = Volume(kind, address, name).serve(own)
        assert volume.source_seen_from_host() == own
        volume.follower.withdraw()
        with _kinds.visiting(_kinds.HOST_NAMESPACE):
            assert gateways(str(volume.spec.interface.ip)) == ["eth0"]


def the_link_follows_the_mtu_and_the_mac_address(kind: str) -> None:
    volume = Volume(kind).serve()
    for mtu in (9000, 1300, 1500):
        on_host(f"link set eth0 mtu {mtu}")
        volume.follow()
        assert ip("link show service")[0]["mtu"] == int(Path("/proc/sys/net/ipv6/conf/service/mtu").read_text()) == mtu
    on_host("link set eth0 address 02:00:00:00:00:07")
    volume.follow()
    assert volume.namespace.links[0].mac.hex(":") == ip("link show service")[0]["address"]
    assert volume.announced == (kind == "ipvlan")
    assert volume.source_seen_from_host() == "192.0.2.11"


def the_host_path_follows_the_address_of_the_host(kind: str) -> None:
    volume = Volume(kind).serve("192.0.2.11")
    on_host("address delete 192.0.2.11/24 dev eth0", "address add 192.0.2.12/24 dev eth0")
    volume.follow()
    assert volume.source_seen_from_host() == "192.0.2.12"
    assert [entry["dst"] for entry in ip("neighbour show nud permanent")] == ["192.0.2.12"]


def an_idle_link_follows_the_address_to_another_parent(kind: str) -> None:
    volume = Volume(kind)
    before = volume.namespace.links[0].parent
    on_host("address delete 192.0.2.11/24 dev eth0", "address add 192.0.2.11/24 dev eth1")
    volume.follower.prepare(idle=True)
    assert ip("link show service")[0]["link_index"] == volume.namespace.links[0].parent != before
    on_host("address flush dev eth1", "link add br0 type bridge", "link add eth2 master br0 type veth peer name eth3")
    volume.follower.prepare(idle=True)
    assert "no Ethernet interface" in str(volume.follower.no_parent)
    on_host("address add 192.0.2.11/24 dev eth2")
    with pytest.raises(NotPossible, match="eth2"):
        volume.follower.prepare(idle=True)


def parent_of_link() -> str:
    [link] = [each for each in ip("link show") if each["ifname"].startswith("service")]
    with _kinds.visiting(_kinds.HOST_NAMESPACE):
        return socket.if_indextoname(link["link_index"])


def the_address_of_another_service_does_not_choose_the_parent(kind: str) -> None:
    on_host("address add 203.0.113.60/32 dev lo", "address add 203.0.113.61/32 dev eth0")
    on_host("link add first index 900 type veth peer name second", "link set first arp off")
    on_host("address add 198.51.100.11/24 dev first", "address add 198.51.100.60/24 dev lo")
    Volume(kind, "203.0.113.50/24")
    assert parent_of_link() == "eth1"
    with pytest.raises(NotPossible, match="no Ethernet interface"):
        Volume(kind, "198.51.100.50/24", "v2")


def a_link_in_use_keeps_its_parent_until_it_is_idle(kind: str) -> None:
    on_host("address add 192.0.2.12/24 dev eth1")
    Volume(kind, parents=("eth0",)).serve()
    with ThreadPoolExecutor(1) as thread:  # The next hactld adopts the volume, which has another setting by now.
        volume = thread.submit(Volume, kind, parents=("eth1",), idle=False).result()
        assert parent_of_link() == "eth0"
        ip("address flush dev service")
        thread.submit(volume.follower.prepare, idle=True).result()
    assert parent_of_link() == "eth1"
    with pytest.raises(NotPossible, match="no interface named eth7"):
        Volume(kind, name="v2", parents=("eth7",))


def a_link_tells_which_neighbours_answer(kind: str) -> None:
    far = _namespace._RUN_NETNS / "hactl-far"
    with ThreadPoolExecutor(1) as thread:
        thread.submit(Namespace("far").enter).result()
    on_host(f"link set eth1 netns {far}", "route add default via 192.0.2.1", "route add ::/0 via fe80::1 dev eth0")
    with _kinds.visiting(far):
        ip("link set eth1 up")
        ip("address add 192.0.2.21/24 dev eth1")
        ip("address add 2001:db8::21/64 dev eth1 nodad")
        mac = ip("link show eth1")[0]["address"]
    for name, prefix, length, gateways in (("v4", "192.0.2.", 24, ["192.0.2.1"]), ("v6", "2001:db8::", 64, [])):
        neighbours = Volume(kind, f"{prefix}50/{length}", name).follower.neighbours
        client, absent = f"{prefix}21", f"{prefix}22"
        assert neighbours.candidates([client, f"{prefix}11", "198.51.100.7"]) == [*gateways, client]

        def ask(neighbours=neighbours, addresses=(client, absent)):
            neighbours.ask(addresses)
            select.select([neighbours._sockets[1]], [], [], 1)
            answers = neighbours.answers()
            return answers and answers.macs

        assert any(ask()[client] for _ in range(10))  # The kernel starts a new link a moment later.
        assert ask() == {client: mac, absent: ""}  # This question is a unicast frame.
        ip("link set service down")
        assert ask(addresses=[client]) is None
    with _kinds.visiting(far):
        learned = {entry["dst"]: entry["lladdr"] for entry in ip("neighbour show") if "fe80" not in entry["dst"]}
    with _kinds.visiting(_kinds.HOST_NAMESPACE):
        assert learned == dict.fromkeys(("192.0.2.11", "2001:db8::11"), ip("link show eth0")[0]["address"])


def the_kind_changes_only_when_no_volume_is_served(kind: str) -> None:
    other = {"ipvlan": "macvlan", "macvlan": "ipvlan"}[kind]

    def kind_after_restart() -> str:
        _kinds._chosen.clear()
        Volume(kind)
        return ip("-details link show service")[0]["linkinfo"]["info_kind"]

    Volume(other, "192.0.2.51/24", "v2").serve()
    assert kind_after_restart() == other
    with _kinds.visiting(_namespace._RUN_NETNS / "hactl-v2"):
        ip("address flush dev service")
    assert kind_after_restart() == kind
    assert _kinds.choose_kind(other, ()) == kind, "a change of the setting waits for the next start"


def the_rules_of_the_manual_filter_the_volume(kind: str) -> None:
    manual = (Path(__file__).parents[3] / "docs/manual/networks.md").read_text()
    rules = textwrap.dedent(manual.split("v1.rules <<'END'\n")[1].split("   END")[0])
    Volume(kind).serve("192.0.2.11")

    def connects(port: int) -> bool:
        with socket.create_server(("", port)), _kinds.visiting(_kinds.HOST_NAMESPACE), socket.socket() as client:
            client.settimeout(1)
            return client.connect_ex(("192.0.2.50", port)) == 0

    subprocess.run(["iptables-restore"], input=rules, text=True, check=True)
    assert not connects(2049)
    subprocess.run(["iptables-restore"], input=rules.replace("10.77.1.16", "192.0.2.0"), text=True, check=True)
    assert (connects(2049), connects(7749), connects(22)) == (True, True, False)


def a_busy_parent_is_named(kind: str) -> None:
    on_host("link add br0 type bridge", "link set eth0 master br0")
    with pytest.raises(NotPossible, match=f"{kind} on eth0.*part of a bridge"):
        Volume(kind)


@pytest.mark.parametrize("kind", ["ipvlan", "macvlan"])
@pytest.mark.parametrize(
    "story",
    [
        routes_are_copied,
        ipv6_routes_are_copied,
        replies_leave_beside_the_address_that_the_client_uses,
        the_host_reaches_its_volume_only_while_it_serves,
        the_link_follows_the_mtu_and_the_mac_address,
        the_host_path_follows_the_address_of_the_host,
        an_idle_link_follows_the_address_to_another_parent,
        the_address_of_another_service_does_not_choose_the_parent,
        a_link_in_use_keeps_its_parent_until_it_is_idle,
        a_link_tells_which_neighbours_answer,
        the_kind_changes_only_when_no_volume_is_served,
        the_rules_of_the_manual_filter_the_volume,
        a_busy_parent_is_named,
    ],
)
@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
def test_links(tmp_path: Path, story: Callable[[str], None], kind: str) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as child:
        if obstacle := child.submit(_as_host, story, tmp_path, kind).result():
            pytest.skip(obstacle)
