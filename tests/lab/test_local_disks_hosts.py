"""Local disks where they meet the host: its own targets, its users, its administrator's tools, and a reinstallation."""

import json

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_all_there, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]
ADD = "hactl volume add {} --address 10.77.1.{}/24 --clients 10.77.1.0/24,no_root_squash --format 2>&1; echo exit=$?"
OWN_TARGET = "iqn.2026-01.org.example:own"
LIO = "/sys/kernel/config/target"
DELETIONS = {
    "target": "next(root.targets).delete()",
    "backstore": "next(root.storage_objects).delete()",
    "acl": "next(acl for acl in root.node_acls if acl.node_wwn in sys.argv[1]).delete()",
    "link": "[os.unlink(link) for link in glob.glob(f'{next(root.luns).path}/*') if os.path.islink(link)]",
    "all": "root.clear_existing(confirm=True)",
}
UNLINK_AND_TIME = """
import glob, os, sys, time
[link] = filter(os.path.islink, glob.glob(f"{sys.argv[1]}/lun_0/*"))
start = time.monotonic()
os.unlink(link)
while open(f"{sys.argv[2]}/lun_0/write_protect").read().strip() != "1" and time.monotonic() < start + 20:
    os.sched_yield()
print(f"The disk was unprotected for {time.monotonic() - start:.4f} s.")
"""


@pytest.fixture(scope="module")
def lab():
    with served_lab("diskhost", "local") as made:
        yield made


def volumes(lab):
    return {each["name"]: each for each in status(lab.with_role(HostRole.NODE))["volumes"]}


def disks(lab):
    return json.loads(lab.hosts["n1"].sh("hactl disk list --json"))


def test_a_repeated_or_wrong_command_changes_nothing(lab):
    n1, before = lab.hosts["n1"], disks(lab)
    assert "nothing was changed" in n1.sh(ADD.format("v1 n1:/dev/ubdb n2:/dev/ubdb --witness n3", 50), timeout_s=120)
    lab.hosts["n2"].sh("mkfs.ext4 -q /dev/ubdc")
    for words, why in (
        ("n1:/dev/ubdc n2:/dev/ubdc --witness n3", "n2: /dev/ubdc is not empty"),
        ("n1:/dev/ubdc n2:/dev/ubda --witness n3 --force", "n2: /dev/ubda is in use"),
        ("n1:/dev/ubdc n2:/dev/none --witness n3", "No such file"),
        ("n1:/dev/ubdb n2:/dev/ubdb --witness n3", "is in use"),
        ("n1:/dev/ubdc n2:/dev/ubdc --witness n2", "three different nodes"),
        ("n1:/dev/ubdc n2:/dev/ubdc --witness n3 --storage-network 192.0.2.0/24", "no address in 192.0.2.0/24"),
    ):
        output = n1.sh(ADD.format(f"v2 {words}", 51), timeout_s=120)
        assert why in output and "exit=0" not in output, output
    assert disks(lab) == before and n1.sh("ls /var/lib/hactl/disks").count(".json") == 1
    found = json.loads(n1.sh("hactl doctor --json", timeout_s=120, check=False))["findings"]
    assert {each["check"] for each in found if each["weight"] != "note"} == set()


def test_only_the_servers_can_log_in_and_no_report_has_a_secret(lab):
    n1, n3 = lab.hosts["n1"], lab.hosts["n3"]
    target, initiator, secret = n1.sh(
        "cd /sys/kernel/config/target/iscsi; ls -d iqn*; cd iqn*/tpgt_1/acls;"
        "ls | tail -1; cat $(ls | tail -1)/auth/password"
    ).split()
    assert set(n1.sh("ss -Hltn sport = :9749 | tr -s ' ' | cut -d' ' -f4").split()) == {
        "127.0.0.1:9749",
        "10.77.2.11:9749",
    }
    iface, node = "iscsiadm -m iface -I test", f"iscsiadm -m node -T {target} -p 10.77.2.11:9749 -I test"
    for name in ("iqn.2026-01.org.example:stranger", initiator):
        n3.sh(f"{iface} -o new && {iface} -o update -n iface.initiatorname -v {name} && {node} -o new")
        assert "authorization failure" in n3.sh(f"{node} --login 2>&1; {node} -o delete; {iface} -o delete")
    shown = "hactl status --json; hactl history --json; journalctl; cat /var/lib/hactl/*.json*"
    report = "cd /tmp && hactl report >/dev/null 2>&1 && tar -xOf hactl-report*"
    assert len(secret) == 32 and secret not in n1.sh(f"{shown}; {report}", timeout_s=180)
    assert not n1.sh("find /etc/iscsi/nodes/ -type f -perm /077")


def test_targets_outlast_hactld(lab):
    n2, client, epoch = lab.hosts["n2"], lab.hosts["c1"], volumes(lab)["v1"]["epoch"]
    writer = WritingClient(client)
    for node in lab.with_role(HostRole.NODE):
        node.sh("systemctl restart hactld")
        serve(lab, print)
    assert "is stale" not in lab.hosts[volumes(lab)["v1"]["server"]].sh("journalctl -u hactld")
    assert volumes(lab)["v1"]["epoch"] == epoch
    assert_all_there(client, writer.end()["acknowledged"])
    assert n2.sh("ls /sys/class/iscsi_session").count("session") == 3


@pytest.mark.parametrize("part", DELETIONS)
def test_a_target_returns_with_its_reservation_after_another_tool_deleted_a_part(lab, part):
    """Without a backstore, an empty LUN answers on the old session. A primary that sees it gives up the volume."""
    client, epoch, may_move = lab.hosts["c1"], volumes(lab)["v1"]["epoch"], part in ("backstore", "link")
    writer = WritingClient(client)
    for leg in (False, True):
        before, after = holders_around(DELETIONS[part], lab.hosts[volumes(lab)["v1"]["next"] if leg else "n3"])
        assert "iqn" in after and (after == before or may_move)
        serve(lab, print)
    assert_all_there(client, writer.end()["acknowledged"])
    assert volumes(lab)["v1"]["epoch"] == epoch or may_move
    assert lab.hosts["n2"].sh("ls /sys/class/iscsi_session").count("session") == 3


def holders_around(deletion, host):
    """Returns the holder of the reservation before the deletion, and as soon as the target is back."""

    def mappings():
        listing = f"grep -q 1 {LIO}/iscsi/*/tpgt_1/enable && stat -c %i {LIO}/iscsi/*/tpgt_1/acls/*/lun_0"
        return set(host.sh(listing, check=False).split())

    holder = f"cat {LIO}/core/*/hactl-*/pr/res_holder"
    old, reserved = mappings(), host.sh(holder)
    # The tool fails if hactld rebuilds the target under it. The new mappings prove that it has deleted something.
    script = f"import glob, os, sys, rtslib_fb; root = rtslib_fb.RTSRoot(); {deletion}"
    print(host.sh('python3 -c "$1" "$2" 2>&1', script, reserved, check=False))
    wait_until(lambda: len(mappings() - old) == len(old) == 2, "the new target", 120)
    return reserved, host.sh(holder)


def test_a_disk_refuses_the_other_server_after_the_mapping_of_its_holder_was_deleted(lab):
    """hactld runs modprobe before it changes a target, so a failing modprobe postpones the rebuild."""
    n3, other = lab.hosts["n3"], lab.hosts[volumes(lab)["v1"]["next"]]
    holder, saved = f"cat {LIO}/core/*/hactl-*/pr/res_holder", "cat /etc/rtslib-fb-target/pr/aptpl_*"
    reserved, file, acls = n3.sh(holder), n3.sh(saved), n3.sh(f"ls -d {LIO}/iscsi/*/tpgt_1/acls/*").split()
    first, second = sorted(acls, key=lambda acl: acl.rpartition("/")[2] not in reserved)
    serial = n3.sh(f"ls {LIO}/iscsi | grep iqn").rpartition("-")[2]
    disk = "/dev/" + other.sh(f"grep -l {serial} /sys/block/sd*/device/wwid").split("/")[3]
    last = int(other.sh(f"blockdev --getsize64 {disk}")) // 4096 - 1
    rewrite = f"dd if={disk} of={disk} bs=4096 count=1 skip={last} seek={last} iflag=direct oflag=direct 2>&1"
    writer = WritingClient(lab.hosts["c1"])
    cursor = n3.sh("journalctl -n 0 --show-cursor").rpartition("cursor: ")[2]
    news = f"journalctl -u hactld --after-cursor '{cursor}'"  # Earlier tests have caused the same messages.
    n3.sh("mount --bind /bin/false $(command -v modprobe)")
    try:
        print(n3.sh('python3 -c "$1" "$2" "$3"', UNLINK_AND_TIME, first, second, timeout_s=60))
        assert "No SPC-3 Reservation" in n3.sh(holder)
        assert "0+0 records out" in other.sh(rewrite, check=False)
        assert "WRITE_PROTECTED" in n3.sh("dmesg") and n3.sh(saved) == file
    finally:
        n3.sh("umount --lazy $(realpath $(command -v modprobe))")
    wait_until(lambda: "new backstore, because the mapped LUN" in n3.sh(news), "the rebuild", 120)
    assert "iqn" in n3.sh(holder) and "made it read-only" in n3.sh(news)
    serve(lab, print)
    assert other.sh(f"blockdev --getro {disk}") == "0"
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


def test_deleted_portals_return_without_a_new_backstore(lab):
    n3, epoch = lab.hosts["n3"], volumes(lab)["v1"]["epoch"]
    listening, store = "ss -Hltn sport = :9749 | tr -s ' ' | cut -d' ' -f4 | sort", f"stat -c %i {LIO}/core/*/hactl-*"
    before = n3.sh(listening), n3.sh(store)
    n3.sh(f"rmdir {LIO}/iscsi/*/tpgt_1/np/*")
    wait_until(lambda: "the portal on 127.0.0.1 was missing" in n3.sh("journalctl -u hactld"), "the repair", 60)
    wait_until(lambda: (n3.sh(listening), n3.sh(store)) == before, "both portals", 60)
    assert volumes(lab)["v1"]["epoch"] == epoch


def test_a_second_volume_comes_and_goes_beside_the_hosts_own_target(lab):
    n1 = lab.hosts["n1"]
    create = f"import rtslib_fb as r; r.Target(r.FabricModule('iscsi'), '{OWN_TARGET}'); r.RTSRoot().dump()"
    n1.command.run(["python3", "-c", create], timeout_s=60)
    assert "exit=0" in n1.sh(ADD.format("v2 n1:ubdc n2:ubdc --witness n3 --force", 51), timeout_s=180)
    wait_until(lambda: volumes(lab).get("v2", {}).get("state") == "serving", "v2 to be served")
    n1.sh("hactl volume stop v2 && hactl volume remove v2 --wipe --yes", timeout_s=180)
    wait_until(lambda: n1.sh("ls /sys/kernel/config/target/iscsi").count("iqn") == 2, "the target of v2 to end")
    assert OWN_TARGET in n1.sh("ls /sys/kernel/config/target/iscsi") and {row["volume"] for row in disks(lab)} == {"v1"}


def test_a_server_returns_after_a_new_cluster_key(lab):
    client, n1 = lab.hosts["c1"], lab.hosts["n1"]
    writer = WritingClient(client)
    backup = lab.hosts[volumes(lab)["v1"]["next"]]
    keys, sessions = "hactl keys v1 | grep -c 'the current key'", set(backup.sh("ls /sys/class/iscsi_session").split())
    assert int(backup.sh(keys)) == 3
    n1.sh("hactl key rotate", timeout_s=120)
    wait_until(lambda: sessions.isdisjoint(backup.sh("ls /sys/class/iscsi_session").split()), "new sessions")
    wait_until(lambda: backup.sh(keys, check=False).strip() == "3", "the keys of the new devices")
    serve(lab, print)
    n1.sh("hactl volume move v1", timeout_s=90)
    serve(lab, print)
    inject("kill", lab.hosts[volumes(lab)["v1"]["next"]])
    serve(lab, print)
    assert_all_there(client, writer.end()["acknowledged"])


def test_a_reinstalled_server_gets_its_leg_again(lab):
    client, n1, n2 = (lab.hosts[name] for name in ("c1", "n1", "n2"))
    writer = WritingClient(client)
    n2.sh(
        "systemctl stop hactl-nodewatch hactld && rm -r /var/lib/hactl /etc/rtslib-fb-target/pr && sync", timeout_s=120
    )
    inject("kill", n2)
    lab.up(print)
    serve(lab, print)
    assert volumes(lab)["v1"]["data_on"] == ["n1", "n2"] and len(disks(lab)) == 3
    assert "nothing was changed" in n1.sh("hactl volume replace-lun v1 n2 n2:/dev/ubdb --force", timeout_s=120)
    assert_all_there(client, writer.end()["acknowledged"])
