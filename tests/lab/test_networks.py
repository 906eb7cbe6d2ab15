"""docs/manual/networks.md on real kernels. n1 keeps ipvlan, and n2 is switched to macvlan, so both kinds are tested."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator

import pytest

from hwlab.cluster.setup import CONFIG, status, wait_until, wait_until_serving
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import HERE, WritingClient, locks, power_cycle, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

FLOATING = "10.77.1.50"
KINDS = {"n1": "ipvlan", "n2": "macvlan"}
ROUTERS = "10.77.1.21", "10.77.1.22"
"""Both are addresses of the client, which also has the remote addresses on `lo`."""


def manual(heading: str) -> list[str]:
    """Returns the scripts in a section of the manual."""
    section = (HERE.parents[1] / "docs/manual/networks.md").read_text().split(f"# {heading}\n")[1].split("\n## ")[0]
    blocks = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    return ["set -e\n" + re.sub(r"^   ", "", block, flags=re.MULTILINE) for block in blocks]


def link(node: Host) -> dict:
    found = node.sh("ip -n hactl-v1 -json -details link show service", check=False)
    return json.loads(found)[0] if found.startswith("[") else {}


def kind(node: Host) -> str | None:
    return link(node).get("linkinfo", {}).get("info_kind")


def settle(lab: Lab) -> None:
    """A restarted hactld can be ready for the others before it has their reports, so each node is asked."""
    since_s = time.monotonic()
    for node in lab.with_role(HostRole.NODE):
        wait_until_serving(lab.topology.volume, [node], since_s)


def move(lab: Lab, name: str) -> Host:
    if server(lab).name != name:
        lab.hosts[name].sh(f"until hactl volume move v1 {name}; do sleep 0.5; done", timeout_s=90)
    return lab.hosts[name]


def wait_for_locks(node: Host, count: int) -> None:
    wait_until(lambda: locks(node) == count, f"{count} locks on {node.name}")


def pings(host: Host, options: str = "") -> bool:
    return host.command.run(["sh", "-c", f"ping -c 1 -W 1 {options} {FLOATING}"], check=False).status == 0


def connects(host: Host) -> bool:
    return host.command.run(["timeout", "3", "bash", "-c", f"</dev/tcp/{FLOATING}/2049"], check=False).status == 0


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("networks", "two") as made:
        yield made


def test_a_node_switches_its_kind_of_link_only_without_volumes(lab):
    assert [kind(lab.hosts[name]) for name in KINDS] == ["ipvlan", "ipvlan"]
    node, writer = move(lab, "n2"), WritingClient(lab.hosts["c1"])
    assert link(node)["address"] == node.sh("cat /sys/class/net/lan/address").strip()
    [script] = manual("Switch between ipvlan and macvlan")
    node.sh("hactl config set cluster.floating_ip_link=macvlan", timeout_s=120)
    lab.hosts["n1"].sh(f"sed -i '/^floating_ip_link/s/macvlan/ipvlan/' {CONFIG}")

    node.sh(script.replace("hactl node drain\n", ""))
    wait_until(lambda: "keeps ipvlan" in node.sh("journalctl --unit hactld"), "the warning")
    settle(lab)
    assert kind(node) == "ipvlan"

    move(lab, "n2").sh(script, timeout_s=90)
    wait_until(lambda: kind(node) == "macvlan", "the new link")
    wait_for_locks(move(lab, "n2"), 1)
    assert writer.end()["acknowledged"]


def test_nodes_keep_their_own_mounts_and_locks_when_the_volume_moves(lab):
    writers = []
    for name in KINDS:
        lab.hosts[name].sh(f"mkdir -p /mnt/own && mount -t nfs4 -o hard {FLOATING}:/ /mnt/own", timeout_s=60)
        writers.append(WritingClient(lab.hosts[name], f"/mnt/own/{name}"))
    for name in KINDS:
        primary = move(lab, name)
        for other in KINDS:
            lab.hosts[other].sh("timeout 30 dd if=/dev/zero of=/mnt/own/probe bs=64k count=1 conv=fsync")
            assert ("dev hactl" in lab.hosts[other].sh(f"ip route get {FLOATING}")) == (other == name)
        wait_for_locks(primary, 2)
    for name, writer in zip(KINDS, writers, strict=True):
        assert writer.end()["acknowledged"]
        lab.hosts[name].sh("umount /mnt/own")


@pytest.mark.parametrize("name", sorted(KINDS, reverse=True))
def test_the_volume_follows_the_routes_and_the_mtu_of_its_node(lab, name):
    client, node = lab.hosts["c1"], lab.hosts[name]
    client.sh(
        f"ip address replace {ROUTERS[1]}/24 dev lan; for n in 1 129; do ip address replace 198.51.100.$n dev lo; done"
    )
    node.sh(f"ip route add 198.51.100.0/25 via {ROUTERS[0]}; ip link set lan mtu 1300")
    move(lab, name)
    wait_until(lambda: pings(client, "-I 198.51.100.1") and link(node)["mtu"] == 1300, "the route and the lower MTU")
    assert not pings(client, "-I 198.51.100.129")

    hops = " ".join(f"nexthop via {router}" for router in ROUTERS)
    node.sh(f"ip route add 198.51.100.128/25 {hops}; ip route delete 198.51.100.0/25; ip link set lan mtu 1500")
    wait_until(lambda: pings(client, "-I 198.51.100.129") and link(node)["mtu"] == 1500, "the change")
    wait_until(lambda: not pings(client, "-I 198.51.100.1"), "the removal of the first route")
    wait_until(lambda: pings(node, "-M do -s 1472"), "a large packet from the node itself")
    node.sh("ip route delete 198.51.100.128/25")
    client.sh(f"ip address delete {ROUTERS[1]}/24 dev lan")  # Drills use it for their second client.


@pytest.mark.parametrize("name", sorted(KINDS, reverse=True))
def test_a_backup_hears_that_the_floating_ip_is_in_use(lab, name):
    """With ipvlan, the answer does not arrive on the volume's link."""
    script = """
import sys
from concurrent.futures import ThreadPoolExecutor
from fs.address._namespace import Namespace
from fs.address._floating_ip import FloatingAddress
from fs.model import VolumeSpec

def listen(address):
    spec = VolumeSpec(name="v1", device="", fstype="ext4", address_cidr=address, clients=())
    namespace = Namespace("v1", kind=sys.argv[1])
    namespace.enter()
    namespace.make_links(spec.interfaces)
    return any(FloatingAddress(spec, namespace, None).answered_elsewhere() for _ in range(10))

print(*ThreadPoolExecutor(1).map(listen, ("10.77.1.50/24", "10.77.1.51/24")))
"""
    move(lab, next(other for other in KINDS if other != name))
    node = lab.hosts[name]
    assert node.sh('PYTHONPATH=/usr/lib/hactl python3 -c "$1" "$2"', script, kind(node)).split() == ["True", "False"]


@pytest.mark.parametrize("name", KINDS)
def test_the_parent_is_put_into_a_bridge_as_the_manual_says(lab, name):
    node, writer = move(lab, name), WritingClient(lab.hosts["c1"])
    settle(lab)
    refused = node.sh("ip link add br0 type bridge; ip link set lan master br0 2>&1; ip link delete br0")
    assert "busy" in refused
    for script in manual("Put the parent into a bridge or bond"):
        node.sh(script.replace("eth0", "lan").replace("10.77.1.12", str(node.addresses["lan"])), timeout_s=90)
    settle(lab)
    wait_for_locks(move(lab, name), 1)
    assert link(node)["link_index"] == int(node.sh("cat /sys/class/net/br0/ifindex"))
    wait_until(lambda: pings(node), "the path from the node to its volume")

    node.sh("ip link set br0 address 02:00:00:00:77:0$1", name[1])
    own = link(node)["address"]
    wait_until(lambda: own in lab.hosts["c1"].sh(f"ip neighbour show {FLOATING}") and pings(node), "the announcement")
    assert writer.end()["acknowledged"]


def test_the_firewall_of_the_manual_is_in_place_before_a_rebooted_node_serves(lab):
    """The lab's kernel has no netfilter tables for IP, so the manual's unit loads a routing rule that blocks the nodes.

    tests/fs/address/test_links.py loads the manual's own rules."""
    nodes = lab.with_role(HostRole.NODE)
    wait_until(lambda: all(connects(node) for node in nodes), "the nodes to reach the volume")
    _, unit = manual("Filter a volume's traffic")
    for node in nodes:
        node.sh("echo rule add to 10.77.1.8/29 ipproto 6 sport 2049 blackhole >/etc/hactl/v1.rules")
        drop_in = "/etc/systemd/system/hactl-firewall@v1.service.d/lab.conf"
        node.command.put({drop_in: b'[Service]\nEnvironment="LOAD=ip -batch"\n'})
        node.sh(unit + "sync")
    writer, rebooted = WritingClient(lab.hosts["c1"]), server(lab)
    power_cycle(rebooted)
    settle(lab)
    wait_until(lambda: (now := status([rebooted])) and not now["witness"]["used_by"], "the witness to be released")
    assert "blackhole" in rebooted.sh("ip -n hactl-v1 rule")
    server(lab).power.off()
    wait_for_locks(rebooted, 1)
    wait_until(lambda: pings(rebooted), "the path from the node to its volume")
    assert connects(lab.hosts["c1"]) and not connects(rebooted)
    assert writer.end()["acknowledged"]
    for node in nodes:
        if node is not rebooted:
            node.power.on()
    settle(lab)


def test_the_last_node_unmounts_its_own_volume_before_hactl_stops(lab):
    node = server(lab)
    node.sh("ip -n hactl-v1 rule delete to 10.77.1.8/29", check=False)
    next(other for other in lab.with_role(HostRole.NODE) if other is not node).sh("hactl node drain")
    node.sh(f"mkdir -p /mnt/own && mount -t nfs4 -o hard {FLOATING}:/ /mnt/own && echo kept >/mnt/own/last")
    # shutdown.target stops units in the same way: by conflicts, in one transaction.
    units = "hactl-nodewatch.service hactld.service remote-fs-pre.target mnt-own.mount"
    node.sh('systemd-run --property "Conflicts=$1" true', units)
    wait_until(lambda: "inactive" in node.sh("systemctl is-active hactl-nodewatch", check=False), "the stop", 150)
    log = node.sh("journalctl --output cat _PID=1")
    assert log.rindex("Unmounted mnt-own.mount") < log.rindex("Stopping hactl-drain")
    node.sh("systemctl start hactl-nodewatch hactld")
    assert lab.hosts["c1"].sh("cat /mnt/v1/last", timeout_s=120).strip() == "kept"
