"""docs/manual/disaster-recovery.md: volumes outlive their cluster. Each test continues with what the last one left."""

import json
import os
import re

import pytest

from hwlab.cluster.client import degraded
from hwlab.cluster.setup import start_cluster, status, wait_for_disks, wait_for_leader, wait_until
from hwlab.machines.guests import host_dir, lun_file
from tests.lab.labs import HERE, WritingClient, locks, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]
SHOW_LABELS, OVERLAY, MOUNT_LUN, MOUNT_LVM, MOUNT_MD, MOUNT_THIN, CLEAN_UP = re.findall(
    r"```sh\n(.*?)```", (HERE.parents[1] / "docs/recipes/read-without-hactl.md").read_text(), re.DOTALL
)
ADDRESSES = {"v1": "10.77.1.50", "lvm": "10.77.1.51", "local": "10.77.1.52", "md": "10.77.1.53"}
LUNS = {"v1": ("v1",), "lvm": ("lvm1", "lvm2"), "md": ("md1", "md2")}
CLIENTS = "--clients 10.77.1.0/24,no_root_squash"
FILL = "mkdir -p sub; for i in $(seq 30); do head -c ${i}0k /dev/urandom >sub/$i; done; sha256sum sub/* >/root/$1.sums"


def disks(lab, name):
    if name == "local":
        return "n1:/dev/ubdb n2:/dev/ubdb --witness n3"
    return " ".join(lab.disks[lun].device for lun in LUNS.get(name, (name,)))


def hactl(host, words, *, fails=False):
    done = host.command.run(["sh", "-c", f"hactl {words} 2>&1"], timeout_s=300, check=False)
    print(f"{host.name}# hactl {words}\n{done.text}")
    assert bool(done.status) == fails
    return done.text


def volumes(host):
    return {each["name"]: each for each in status([host]).get("volumes", [])}


def await_served(host, *names):
    def served():
        now = volumes(host)
        return all(name in now and now[name]["state"] == "serving" and not degraded(now[name]) for name in names)

    wait_until(served, f"{', '.join(names)} to be served", 180, every_s=1)


def mount(client, address, name):
    client.sh(f"mkdir -p /mnt/{name} && mount -t nfs4 -o vers=4.2,hard {address}:/ /mnt/{name}", timeout_s=60)


def assert_intact(client, name, where=None):
    check = f"echo 3 >/proc/sys/vm/drop_caches && cd /mnt/{where or name} && sha256sum --check /root/{name}.sums"
    assert client.sh(check, timeout_s=120).count(": OK") == 30


def assert_stale_until_mounted_again(client, name):
    assert "Stale file handle" in client.sh(f"! touch /mnt/{name}/new 2>&1 && umount /mnt/{name}", timeout_s=120)
    mount(client, ADDRESSES[name], name)


def destroy_labels(lab, name):
    """The partition table and the client records go too. The lab writes past the reservation."""
    for lun in LUNS[name]:
        with lun_file(lab.name, lun).open("r+b") as image:
            image.write(os.urandom(4 << 20))


@pytest.fixture(scope="module")
def lab():
    with served_lab("import", "disaster") as made:
        n1, client = made.hosts["n1"], made.hosts["c1"]
        for name, stack in (("lvm", "--stack lvm"), ("local", ""), ("md", "--stack md")):
            settings = f"{stack} --address {ADDRESSES[name]}/24 {CLIENTS}"
            hactl(n1, f"volume add {name} {disks(made, name)} {settings} --format")
            await_served(n1, name)
            mount(client, ADDRESSES[name], name)
        for name in ADDRESSES:
            client.sh(f"cd /mnt/{name} && {FILL} && sync", name, timeout_s=120)
        hactl(n1, "export add lvm /other '10.77.1.0/24(ro,fsid=7)'")
        n1.sh("cd /root && hactl report saved.tgz && tar -xf saved.tgz", timeout_s=300)
        client.command.put({"/root/v1.exports": n1.sh("cat /root/hactl-report/v1.exports").encode()})
        yield made


@pytest.fixture(scope="module")
def other(lab):
    """A cluster of the one node n4."""
    n4 = lab.hosts["n4"]
    n4.sh("hactl init other --node n4=1,10.77.1.14 && systemctl enable --now hactl-nodewatch hactld", timeout_s=120)
    wait_for_leader([n4])
    return n4


def test_a_volume_that_is_being_served_is_refused(lab, other):
    before = volumes(lab.hosts["n1"])
    for words, why in (
        (f"v1 {disks(lab, 'v1')} --old-cluster-down", "a host answers on 10.77.1.50"),
        (f"v1 {disks(lab, 'v1')} --no-probe", "may still be serving"),
        (f"lvm {disks(lab, 'lvm')} --old-cluster-down --no-probe", "its labels are being written"),
        (f"lvm {disks(lab, 'lvm1')} --old-cluster-down", "also name"),
        (f"v1 {disks(lab, 'copy')}", "neither a label nor"),
    ):
        assert why in hactl(other, f"volume import {words}", fails=True)
    assert {name: each["key"] for name, each in volumes(lab.hosts["n1"]).items()} == {
        name: each["key"] for name, each in before.items()
    }


def test_a_copy_is_served_beside_its_original_under_another_address(lab, other):
    client, key = lab.hosts["c1"], volumes(lab.hosts["n1"])["v1"]["key"]
    other.sh(f"dd if={disks(lab, 'v1')} of={disks(lab, 'copy')} bs=1M iflag=direct oflag=direct", timeout_s=120)
    writer = WritingClient(client)
    assert "a host answers" in hactl(other, f"volume import v1 {disks(lab, 'copy')} --old-cluster-down", fails=True)
    hactl(other, f"volume import v1 {disks(lab, 'copy')} --address 10.77.1.60/24")
    mount(client, "10.77.1.60", "copy")
    assert_intact(client, "v1", "copy")
    client.sh("touch /mnt/copy/only-here && ! [ -e /mnt/v1/only-here ] && ! [ -e /mnt/copy/records ]", timeout_s=60)
    assert writer.end()["acknowledged"] and volumes(lab.hosts["n1"])["v1"]["key"] == key
    client.sh("umount /mnt/copy")
    hactl(other, "volume stop v1")
    hactl(other, "volume remove v1 --yes")


def read_without_hactl(lab, host, name, devices, how):
    host.command.put({"/root/sums": lab.hosts["c1"].sh(f"cat /root/{name}.sums").encode() + b"\n"})
    labels = host.sh(f"DISKS='{devices}'\n{SHOW_LABELS}")
    assert {json.loads(line)["volume"] for line in labels.splitlines()} == {name}
    check = "cd /mnt/rescue/export && sha256sum --check /root/sums && cd / && umount /mnt/rescue"
    assert host.sh(f"set -e; DISKS='{devices}'\n{OVERLAY}{how}{check}", timeout_s=120).count(": OK") == 30


def test_clients_continue_when_all_nodes_are_destroyed_and_a_new_cluster_imports_the_volumes(lab):
    client, n1, nodes = lab.hosts["c1"], lab.hosts["n1"], [lab.hosts[name] for name in ("n1", "n2", "n3")]
    before, exports = volumes(n1), hactl(n1, "export list lvm")
    writers = {name: WritingClient(client, f"/mnt/{name}/records") for name in ("v1", "lvm", "local")}
    wait_until(lambda: all(client.sh(f"cat /mnt/{name}/records") for name in writers), "the first records")
    for node in nodes:
        node.power.off()
    for node in nodes:
        (host_dir(lab.name, node.name) / "root.cow").unlink()
    lab.up(print)

    wait_for_disks(lab, nodes)
    n1.sh("! [ -e /etc/hactl/hactl.toml ] && ! [ -e /var/lib/hactl/disks ]")
    read_without_hactl(lab, n1, "local", "/dev/ubdb", MOUNT_LUN)
    for name, how in (("v1", MOUNT_LUN), ("lvm", MOUNT_LVM), ("md", MOUNT_MD)):
        read_without_hactl(lab, n1, name, disks(lab, name), how)
    n1.sh("mdadm --stop /dev/md/rescue && dmsetup remove_all")
    destroy_labels(lab, "md")

    wait_for_leader(start_cluster(lab, print))
    assert "--old-cluster-down" in hactl(n1, f"volume import local {disks(lab, 'local')}", fails=True)
    assert "clients stay mounted" in hactl(n1, f"volume import v1 {disks(lab, 'v1')} --old-cluster-down --plan")
    assert not volumes(n1) and hactl(n1, "disk list") == "no local disks are shared"
    command = f"echo $$; exec hactl volume import lvm {disks(lab, 'lvm')} --old-cluster-down"
    interrupted = n1.command.start(["sh", "-c", command])
    pid = int(interrupted.stdout.readline())
    assert any(b"fenced the disks" in line for line in interrupted.stdout)
    n1.sh(f"kill -9 {pid}")
    interrupted.communicate(timeout=60)
    for name in writers:
        hactl(n1, f"volume import {name} {disks(lab, name)} --old-cluster-down")
        assert "nothing was changed" in hactl(n1, f"volume import {name} {disks(lab, name)} --old-cluster-down")
    hactl(n1, f"volume import md {disks(lab, 'md')} --old-cluster-down --address {ADDRESSES['md']}/24 {CLIENTS}")

    await_served(n1, *ADDRESSES)
    after = volumes(n1)
    assert hactl(n1, "export list lvm") == exports
    for name, writer in writers.items():
        assert locks(lab.hosts[after[name]["server"]], name) == 1
        count = writer.end()["acknowledged"]
        records = client.sh(f"dd if=/mnt/{name}/records iflag=direct bs=1M status=none").splitlines()
        assert [int(line.split()[0]) for line in records] == list(range(count))
    for name in ADDRESSES:
        assert after[name]["epoch"] > before[name]["epoch"]
        hactl(n1, f"volume move {name}")
        if name == "md":
            assert_stale_until_mounted_again(client, name)
        assert_intact(client, name)


def test_volumes_of_this_cluster_get_new_labels(lab):
    client, n1 = lab.hosts["c1"], lab.hosts["n1"]
    n1.command.put({"/root/v1.exports": client.sh("cat /root/v1.exports").encode()})
    for name in ("v1", "lvm"):
        hactl(n1, f"volume stop {name}")
        destroy_labels(lab, name)
        words = f"volume import {name} {disks(lab, name)} --address {ADDRESSES[name]}/24 --old-cluster-down --stopped"
        assert "stop and remove that first" in hactl(n1, words, fails=True)
        hactl(n1, f"volume remove {name} --yes")
        hactl(n1, f"{words} --reuse-name")
        hactl(n1, f"export import {name} /root/v1.exports")
        hactl(n1, f"volume start {name}")
        assert_stale_until_mounted_again(client, name)
        assert_intact(client, name)


def test_an_old_cluster_that_was_still_running_cannot_write_again(lab, other):
    n1, device = lab.hosts["n1"], disks(lab, "v1")
    old = lab.hosts[volumes(n1)["v1"]["server"]]
    hactl(other, f"volume import v1 {device} --address 10.77.1.60/24 --old-cluster-down --no-probe --reuse-name")
    wait_until(lambda: volumes(n1)["v1"]["state"] not in ("serving", "reclaiming"), "the old cluster to notice")
    old.sh("systemctl restart hactld")
    old.sh(f"! dd if=/dev/zero of={device} bs=4k seek=768 count=1 oflag=direct")
    mount(lab.hosts["c1"], "10.77.1.60", "copy")
    assert_intact(lab.hosts["c1"], "v1", "copy")
    assert volumes(other)["v1"]["key"] in hactl(other, "keys v1")
