"""What keeps the data on local disks intact and private: the port, a stop, the first comparison, `--wipe`, a tunnel."""

import json
import os

import pytest

from fencing.devices._disk import LABEL_OFFSETS, MIB
from hwlab.cluster.faults import inject
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.guests import host_dir
from tests.lab.labs import WritingClient, assert_all_there, served_lab, server, steps
from tests.lab.test_local_disks import await_writes
from tests.lab.test_sick_disks import spoil, state_of, write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
SERVERS = ("n1", "n2")
ADD = "hactl volume add v2 n1:ubdc n2:ubdc --witness n3 --address 10.77.1.51/24 --clients 10.77.1.0/24 --format"
SECRET = "confidential" * 40
CONNECT = "timeout 20 bash -c ': </dev/tcp/$0/9749' $1 2>&1 && echo connected"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    lines = [f"hosts.{node}.disks_mb = [64, 320]" for node in SERVERS]
    lines.append("timing = { overdue_ms = 5000, lease_ms = 5900, daemon_hang_ms = 6000 }")
    with served_lab("data", write_topology(tmp_path_factory.mktemp("lab"), "localdm", *lines)) as made:
        yield made


def settle(lab):
    wait_until_serving(lab.topology.volume, [lab.hosts[name] for name in (*SERVERS, "n3")])


def second(lab):
    return status([lab.hosts["n1"]])["volumes"][-1]


def read(image, at, length):
    with image.open("rb") as file:
        return os.pread(file.fileno(), length, at)


def overwrite(image, at, data):
    with image.open("r+b") as file:
        os.pwrite(file.fileno(), data, at)


def test_only_nodes_reach_the_port_also_while_hactld_is_stopped(lab):
    client, n1, n2, n3 = (lab.hosts[name] for name in ("c1", "n1", "n2", "n3"))
    portals = {row["node"]: row["address"] for row in json.loads(n1.sh("hactl disk list --json"))}
    client.sh("ip route replace 10.77.2.11 via 10.77.1.11; ip route replace 10.77.2.13 via 10.77.1.13")
    n3.sh("systemctl stop hactld")
    for node in ("n1", "n3"):
        assert "connected" in n2.sh(CONNECT, portals[node])
        assert "refused" in client.sh(CONNECT, portals[node], check=False)
    n3.sh("systemctl start hactld")
    n2.sh("ip address add 10.77.2.112/24 dev san && ip route add 10.77.2.11 dev san src 10.77.2.112")
    wait_until(lambda: "connected" in n2.sh(CONNECT, portals["n1"], check=False), "a node's new address", every_s=1)
    n2.sh("ip address del 10.77.2.112/24 dev san")
    settle(lab)


def test_a_leg_that_misses_a_stop_and_is_restored_gets_the_last_writes(lab):
    """Only the leg's label cannot be written, so it is complete until the stop."""
    primary = server(lab)
    [backup] = (lab.hosts[name] for name in SERVERS if name != primary.name)
    image = host_dir(lab.name, backup.name) / "disk1.img"
    spoil(backup, LABEL_OFFSETS[0] >> 9, heals=False)
    snapshot = image.read_bytes()
    primary.sh('cd /srv/v1/export; echo "$1" | dd of=last conv=fsync', "the last write")
    before = state_of(lab, backup)
    primary.sh("hactl volume stop v1", timeout_s=90)
    overwrite(image, 0, snapshot)
    inject("mend-disk", backup)
    primary.sh("hactl volume start v1", timeout_s=90)
    settle(lab)
    assert (before, b"the last write" in image.read_bytes()) == ("complete", True)
    assert "are identical" in primary.sh("hactl volume compare v1", timeout_s=120)


@pytest.fixture
def images(lab):
    yield [host_dir(lab.name, node) / "disk2.img" for node in SERVERS]
    if second(lab)["name"] == "v2":
        lab.hosts["n1"].sh("hactl volume stop v2; hactl volume remove v2 --wipe --yes", timeout_s=240)


@pytest.mark.parametrize("options", ["--snapshots", "--fs ext4", "--fs xfs --accept-risk"])
def test_a_new_mirror_keeps_a_good_copy_and_a_wipe_leaves_only_zeros(lab, images, options):
    n1, free = lab.hosts["n1"], slice(300 * MIB, 302 * MIB)
    if is_used := options == "--fs ext4":
        overwrite(images[1], 20 * MIB, os.urandom(20 * MIB))
    slow_down = "until hactl volume set-mirror v2 --copy-mb-s 1 2>/dev/null; do sleep 0.2; done"
    print(added := n1.sh(f"{ADD} {options} --reuse-name 2>&1 && {slow_down}", timeout_s=180))
    assert ("erasing the old data" in added) == is_used
    primary = lab.hosts[second(lab)["server"]]
    print(primary.sh("dd if=/dev/urandom of=/srv/v2/export/other bs=1M count=8 conv=fsync 2>&1"))
    primary.sh('cd /srv/v2/export; echo "$1" | dd of=file conv=fsync', SECRET)

    # The sample has missed old contents in free space, and the leg that is the source of copies damages a file.
    first = SERVERS.index(min(row for row in second(lab)["hosts"].items() if row[1] != "n3")[1])
    overwrite(images[first], images[first].read_bytes().index(SECRET.encode()), b"damaged")
    overwrite(images[1], free.start, os.urandom(free.stop - free.start))
    has_pool = options == "--snapshots"  # It needs no equal blocks before it allocates them.
    assert second(lab)["comparison"]["equalizing"] != has_pool
    primary.sh("hactl volume set-mirror v2 --copy-mb-s 100; hactl volume compare v2; [ $? = 5 ]", timeout_s=120)
    wait_until(lambda: second(lab)["comparison"]["affected"], "the name of the file", every_s=1)
    print(comparison := second(lab)["comparison"])
    assert comparison["differing_bytes"] == 4096 and ("xfs" in options or "/export/file" in comparison["affected"][0])
    one, other = (image.read_bytes() for image in images)
    is_kept, is_equalized = SECRET.encode() in (other, one)[first], one[free] == other[free]
    assert is_kept and is_equalized != has_pool

    n1.sh("hactl volume stop v2", timeout_s=90)
    if is_used:
        n1.sh("systemd-run --collect --unit wiping hactl volume remove v2 --wipe --yes")
        wait_until(lambda: not any(read(images[1], 4 * MIB, 4096)), "the erasure to begin", every_s=0.05)
        n1.sh("systemctl kill --signal KILL wiping")
        assert any(read(images[1], LABEL_OFFSETS[0], 4096))
    print(n1.sh("hactl volume remove v2 --wipe --yes 2>&1", timeout_s=240))
    assert [len(image.read_bytes().strip(b"\0")) for image in images] == [0, 0]


def overheard(lab):
    """Returns whether a file that the primary writes appears on the clients' network."""
    primary = server(lab)
    primary.sh("systemd-run --collect --unit listening tcpdump -Z root -U -i lan -w /run/heard not port 2049")
    wait_until(lambda: primary.sh("ls /run/heard", check=False), "tcpdump to listen")
    primary.sh('cd /srv/v1/export; echo "$1" | dd of=secret conv=fsync; ping -c 1 -p 656e646564 10.77.1.13', SECRET)
    wait_until(lambda: primary.sh("grep -c endedended /run/heard", check=False) != "0", "tcpdump to catch up")
    return primary.sh("systemctl stop listening; grep -c confidential /run/heard; rm /run/heard") != "0"


def test_an_encrypted_export_needs_the_tunnel_of_the_recipe(lab, tmp_path):
    """User-Mode Linux lacks the module of WireGuard, so wg-quick starts wireguard-go."""
    n1, n2 = servers = [lab.hosts[name] for name in SERVERS]
    encrypt = "hactl export add v1 /private '10.77.1.0/24(rw,sec=krb5p)' --plan 2>&1"
    n1.sh("hactl disk set-network 10.77.1.0/24", timeout_s=180)
    settle(lab)
    assert overheard(lab)
    for command in (encrypt, "hactl volume set v1 --clients 10.77.1.0/24,xprtsec=tls 2>&1"):
        assert "on its interface for the clients" in n1.sh(f"! {command}", timeout_s=60)

    install_packages(servers, ["wireguard-tools", "wireguard-go"], tmp_path)
    create_key, configure, move = steps("wireguard.md")
    keys, writer = [node.sh(create_key) for node in servers], WritingClient(lab.hosts["c1"])
    for node, variables in ((n1, f"PEER_KEY={keys[1]}"), (n2, f"PEER_KEY={keys[0]} OWN=12 PEER=11")):
        node.command.put(
            {"/etc/systemd/system/wg-quick@.service.d/tun.conf": b"[Service]\nExecStartPre=modprobe tun\n"}
        )
        node.sh(f"set -e; {variables}\n{configure}\nsync", timeout_s=90)
    print(n1.sh(move, timeout_s=180))
    settle(lab)
    assert not overheard(lab) and "/private" in n1.sh(encrypt, timeout_s=60)

    (primary := server(lab)).power.off()
    await_writes(lab)
    primary.power.on()
    settle(lab)
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])
    assert n1.sh("hactl disk list").count("198.51.100.") == 2
