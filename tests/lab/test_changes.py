"""Nodes and the key change while a client writes: nothing moves, no lease lapses, nobody waits for long."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from hwlab.cluster.setup import KEY, status, wait_until
from hwlab.machines.protocols import Host, Lab
from tests.lab.labs import (
    WritingClient,
    assert_all_there,
    beside_the_export,
    change_while_a_node_fails,
    enlarge_luns,
    grow_volume,
    lapses,
    locks,
    prepare_node,
    served_lab,
    total_bytes,
)

pytestmark = [pytest.mark.lab, pytest.mark.long]

STALL_MS_MAX = 3000
"""Far below what any takeover costs a client that writes all the time, and above what a busy machine may cost."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("members", "spare") as made:
        yield made


@pytest.fixture
def own_lab() -> Iterator[Lab]:
    """For a test after which the cluster has other nodes."""
    with served_lab("othermembers", "spare") as made:
        yield made


def run(host: Host, *argv: str) -> None:
    print(f"{host.name}# {' '.join(argv)}")
    print(host.command.run(argv, timeout_s=150).text)


def wait_for_ready(host: Host, count: int) -> None:
    def ready() -> bool:
        nodes = status([host])["nodes"]
        return len(nodes) == count and all(node["ready"] for node in nodes)

    wait_until(ready, f"{count} nodes to be ready")


def test_nodes_and_the_key_change_while_a_client_writes(own_lab: Lab) -> None:
    lab = own_lab
    n4 = lab.hosts["n4"]
    before = status([lab.hosts["n1"]])
    primary = lab.hosts[before["volumes"][0]["server"]]
    writer = WritingClient(lab.hosts["c1"])
    lapses_before = lapses(primary)

    arguments = prepare_node(primary, n4, 4)
    run(primary, "hactl", "node", "add", *arguments)
    wait_for_ready(primary, 4)
    run(primary, "hactl", "node", "remove", "n4")
    wait_until(lambda: any("removed" in line for line in status([n4])["problems"]), "n4 to know that it was removed")
    run(n4, "systemctl", "stop", "hactld", "hactl-nodewatch")
    refused = primary.command.run(["hactl", "node", "add", *arguments], check=False, timeout_s=60)
    assert refused.status == 1 and b"belonged to another node" in refused.stderr

    arguments = prepare_node(primary, n4, 5)
    busy = (status([primary])["leader"], primary.name)
    replaced = next(lab.hosts[name] for name in ("n3", "n2", "n1") if name not in busy)
    run(primary, "hactl", "node", "replace", replaced.name, *arguments)
    run(replaced, "systemctl", "stop", "hactld", "hactl-nodewatch")
    wait_for_ready(primary, 3)
    old_key = primary.sh(f"cat {KEY}")
    run(primary, "hactl", "key", "rotate")
    wait_for_ready(primary, 3)

    written = writer.end()
    after = status([primary])
    [key] = {host.sh(f"cat {KEY}") for host in (primary, n4)}
    assert key != old_key and len(key.split()) == 1
    assert after["config"]["version"] == 8 and after["config"]["behind"] == []
    for name in ("server", "epoch", "key"):
        assert after["volumes"][0][name] == before["volumes"][0][name]
    # On a machine that is too busy another leader may be elected meanwhile; the serving node must not notice.
    assert lapses(primary) == lapses_before
    assert written["acknowledged"] > 100 and max(written["stalls"]) < STALL_MS_MAX


def test_a_volume_grows_with_its_lun(lab: Lab) -> None:
    grow_volume(lab)


def test_the_volumes_of_a_node_that_dies_go_to_different_nodes(lab: Lab) -> None:
    by = lab.hosts["n1"]
    address, clients = ("--address", "10.77.1.51/24"), ("--clients", "10.77.1.0/24")
    run(by, "hactl", "volume", "add", "v2", lab.disks["v2"].device, *address, *clients, "--format")

    def servers(by: Host) -> list[str]:
        return [each["server"] for each in status([by])["volumes"] if each["state"] == "serving"]

    wait_until(lambda: len(servers(by)) == 2, "both volumes to be served")
    one, other = servers(by)
    if one != other:
        run(by, "hactl", "volume", "move", "v2", one)
    wait_until(lambda: servers(by) == [one, one], "both volumes to be on one node")
    dead = lab.hosts[one]
    left = next(host for host in (by, lab.hosts["n2"]) if host is not dead)
    dead.power.off()
    wait_until(lambda: len({*servers(left)} - {one}) == 2, "two nodes to serve the volumes of the dead one")
    dead.power.on()
    wait_for_ready(left, 3)
    run(left, "hactl", "volume", "stop", "v2")
    run(left, "hactl", "volume", "remove", "v2", "--yes")


def server_of(by: Host, volume: str) -> str:
    """Which node serves it, once all other nodes could."""

    def well() -> bool:
        now = status([by])  # empty while that node boots
        found = [each["state"] for each in now.get("volumes", ())]
        return found == ["serving"] and all(node["ready"] for node in now["nodes"])

    wait_until(well, f"{volume} to be served, and all nodes to be ready", 120)
    [one] = status([by])["volumes"]
    assert one["name"] == volume
    server: str = one["server"]
    return server


def answers(client: Host, address: str) -> bool:
    script = f"import socket; socket.create_connection(('{address}', 2049), timeout=3).close()"
    return client.command.run(["python3", "-c", script], check=False).status == 0


def fail_in_the_middle(lab: Lab, failing: str, *change: str, by: str = "") -> Host:
    """A node loses its power when the command has shown its first line: the label is written then, and the volume
    begins to move. Returns a node that ran all the time."""
    other = next(lab.hosts[name] for name in ("n1", "n2", "n3") if name != failing)
    print(f"{by or other.name}# hactl volume {' '.join(change)}    ({failing} loses its power meanwhile)")
    lab.hosts.get(by, other).command.wait_reachable(60)  # Only the kept ssh connection ends at a power loss.
    command = lab.hosts.get(by, other).command.start(["sh", "-c", f"exec hactl volume {' '.join(change)} 2>&1"])
    assert command.stdout is not None
    first = command.stdout.readline()
    lab.hosts[failing].power.off()
    print((first + command.communicate(timeout=120)[0]).decode(), "exit code", command.returncode)
    lab.hosts[failing].power.on()
    return other


def test_a_served_volume_gets_another_address_and_name_while_nodes_fail(lab: Lab) -> None:
    client, by = lab.hosts["c1"], lab.hosts["n1"]
    server, writer = server_of(by, "v1"), WritingClient(client)
    old, new = "10.77.1.50", "10.77.1.52"
    run(by, "hactl", "volume", "move", "v1")
    run(by, "hactl", "volume", "set", "v1", "--address", f"{new}/24", "--plan")
    run(by, "hactl", "volume", "rename", "v1", "w1", "--plan")
    assert status([by])["volumes"][0]["address"] == f"{old}/24"

    server = server_of(by, "v1")
    by = fail_in_the_middle(lab, server, "set", "v1", "--address", f"{new}/24")
    assert server_of(by, "v1") != server and status([by])["volumes"][0]["address"] == f"{new}/24,{old}/24"
    assert answers(client, old) and answers(client, new)
    refused = by.command.run(["hactl", "volume", "set", "v1", "--drop-address", old], check=False, timeout_s=60)
    assert refused.status == 1 and b"10.77.1.21" in refused.stderr, refused
    written = writer.end()
    client.sh(f"umount /mnt/v1 && mount -t nfs4 -o vers=4.2,hard {new}:/ /mnt/v1")
    assert_all_there(client, written["acknowledged"])
    writer = WritingClient(client)
    run(by, "hactl", "volume", "set", "v1", "--drop-address", old)
    assert answers(client, new) and not answers(client, old)

    server = server_of(by, "v1")
    run(by, "hactl", "volume", "rename", "v1", "w1")
    assert server_of(by, "w1") != server
    server = server_of(by, "w1")
    assert "export" in lab.hosts[server].sh("ls /srv/w1")
    by = fail_in_the_middle(lab, server, "rename", "w1", "v1")
    assert server_of(by, "v1") != server
    written = writer.end()
    assert_all_there(client, written["acknowledged"])
    run(by, "hactl", "volume", "set", "v1", "--address", f"{old}/24")
    client.sh(f"umount /mnt/v1 && mount -t nfs4 -o vers=4.2,hard {old}:/ /mnt/v1")
    server_of(by, "v1")
    run(by, "hactl", "volume", "set", "v1", "--drop-address", new)


def test_clients_change_to_an_address_in_another_network_while_nodes_fail(lab: Lab) -> None:
    client, by = lab.hosts["c1"], lab.hosts["n1"]
    server, writer = server_of(by, "v1"), WritingClient(client)
    old, new = "10.77.1.50", "10.77.0.50"
    clients = ("--clients", "10.77.1.0/24,no_root_squash", "--clients", "10.77.0.0/24,no_root_squash")
    by = fail_in_the_middle(lab, server, "set", "v1", "--address", f"{new}/24", *clients)
    assert server_of(by, "v1") != server and answers(client, old) and answers(client, new)
    refused = by.command.run(["hactl", "volume", "set", "v1", "--drop-address", old], check=False, timeout_s=60)
    assert refused.status == 1 and b"10.77.1.21" in refused.stderr, refused
    written = writer.end()
    client.sh(f"umount /mnt/v1 && mount -t nfs4 -o vers=4.2,hard {new}:/ /mnt/v1")
    assert_all_there(client, written["acknowledged"])

    writer = WritingClient(client)
    by = fail_in_the_middle(lab, server_of(by, "v1"), "set", "v1", "--drop-address", old)
    server_of(by, "v1")
    assert answers(client, new) and not answers(client, old)
    assert_all_there(client, writer.end()["acknowledged"])
    run(by, "hactl", "volume", "set", "v1", "--address", f"{old}/24")
    client.sh(f"umount /mnt/v1 && mount -t nfs4 -o vers=4.2,hard {old}:/ /mnt/v1")
    server_of(by, "v1")
    run(by, "hactl", "volume", "set", "v1", "--drop-address", new, *clients[:2])


def test_a_served_volume_gets_another_lease_while_its_server_fails(lab: Lab) -> None:
    client, by = lab.hosts["c1"], lab.hosts["n1"]

    def leases() -> tuple[int, int]:
        """Of the server, and as the client knows it."""
        server = lab.hosts[server_of(by, "v1")]
        [known] = re.findall(r",lease_time=(\d+)", client.sh("cat /proc/self/mountstats"))
        return int(server.sh("cat /run/hactl/nfs/v1/nfsd/nfsv4leasetime")), int(known)

    server, writer = server_of(by, "v1"), WritingClient(client)
    assert leases() == (10, 10)
    by = fail_in_the_middle(lab, server, "set", "v1", "--lease-s", "30", "--grace-s", "30", "--threads", "64")
    assert leases() == (30, 30)
    assert lab.hosts[server_of(by, "v1")].sh("cat /run/hactl/nfs/v1/nfsd/threads").strip() == "64"
    run(by, "hactl", "volume", "set", "v1", "--lease-s", "10", "--grace-s", "10", "--threads", "8")
    assert leases() == (10, 10) and status([by])["volumes"][0]["grace_s"] == 10
    assert_all_there(client, writer.end()["acknowledged"])


def test_clients_that_waited_keep_their_locks_when_a_stopped_volume_gets_another_name(lab: Lab) -> None:
    client, by = lab.hosts["c1"], lab.hosts["n1"]
    server_of(by, "v1")
    writer = WritingClient(client)
    run(by, "hactl", "volume", "stop", "v1")
    run(by, "hactl", "volume", "rename", "v1", "w1")
    run(by, "hactl", "volume", "start", "w1")
    assert locks(lab.hosts[server_of(by, "w1")], "w1") == 1
    run(by, "hactl", "volume", "rename", "w1", "v1")
    assert locks(lab.hosts[server_of(by, "v1")]) == 1
    assert_all_there(client, writer.end()["acknowledged"])


def test_nodes_fail_while_a_volume_is_moved_stopped_and_checked(lab: Lab) -> None:
    server, writer = server_of(lab.hosts["n1"], "v1"), WritingClient(lab.hosts["c1"])
    by = fail_in_the_middle(lab, server, "move", "v1")
    server = server_of(by, "v1")
    by = fail_in_the_middle(lab, server, "stop", "v1")
    if status([by])["volumes"][0]["state"] != "stopped":  # it led, and the next leader did not know of the command
        run(by, "hactl", "volume", "stop", "v1")
    wait_for_ready(by, 3)
    by = fail_in_the_middle(lab, server, "check", "v1", "--repair", by=server)
    run(by, "hactl", "volume", "start", "v1")
    server_of(by, "v1")
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


def test_nodes_fail_while_a_volume_grows(lab: Lab) -> None:
    client, by = lab.hosts["c1"], lab.hosts["n1"]
    server_of(by, "v1")
    writer = WritingClient(client)
    for moment_s in (1.5, 3.0):  # the command takes some four
        before = total_bytes(client)
        enlarge_luns(lab)
        change_while_a_node_fails(lab, moment_s, "grow", "v1")
        server_of(by, "v1")
        assert total_bytes(client) > before
    assert_all_there(client, writer.end()["acknowledged"])


def test_a_volume_changes_while_a_client_writes_and_is_removed(lab: Lab) -> None:
    client, by = lab.hosts["c1"], lab.hosts["n1"]
    server_of(by, "v1")
    before, writer = status([by])["volumes"][0], WritingClient(client)
    run(by, "hactl", "volume", "set", "v1", "--clients", "10.77.1.21/32,no_root_squash", "--grace-s", "12")
    assert status([by])["volumes"][0]["server"] != before["server"]
    assert max(writer.end()["stalls"]) < STALL_MS_MAX
    server = lab.hosts[status([by])["volumes"][0]["server"]]
    planted = server.sh("umask 077; echo secret >/srv/v1/planted && sync && stat --format=%i /srv/v1/planted").strip()
    assert beside_the_export(client) == {planted: ["read", "write"]}, (
        "a trusted host reaches that, and nothing of hactl's"
    )
    run(by, "hactl", "volume", "set", "v1", "--clients", "10.77.1.0/24")
    assert beside_the_export(client) == {}
    assert client.sh("touch /mnt/v1/roots && stat --format=%U /mnt/v1/roots 2>&1", check=False).strip() != "root"
    run(by, "hactl", "volume", "set", "v1", "--clients", "10.77.1.0/24,ro")
    assert "Read-only file system" in client.sh("touch /mnt/v1/roots 2>&1", check=False)
    assert client.sh("cat /mnt/v1/records")

    client.sh("umount /mnt/v1")
    assert by.command.run(["hactl", "volume", "remove", "v1", "--yes"], check=False, timeout_s=60).status == 1
    run(by, "hactl", "volume", "stop", "v1")
    run(by, "hactl", "volume", "check", "v1")
    disk = lab.disks["v1"].device
    by.sh(f"debugfs -w -R 'set_inode_field <2> links_count 77' {disk}-part2 2>&1")
    assert by.command.run(["hactl", "volume", "check", "v1"], check=False, timeout_s=60).status == 5
    run(by, "hactl", "volume", "check", "v1", "--repair")
    run(by, "hactl", "volume", "check", "v1")
    run(by, "hactl", "volume", "set", "v1", "--address", "10.77.1.52/24", "--lease-s", "15", "--grace-s", "15")
    run(by, "hactl", "volume", "set", "v1", "--clients", "10.77.1.0/24,no_root_squash", "--node", "n1", "--node", "n2")
    run(by, "hactl", "volume", "start", "v1")
    client.sh("mount -t nfs4 -o vers=4.2,hard 10.77.1.52:/ /mnt/v1 && cat /mnt/v1/records && umount /mnt/v1")
    run(by, "hactl", "volume", "stop", "v1")
    run(by, "hactl", "volume", "remove", "v1", "--yes")
    for node in ("n2", "n3"):
        wait_until(lambda node=node: status([lab.hosts[node]])["volumes"] == [], f"{node} to forget the volume")
    by.sh(f"udevadm settle; mount {disk}-part2 /mnt && test -s /mnt/export/records && umount /mnt")  # nor reserves it

    again = ("--format", "--force", "--reuse-name", "--address", "10.77.1.50/24", "--clients", "10.77.1.0/24")
    run(by, "hactl", "volume", "add", "v1", disk, *again)
    wait_until(lambda: [each["state"] for each in status([by])["volumes"]] == ["serving"], "the new v1 to be served")
    run(by, "hactl", "volume", "stop", "v1")
    run(by, "hactl", "volume", "remove", "v1", "--wipe", "--yes")
    assert by.sh(f"wipefs --no-act {disk}") == ""
