"""Failover and `hactl doctor` on the networks that sites have: one MAC address per port, routers, bonds and IPv6."""

import json
import subprocess
from collections.abc import Iterator
from itertools import takewhile

import pytest

from hactl.volume.health.reach import PRIMARY_ROUNDS, ROUND_MS
from hwlab.cluster.setup import CONFIG, install, serve, status, wait_until, wait_until_serving
from hwlab.machines import netns
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import CLIENTS, LAN, HostRole
from tests.lab.labs import TRIES, WritingClient, assert_valid, fresh_lab, history, served_lab, server, shared_lab

pytestmark = pytest.mark.lab

DRILLS = ("kill-primary", "planned-move")
ALL_OK = {"n1": "ok", "n2": "ok", "n3": "ok"}


def doctor(lab: Lab) -> dict[str, str]:
    """The result of each node's packet test, followed by the names of its findings."""
    for _ in range(TRIES):  # On an overloaded machine, a node may miss the deadline for its report.
        text = lab.hosts["n1"].sh("hactl doctor --json", timeout_s=180, check=False)
        if "could not be examined within" not in text:
            break
    report = json.loads(text)
    found = [each for each in report["findings"] if each["check"].startswith("link-")]
    print(*found, *report["floating_ips"], sep="\n")
    return {
        row["node"]: " ".join([row["result"], *(each["check"] for each in found if each["nodes"] == [row["node"]])])
        for row in report["floating_ips"]
    }


def backup(lab: Lab) -> Host:
    primary = server(lab)
    return next(node for node in lab.with_role(HostRole.NODE) if node is not primary)


def wait_until_ready(lab: Lab) -> None:
    assert lab.topology.volume is not None
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))


def switch(lab: Lab, node: Host, kind: str) -> None:
    """Gives a backup node another kind of link."""
    node.sh(f"""sed -i 's/^floating_ip_link.*/floating_ip_link = "{kind}"/' {CONFIG} && systemctl restart hactld""")
    show = f"ip -n hactl-v1 -oneline link show up type {kind}"
    wait_until(lambda: "service" in node.sh(show, check=False), f"{node.name} to have a link of the kind {kind}")
    if kind == "ipvlan":
        wait_until_ready(lab)


def wait_until_cut_off(lab: Lab, node: Host) -> None:
    """Asks the other nodes, because a hactld that has just started knows no primary yet."""
    others = [other for other in lab.with_role(HostRole.NODE) if other is not node]

    def reasons() -> str:
        return str([row["reasons"] for row in status(others)["nodes"] if row["name"] == node.name])

    wait_until(lambda: "does not reach" in reasons(), f"{node.name} to find that its link is cut off")


def client_connects(lab: Lab) -> bool:
    connect = f"timeout 5 bash -c ': </dev/tcp/{lab.topology.volume.address.partition('/')[0]}/2049'"
    return lab.hosts["c1"].command.run(["sh", "-c", connect], check=False).status == 0


class TestOneMacAddress:
    @pytest.fixture(scope="class")
    @staticmethod
    def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
        with shared_lab(request, "topologies", "onemac") as made:
            yield made

    def test_doctor_passes_with_ipvlan_and_finds_the_node_with_macvlan(self, lab: Lab) -> None:
        primary, node = server(lab), backup(lab)
        epoch = status([primary])["volumes"][0]["epoch"]
        switch(lab, node, "macvlan")
        try:
            wait_until_cut_off(lab, node)
            assert doctor(lab) == ALL_OK | {node.name: "failed link-dropped"}
        finally:
            switch(lab, node, "ipvlan")
        assert status([primary])["volumes"][0]["epoch"] == epoch

    @pytest.mark.long
    def test_the_port_drops_other_mac_addresses_in_both_directions(self, lab: Lab) -> None:
        node, client = backup(lab), lab.hosts["c1"]

        def arrives(sender: Host, receiver: Host, target: str, source: str) -> bool:
            listener = receiver.command.start(["python3", "-c", LISTEN])
            assert listener.stdout is not None and listener.stdout.readline() == b"ready\n"
            sender.command.run(["python3", "-c", SEND, f"{target}{source}".replace(":", "")])
            return listener.wait(60) == 0

        own, far, other = *(host.sh("cat /sys/class/net/lan/address") for host in (node, client)), "02:00:00:00:00:99"
        assert arrives(node, client, far, own) and arrives(client, node, own, far)
        assert not arrives(node, client, far, other) and not arrives(client, node, other, far)

    @pytest.mark.long
    def test_a_node_with_macvlan_gets_no_volume(self, lab: Lab) -> None:
        primary, node = server(lab), backup(lab)
        switch(lab, node, "macvlan")
        wait_until_cut_off(lab, node)
        assert "does not reach" in primary.sh(f"hactl volume move v1 {node.name} 2>&1", timeout_s=120, check=False)
        assert server(lab) is primary and client_connects(lab)
        switch(lab, node, "ipvlan")

    @pytest.mark.long
    @pytest.mark.parametrize("drill", DRILLS)
    def test_a_drill_is_valid(self, lab: Lab, drill: str) -> None:
        assert_valid(lab, drill)


SEND = """
import socket, sys
socket.socket(socket.AF_PACKET, socket.SOCK_RAW).sendto(bytes.fromhex(sys.argv[1] + "88b5") + bytes(50), ("lan", 0))
"""
LISTEN = """
import socket
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
packets.bind(("lan", 0x88B5))
packets.settimeout(10)
print("ready", flush=True)
packets.recv(100)
"""


@pytest.mark.long
@pytest.mark.parametrize("topology", ["router", "staticroutes"])
def test_clients_behind_a_router_work_through_both_drills(topology: str) -> None:
    with served_lab("topologies", topology) as lab:
        assert "via 10.77.5.1 dev far" in lab.hosts["c1"].sh("ip route get 10.77.1.50")
        for drill in DRILLS:
            assert_valid(lab, drill)
        assert doctor(lab) == ALL_OK
        lab.hosts["r1"].links[LAN].cut()
        assert not client_connects(lab)
        assert set(doctor(lab).values()) == {"unknown link-unknown"}


@pytest.mark.long
class TestVlanOnBond:
    @pytest.fixture(scope="class")
    @staticmethod
    def lab() -> Iterator[Lab]:
        with served_lab("topologies", "bondvlan") as made:
            yield made

    @pytest.mark.parametrize("drill", DRILLS)
    def test_a_drill_is_valid(self, lab: Lab, drill: str) -> None:
        assert_valid(lab, drill)

    def test_the_volume_stays_when_the_active_interface_of_the_bond_fails(self, lab: Lab) -> None:
        primary, writer, show = (
            server(lab),
            WritingClient(lab.hosts["c1"]),
            "cat /sys/class/net/lan-bond/bonding/active_slave",
        )
        active = primary.sh(show)
        primary.sh(f"ip link set {active}-port down")
        wait_until(lambda: primary.sh(show) not in ("", active), "the bond to use its other interface")
        assert client_connects(lab)
        writer.end()
        assert server(lab) is primary
        primary.sh(f"ip link set {active}-port up")


@pytest.mark.long
class TestOnlyIpv6:
    @pytest.fixture(scope="class")
    @staticmethod
    def lab() -> Iterator[Lab]:
        """The cluster is created by `init`, `invite` and `join`, which must find the IPv6 addresses by themselves."""
        with fresh_lab("topologies", "ipv6") as made:
            made.up(print)
            first, *others = made.with_role(HostRole.NODE)
            install([first, *others], print)
            first.sh("ip -6 route add default via fe80::1 dev lan && hactl init demo", timeout_s=180)
            first.sh("ip -6 route delete default")
            for host in others:
                member = first.command.start(["hactl", "invite"])
                assert member.stdout is not None
                _, command = member.stdout.readline(), member.stdout.readline().decode()
                host.sh(command, timeout_s=200)
                assert member.wait(60) == 0
            serve(made, print)
            yield made

    def test_only_ssh_uses_ipv4(self, lab: Lab) -> None:
        for host in lab.hosts.values():
            assert {link["ifname"] for link in json.loads(host.sh("ip -4 -json address"))} == {"lo", "mgmt"}
        assert "10.77." not in server(lab).sh(f"cat {CONFIG}")

    def test_doctor_passes(self, lab: Lab) -> None:
        assert doctor(lab) == ALL_OK

    @pytest.mark.parametrize("drill", [*DRILLS, "hang-daemon"])
    def test_a_drill_is_valid(self, lab: Lab, drill: str) -> None:
        """In `hang-daemon`, only the gate in the kernel keeps the old primary from answering."""
        assert_valid(lab, drill)


@pytest.mark.long
class TestDoctorOnAClientNetwork:
    """The heartbeats use another network, so a node with a broken client network still answers the command."""

    @pytest.fixture(scope="class")
    @staticmethod
    def lab() -> Iterator[Lab]:
        with served_lab("topologies", "clientnet") as made:
            yield made

    def test_the_packets_leave_the_floating_ip_with_the_primary(self, lab: Lab) -> None:
        client = lab.hosts["c1"]
        watch = client.command.start(["timeout", "200", "ip", "-4", "monitor", "neigh", "dev", "clients"])
        writer, mac = WritingClient(client), server(lab).sh("ip -n hactl-v1 -brief link show service").split()[2]
        assert doctor(lab) == ALL_OK
        writer.end()
        client.sh("ip neighbour replace 10.77.4.99 dev clients lladdr 02:00:00:00:00:99")  # It ends the watch below.
        assert watch.stdout is not None
        changes = [line.decode() for line in takewhile(lambda line: b"10.77.4.99" not in line, watch.stdout)]
        changes.append(client.sh("ip neighbour show dev clients to 10.77.4.50"))
        assert {line.split("lladdr ")[1].split()[0] for line in changes if "10.77.4.50" in line} == {mac}

    def test_a_port_with_a_small_mtu_is_found(self, lab: Lab) -> None:
        node = backup(lab)
        port = [*netns.entering(lab.name), "ip", "link", "set", netns.tap_name(node.name, CLIENTS), "mtu"]
        subprocess.run([*port, "1400"], check=True)
        try:
            assert doctor(lab) == ALL_OK | {node.name: "failed link-mtu"}
        finally:
            subprocess.run([*port, "1500"], check=True)

    def test_a_wrong_vlan_is_found(self, lab: Lab) -> None:
        node = backup(lab)
        address = f"{node.addresses[CLIENTS]}/24"
        node.sh(
            f"ip link add wrong link clients up type vlan id 43 && ip address delete {address} dev clients && "
            f"ip address add {address} dev wrong && systemctl restart hactld"
        )
        try:
            wait_until_cut_off(lab, node)
            assert doctor(lab) == ALL_OK | {node.name: "failed link-network"}
        finally:
            node.sh(f"ip link delete wrong && ip address add {address} dev clients && systemctl restart hactld")
            wait_until_ready(lab)

    def test_a_primary_that_no_client_reaches_hands_the_volume_over(self, lab: Lab) -> None:
        old, writer = server(lab), WritingClient(lab.hosts["c1"])
        old.links[CLIENTS].cut()
        try:
            wait_until(lambda: status([old])["volumes"][0]["server"] not in (None, old.name), "the handover")
            wait_until(lambda: client_connects(lab), "the client to reach the new primary")
            wait_until_cut_off(lab, old)
        finally:
            old.links[CLIENTS].heal()
        wait_until_ready(lab)
        assert writer.end()["acknowledged"]
        last = [entry for entry in history(old) if entry["kind"] == "takeover"][-1]
        assert "does not reach" in last["cause"] and last["stall_ms"] >= (PRIMARY_ROUNDS - 1) * ROUND_MS

    def test_a_named_interface_replaces_an_ambiguous_choice(self, lab: Lab) -> None:
        """The interface `lan` comes before `clients`, and so does `lo`."""
        node = backup(lab)
        node.sh("ip address add 10.77.4.60/32 dev lo && ip address add 10.77.4.112/24 dev lan metric 500")
        try:
            wait_until_cut_off(lab, node)
            assert "link-ambiguous" in doctor(lab)[node.name]
            node.sh("hactl volume set v1 --interface clients", timeout_s=120)
            wait_until_ready(lab)
            node.sh(f"hactl volume move v1 {node.name}", timeout_s=120)
            assert client_connects(lab)
        finally:
            node.sh("ip address delete 10.77.4.60/32 dev lo; ip address delete 10.77.4.112/24 dev lan")
            node.sh("hactl volume set v1 --interface defaults", timeout_s=120)
            wait_until_ready(lab)
