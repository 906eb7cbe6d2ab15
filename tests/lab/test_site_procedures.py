"""Runs procedures of the manual as they are printed, on the README's set-up with stock servers."""

import json

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import wait_until
from tests.lab.labs import WritingClient, assert_all_there, served_lab, server, steps
from tests.lab.stock_hosts import assert_clean_status
from tests.lab.test_import import CLEAN_UP, MOUNT_THIN, OVERLAY
from tests.lab.test_local_disks import await_writes
from tests.lab.test_procedures import commands, follow
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long]
SERVERS = ("n1", "n2")
DOCKER = {"bridge": "none", "iptables": False, "exec-opts": ["native.cgroupdriver=cgroupfs"]}
"""The containers need no network, and the lab's client has no D-Bus."""
IMAGE = """set -e
mkdir -p /root/image/bin; cp /bin/busybox /root/image/bin; ln -s busybox /root/image/bin/sh
tar -C /root/image -c . | docker import - busybox
"""
APPEND = "n=0; until [ -e /data/end ]; do echo $((n += 1)) >>/data/log && sync /data/log || exit; sleep 0.05; done"
SECRET = "confidential" * 40


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """The second disk of each server is larger than the first by the header of LUKS."""
    lines = [f"hosts.{name}.disks_mb = [160, 176]" for name in SERVERS]
    lines += ["hosts.c1.memory_mb = 1024", "volume.snapshots = true", 'volume.clients = ["10.77.1.0/24"]']
    with served_lab("sitesteps", write_topology(tmp_path_factory.mktemp("lab"), "debian13", *lines)) as made:
        yield made


def test_a_container_keeps_writing_to_a_docker_volume_in_a_failover(lab, tmp_path):
    client = lab.hosts["c1"]
    client.command.put({"/etc/docker/daemon.json": json.dumps(DOCKER).encode()})
    install_packages([client], ["docker.io", "busybox-static"], tmp_path)
    client.sh(f"systemctl start docker && {IMAGE}", timeout_s=180)
    follow(lab, commands("client-setup.md", "Docker"))
    assert server(lab).sh("cd /srv/v1/export/app; stat -c %U file; cat file").split() == ["nobody", "hello"]
    for options in ("", ",nfsvers=4"):
        client.sh(f"docker volume create old --opt type=nfs --opt device=:/app --opt o=addr=10.77.1.50{options}")
        refused = client.sh("! docker run --rm --volume old:/data busybox sh -c true 2>&1", timeout_s=180)
        assert "failed to mount local volume" in refused
        client.sh("docker volume rm old")

    def lines():
        return client.sh("cat /mnt/v1/app/log", check=False, timeout_s=120).split()

    client.sh('docker run --detach --name writer --volume app:/data:nocopy busybox sh -c "$1"', APPEND, timeout_s=120)
    wait_until(lines, "the container to write")
    (primary := server(lab)).power.off()
    before = len(lines())
    wait_until(lambda: len(lines()) > before + 20, "the container to write again", 120)
    primary.power.on()
    assert client.sh("touch /mnt/v1/app/end && docker wait writer", timeout_s=180) == "0"
    assert (written := lines()) == [str(number + 1) for number in range(len(written))]
    client.sh("docker rm writer && systemctl stop docker.socket docker containerd", timeout_s=120)
    assert_clean_status(lab)
    server(lab).sh("hactl export remove v1 /app", timeout_s=60)


def test_a_running_server_reads_its_leg_of_a_stopped_volume(lab, tmp_path):
    """docs/manual/mirrors.md asks for this if the legs differ."""
    node = lab.hosts["n2"]
    install_packages([node], ["jq"], tmp_path)
    await_writes(lab)
    [wwid] = (row["wwid"] for row in json.loads(node.sh("hactl disk list --json")) if row["node"] == node.name)
    node.sh("hactl volume stop v1", timeout_s=120)
    assert "busy" in node.sh("dmsetup create own --readonly --table '0 8 linear /dev/ubdb 0' 2>&1", check=False)
    disks = f"DISKS=/dev/disk/by-id/wwn-0x{wwid.removeprefix('naa.')}"
    found = node.sh(f"set -e; {disks}\n{OVERLAY}STORAGE=$parts\n{MOUNT_THIN}cat /mnt/rescue/export/probe\n{CLEAN_UP}")
    wait_until(lambda: "rescue" not in node.sh("dmsetup ls; losetup; ls /var/tmp"), "the devices to disappear")
    node.sh("hactl volume start v1 && hactl volume move v1 n2", timeout_s=180)
    assert found == lab.hosts["c1"].sh("cat /mnt/v1/probe", timeout_s=120)
    assert_clean_status(lab)


def copies(node, device):
    return int(node.sh(f'dd if={device} bs=1M iflag=direct | grep -acF "$1"', SECRET, check=False, timeout_s=180))


def test_legs_on_luks_hide_the_data_and_return_after_a_crash_and_a_reboot(lab, tmp_path):
    client, first, servers = lab.hosts["c1"], lab.hosts["n1"], [lab.hosts[name] for name in SERVERS]
    prepare, create, replace = (f"set -e\n{step}".replace("/dev/sdc", "/dev/ubdc") for step in steps("luks.md"))
    install_packages(servers, ["cryptsetup", "systemd-cryptsetup"], tmp_path)
    for node in servers:
        node.sh(prepare, timeout_s=300)
    assert "is not empty" in first.sh(f"exec 2>&1; {create}".replace("--force", ""), check=False, timeout_s=120)
    print(first.sh(create, timeout_s=300))
    assert_clean_status(lab)
    client.sh("mount -t nfs4 10.77.1.51:/ /media && echo new >/media/file && umount /media", timeout_s=120)
    first.sh("hactl volume stop v2 && hactl volume remove v2 --yes", timeout_s=180)

    client.sh('echo "$1" | dd of=/mnt/v1/secret conv=fsync', SECRET, timeout_s=120)
    writer = WritingClient(client)
    print(first.sh(replace, timeout_s=600))
    assert_clean_status(lab)
    for node in servers:
        assert copies(node, "/dev/ubdb") and copies(node, "/dev/mapper/leg") and not copies(node, "/dev/ubdc")
    (primary := server(lab)).power.off()
    await_writes(lab)
    primary.power.on()
    primary.command.wait_reachable(180)
    assert_clean_status(lab)
    inject("reboot-and-wait", server(lab))
    assert_clean_status(lab)
    assert_all_there(client, writer.end()["acknowledged"])


def test_a_cluster_moves_to_a_new_network_while_a_client_writes(lab):
    """It comes last, because it changes the addresses of the lab. The disks are in the network that changes."""
    client, first, printed = lab.hosts["c1"], lab.hosts["n1"], commands("networks.md", "Move to a new network")
    remount = next(number for number, (host, _) in enumerate(printed) if host == client.name)
    first.sh("hactl disk set-network 10.77.1.0/24", timeout_s=300)
    assert_clean_status(lab)
    writer = WritingClient(client)
    exports = next(number for number, (_, command) in enumerate(printed) if "export set" in command)
    follow(lab, [*printed[:exports], (first.name, "hactl disk set-network 10.77.3.0/24"), *printed[exports:remount]])
    acknowledged = writer.end()["acknowledged"]
    follow(lab, printed[remount:])
    assert "10.77.1." not in first.sh("hactl disk list && hactl status && hactl export list && hactl config show")
    (primary := server(lab)).power.off()
    client.sh("dd if=/dev/zero of=/mnt/v1/after count=1 conv=fsync", timeout_s=180)
    assert server(lab) is not primary
    assert_all_there(client, acknowledged)
