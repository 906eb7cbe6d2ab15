"""A volume on local disks grows, and gets another disk, mirror witness and server, while a client writes.

Each test continues with what the previous one has left.
"""

import pytest

from hwlab.cluster.client import degraded
from hwlab.cluster.faults import inject
from hwlab.cluster.setup import CONFIG, KEY, start_daemons, status, wait_until
from tests.lab.labs import WritingClient, assert_all_there, served_lab, total_bytes

pytestmark = [pytest.mark.lab, pytest.mark.long]
ENLARGE = (
    r"(dmsetup table fallible; echo $(cat /sys/block/ubdb/size) 262144 linear /dev/ubdc 0) | dmsetup load fallible"
    " && dmsetup resume fallible"
)
LEFTOVERS = (
    "ls -d /sys/class/iscsi_session/* /sys/kernel/config/target/iscsi/iqn* /sys/kernel/config/target/core/*_*/*/"
)


@pytest.fixture(scope="module")
def lab():
    with served_lab("diskchange", "localspare") as made:
        yield made


@pytest.fixture
def n1(lab):
    """The test runs while a client writes. Afterwards no write is missing, and the legs are identical."""
    writer, node = WritingClient(lab.hosts["c1"]), lab.hosts["n1"]
    yield node
    await_complete(lab)
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])
    assert "are identical" in node.sh("hactl volume compare v1", timeout_s=300)


def volume(lab):
    return status([lab.hosts["n1"]])["volumes"][0]


def await_complete(lab):
    wait_until(lambda: volume(lab)["state"] == "serving" and not degraded(volume(lab)), "a complete mirror", 240)
    server = lab.hosts[volume(lab)["server"]]
    wait_until(lambda: "resync" not in server.sh("cat /proc/mdstat"), "md to be idle", 120)


def test_the_volume_grows_when_both_devices_have_grown(lab, n1):
    before = total_bytes(lab.hosts["c1"])
    await_complete(lab)
    n1.sh(ENLARGE)
    assert "has not grown" in n1.sh("! hactl volume grow v1 2>&1", timeout_s=120)
    lab.hosts["n2"].sh(ENLARGE)
    n1.sh("hactl volume grow v1", timeout_s=120)
    await_complete(lab)
    n1.sh("hactl volume move v1", timeout_s=90)
    assert total_bytes(lab.hosts["c1"]) - before > 100 << 20


def test_a_failed_disk_and_the_mirror_witness_are_replaced(lab, n1):
    before = volume(lab)["hosts"]
    inject("fail-disk", lab.hosts["n2"])
    wait_until(lambda: degraded(volume(lab)), "the status to show the failed disk")
    for words, why in (
        ("n2:/dev/ubdb n2:/dev/ubdd", "name the old disk as n2"),
        ("n2 n2:/dev/ubdc --force", "is too small"),
        ("n2 n3:/dev/ubdb", "three different nodes"),
    ):
        assert why in n1.sh(f"! hactl volume replace-lun v1 {words} 2>&1", timeout_s=120)
    n1.sh("hactl volume replace-lun v1 n2 n2:/dev/ubdd && hactl volume replace-lun v1 n3 n3", timeout_s=500)
    assert sorted(name for wwid, name in volume(lab)["hosts"].items() if wwid not in before) == ["n2", "n3"]


def test_a_dead_server_is_replaced_by_a_new_node(lab, n1):
    inject("kill", lab.hosts["n2"])
    wait_until(lambda: volume(lab)["server"] == "n1" and degraded(volume(lab)), "n1 to serve alone")
    n4, epoch = lab.hosts["n4"], volume(lab)["epoch"]
    new = f"n4 --number 4 --address {n4.addresses['lan']}"
    assert "use `hactl node replace`" in n1.sh(f"! hactl node add {new} 2>&1")
    n1.sh(f"hactl node replace n2 {new}", timeout_s=150)
    n4.command.put({path: n1.command.run(["cat", path]).stdout for path in (CONFIG, KEY)}, mode=0o600)
    start_daemons(n4)
    wait_until(lambda: status([n1])["nodes"][-1]["ready"], "n4 to be ready")
    [lost] = (wwid for wwid, state in volume(lab)["mirror"].items() if state.startswith("stale"))
    n1.sh(f"hactl volume replace-lun v1 {lost} n4:/dev/ubdb", timeout_s=500)
    assert volume(lab)["epoch"] == epoch
    wait_until(lambda: "n4" in volume(lab)["ready"], "n4 to be a backup node")
    n1.sh("hactl volume move v1 n4", timeout_s=90)
    assert sorted(volume(lab)["hosts"].values()) == ["n1", "n3", "n4"]


def test_removal_leaves_no_session_and_no_target(lab):
    lab.hosts["c1"].sh("umount /mnt/v1")
    lab.hosts["n1"].sh("hactl volume stop v1 && hactl volume remove v1 --yes", timeout_s=120)
    for name in ("n1", "n3", "n4"):
        node = lab.hosts[name]
        wait_until(lambda node=node: not node.sh(LEFTOVERS, check=False), f"{name} to end its sessions and targets")
