"""docs/manual/snapshots.md and its recipes, on a cluster of one node. n4 is the second site."""

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import wait_until
from tests.lab.labs import WritingClient, assert_all_there, enlarge_luns, power_cycle, served_lab
from tests.lab.test_import import (
    CLIENTS,
    FILL,
    MOUNT_THIN,
    assert_intact,
    await_served,
    disks,
    hactl,
    mount,
    read_without_hactl,
    volumes,
)
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology
from tests.lab.test_snapshot_drills import USER, stop_hactld_at

pytestmark = [pytest.mark.lab, pytest.mark.long]
SIZES = [f"luns.{lun}.size_mb = {size}" for lun, size in (("v1", 400), ("copy", 400), ("lvm1", 320), ("lvm2", 320))]


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    topology = write_topology(tmp_path_factory.mktemp("lab"), "disaster", 'without = ["n2", "n3"]', VIRTUAL, *SIZES)
    with served_lab("layer", topology) as made:
        yield made


@pytest.fixture
def node(lab):
    return lab.hosts["n1"]


@pytest.fixture
def client(lab):
    return lab.hosts["c1"]


def create(node, name="v1"):
    return hactl(node, f"volume snapshot create {name} --keep 20").splitlines()[-1].split()[1]


def stopped(node, name, *commands):
    said = [hactl(node, f"volume {words}") for words in (f"stop {name}", *commands, f"start {name}")]
    await_served(node, name)
    return "\n".join(said)


def await_text(client, script, text):
    wait_until(lambda: client.sh(script, check=False, timeout_s=60) == text, f"`{script}` to print {text}", 90, 1)


def test_a_full_volume_is_served_unconverted_and_an_interrupted_conversion_loses_nothing(lab, node, client):
    client.sh(f"cd /mnt/v1 && {FILL} && sync", "v1", timeout_s=120)
    node.sh("! fallocate -l 1G /srv/v1/filler")
    stopped(node, "v1", "snapshot enable v1")
    wait_until(lambda: "not converted" in str(volumes(node)["v1"]["problems"]), "the status to say so", every_s=1)
    node.sh("rm /srv/v1/filler")
    writer = WritingClient(client)
    hactl(node, "volume stop v1")
    stop_hactld_at(node, "converting", volumes(node)["v1"]["uuid"], "start v1")
    power_cycle(node)
    await_served(node, "v1")
    assert_all_there(client, writer.end()["acknowledged"])
    assert_intact(client, "v1")
    assert_intact(client, "v1", f"v1/.snapshots/{create(node)}")
    node.sh("umount -l /srv/v1/export/.snapshots && touch /srv/v1/export/.snapshots/other")
    assert "is clean" in stopped(node, "v1", "check v1", "set v1 --mount-options prjquota")
    wait_until(lambda: "see no .snapshots" in str(volumes(node)["v1"]["problems"]), "the status to say so", every_s=1)
    client.sh("rm /mnt/v1/.snapshots/other")
    wait_until(lambda: "see no .snapshots" not in str(volumes(node)["v1"]["problems"]), "the repair", every_s=1)
    client.sh("umount /mnt/v1")
    mount(client, "10.77.1.50", "v1")
    wait_until(lambda: client.sh("ls /mnt/v1/.snapshots"), "the snapshots to appear", every_s=1)


def test_a_restarted_hactld_ends_the_freeze_and_keeps_the_snapshots_visible(node, client):
    writer, name, before = WritingClient(client), create(node), volumes(node)["v1"]
    stop_hactld_at(node, "frozen", before["uuid"], "snapshot create v1 --keep 20")
    node.sh("systemctl kill --kill-who=main --signal=KILL hactld")
    client.sh("touch /mnt/v1/thawed", timeout_s=90)
    await_served(node, "v1")
    assert_intact(client, "v1", f"v1/.snapshots/{name}")
    assert_all_there(client, writer.end()["acknowledged"])


def test_snapshots_have_the_rules_of_each_export(node, client):
    client.sh("cd /mnt/v1 && mkdir -p home/in other && echo old | tee home/file home/in/file other/file")
    client.sh("chmod 600 /mnt/v1/home/in/file")
    name = create(node)
    client.sh("rm /mnt/v1/home/file && umount /mnt/v1")
    lines = "/home 10.77.1.0/24(rw,no_root_squash)\n/home/in 10.77.1.0/24(rw)\n/other 10.77.9.9(rw)\n"
    node.command.put({"/root/exports": lines.encode()})
    hactl(node, "export import v1 /root/exports --replace")
    stopped(node, "v1", "set v1 --nfs-versions 3,4.1,4.2")
    for version in ("4.2", "3,nolock"):
        client.sh(f"mount -t nfs -o vers={version} 10.77.1.50:/home /mnt/v1", timeout_s=90)
        await_text(client, f"ls /mnt/v1/.snapshots >&2; {USER} cat /mnt/v1/.snapshots/{name}/file", "old")
        for path in (f".snapshots/{name}/in/file", f"in/.snapshots/{name}/file"):
            assert "Permission denied" in client.sh(f"! cat /mnt/v1/{path} 2>&1")
        assert "Read-only" in client.sh(f"! touch /mnt/v1/.snapshots/{name}/new /mnt/v1/.snapshots/new 2>&1")
        assert client.sh("find /mnt/v1 -name other && umount /mnt/v1", timeout_s=90) == ""
    client.sh(f"! mount -t nfs -o vers=4.2,retry=0 10.77.1.50:/other/.snapshots/{name} /mnt/v1", timeout_s=90)
    stopped(node, "v1", "set v1 --nfs-versions 4.1,4.2")
    hactl(node, f"export add v1 / {CLIENTS}")
    mount(client, "10.77.1.50", "v1")
    await_text(client, f"ls /mnt/v1/.snapshots >&2; cat /mnt/v1/.snapshots/{name}/home/file", "old")


def assert_limited(node, client, name):
    where = f"/mnt/{name}/limited"
    client.sh(f"mkdir -p {where}/deep && chown 1000 {where}/deep && dd if=/dev/zero of={where}/deep/old bs=1M count=3")
    hactl(node, f"export add {name} /limited {CLIENTS} --quota 8M")
    await_text(client, f"df -m --output=size,avail {where} | tail -n 1 | xargs", "8 5")
    write = f"{USER} dd if=/dev/zero of={where}/deep/new bs=1M count=6 conv=fsync"
    assert any(words in client.sh(f"! {write} 2>&1", timeout_s=60) for words in ("quota exceeded", "No space"))
    hactl(node, f"export set {name} /limited --quota none")
    await_text(client, f"{write} && echo written", "written")


def test_an_export_has_a_size_limit_that_counts_its_old_files(node, client):
    assert_limited(node, client, "v1")


def test_a_volume_returns_to_a_snapshot_once_and_that_can_be_undone(node, client):
    surplus, name = create(node), create(node)
    client.sh("mv /mnt/v1/sub /mnt/v1/renamed && umount /mnt/v1")
    restore = f"snapshot restore v1 {name}"
    stopped(node, "v1", f"{restore} --yes", "snapshot cancel v1", f"{restore} --plan")
    node.sh("test -e /srv/v1/export/renamed")
    stopped(node, "v1", f"{restore} --yes", f"snapshot remove v1 {surplus}")
    node.sh("test ! -e /srv/v1/export/renamed && touch /srv/v1/export/later")
    assert surplus not in stopped(node, "v1", "check v1 --repair", "snapshot list v1")
    mount(client, "10.77.1.50", "v1")
    assert_intact(client, "v1")
    await_text(client, "ls -d /mnt/v1/later /mnt/v1/.snapshots/*/renamed | wc -l", "2")


def test_each_kind_of_storage_has_snapshots_and_grows_with_them(lab, node, client):
    xfs = "--fs xfs --accept-risk --mount-options prjquota"
    for name, number, options in (("lvm", 51, xfs), ("md", 53, "")):
        settings = f"{options} --address 10.77.1.{number}/24 {CLIENTS} --snapshots --format"
        hactl(node, f"volume add {name} {disks(lab, name)} --stack {name} {settings}")
        await_served(node, name)
        mount(client, f"10.77.1.{number}", name)
        client.sh(f"cd /mnt/{name} && {FILL} && sync", name, timeout_s=120)
    assert_limited(node, client, "lvm")
    made = {name: create(node, name) for name in ("v1", "lvm", "md")}
    enlarge_luns(lab)
    for name, snapshot in made.items():
        client.sh(f"touch /mnt/{name}/new", timeout_s=120)  # The status may be from before the target's restart.
        await_served(node, name)
        assert "grew from" in hactl(node, f"volume grow {name}")
        client.sh(
            f"dd if=/dev/zero of=/mnt/{name}/new bs=1M count={70 if name == 'md' else 1} conv=fsync", timeout_s=120
        )
        assert "is clean" in stopped(node, name, f"check {name}")
        await_text(client, f"ls /mnt/{name}/.snapshots | grep {snapshot}", snapshot)
        assert_intact(client, name, f"{name}/.snapshots/{snapshot}")
    for name in ("lvm", "md"):
        client.sh(f"umount /mnt/{name}")
        hactl(node, f"volume stop {name}")


def test_the_data_is_readable_without_hactl_and_importable_without_its_label(lab, node, client, tmp_path):
    name = create(node)
    client.sh("umount /mnt/v1")
    hactl(node, "volume stop v1")
    install_packages([node], ["jq"], tmp_path)
    read_without_hactl(lab, node, "v1", disks(lab, "v1"), f"STORAGE=$parts\n{MOUNT_THIN}")
    node.sh("udevadm settle; dmsetup remove_all")
    hactl(node, "volume remove v1 --yes")
    settings = f"--address 10.77.1.50/24 {CLIENTS} --reuse-name --old-cluster-down"
    hactl(node, f"volume import v1 {disks(lab, 'v1')} {settings} --yes")
    await_served(node, "v1")
    mount(client, "10.77.1.50", "v1")
    await_text(client, f"ls /mnt/v1/.snapshots | grep {name}", name)
    assert_intact(client, "v1", f"v1/.snapshots/{name}")
