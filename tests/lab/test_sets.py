"""Volumes on several LUNs, on a lab of real kernels, LIO, LVM and md."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from hwlab.bench import lun_race
from hwlab.checker.history import RunVerdict
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import (
    WritingClient,
    assert_all_there,
    assert_valid,
    change_while_a_node_fails,
    grow_volume,
    served_lab,
)
from tests.lab.test_import import mount

pytestmark = [pytest.mark.lab, pytest.mark.long]
SLOW_COPIES = """
modprobe raid1; echo $1 >/proc/sys/dev/raid/speed_limit_max
modprobe dm-mirror; echo $2 >/sys/module/dm_mirror/parameters/raid1_resync_throttle
"""
EXTRA_LUN = """
import sys, rtslib_fb
serial, sector, size = sys.argv[1:]
store = rtslib_fb.FileIOStorageObject(serial, dev=f"/var/tmp/{serial}", size=int(size) << 20, wwn=serial)
store.set_attribute("block_size", sector)
for group in rtslib_fb.RTSRoot().tpgs:
    lun = rtslib_fb.LUN(group, storage_object=store)
    for acl in group.node_acls:
        rtslib_fb.MappedLUN(acl, lun.lun, lun)
"""


@pytest.fixture(scope="module", params=["lvm", "md"])
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with served_lab(f"sets{request.param}", request.param) as made:
        yield made


def test_a_volume_on_two_paths_grows() -> None:
    with served_lab("growpaths", "multipath") as lab:
        grow_volume(lab)


@pytest.mark.parametrize("name", ["planned-move", "kill-primary"])
def test_a_drill_on_a_volume_of_several_luns_is_valid(lab: Lab, name: str) -> None:
    assert_valid(lab, name)


def test_only_the_node_that_serves_has_it_assembled(lab: Lab) -> None:
    serve(lab, print)
    nodes = lab.with_role(HostRole.NODE)
    server = status(nodes)["volumes"][0]["server"]
    for node in nodes:
        node.sh(
            "udevadm trigger --settle --subsystem-match=block; lvm vgchange -ay; mdadm --assemble --scan", check=False
        )
        joined = node.sh("ls /dev/mapper /dev/md 2>/dev/null", check=False)
        assert ("hactl_v1" in joined) is (node.name == server)


@pytest.mark.only("md")
def test_a_node_whose_udev_stalls_loses_the_volume_and_leaves_no_array_behind(lab):
    serve(lab, print)
    nodes = lab.with_role(HostRole.NODE)
    target = next(node for node in nodes if node.name != status(nodes)["volumes"][0]["server"])
    resume = "systemd-run --on-active=12 --timer-property=AccuracySec=100ms udevadm control --start-exec-queue"
    target.sh(f"udevadm control --stop-exec-queue && {resume}")
    assert "not done" in target.sh(f"hactl volume move --timeout 15 v1 {target.name} 2>&1", check=False)
    wait_until(lambda: all(each["ready"] for each in status(nodes)["nodes"]), "all nodes to be ready again")
    assembled = [node.name for node in nodes if " : active" in node.sh("cat /proc/mdstat")]
    assert assembled == [status(nodes)["volumes"][0]["server"]] != [target.name]
    target.sh(f"hactl volume move v1 {target.name}")


def test_a_node_that_lacks_one_lun_is_not_ready_and_says_which(lab: Lab) -> None:
    nodes = lab.with_role(HostRole.NODE)
    server = lab.hosts[status(nodes)["volumes"][0]["server"]]
    backup = next(node for node in nodes if node is not server)
    wwid = lab.disks["v1b"].wwid
    backup.sh(
        f"for d in /sys/class/block/sd*; do grep -q {wwid} $d/device/wwid && echo 1 > $d/device/delete; done; true"
    )

    def reported() -> bool:
        node = next(each for each in status([server])["nodes"] if each["name"] == backup.name)
        return not node["ready"] and wwid in "".join(node["reasons"])

    wait_until(reported, f"{backup.name} not to be ready for want of {wwid}", 30)
    backup.sh("for h in /sys/class/scsi_host/host*; do echo '- - -' > $h/scan; done")
    wait_until(lambda: all(each["ready"] for each in status([server])["nodes"]), "all nodes to be ready again")


def test_it_grows_with_its_luns(lab: Lab) -> None:
    serve(lab, print)
    grow_volume(lab)


def test_it_gets_another_name_while_a_client_writes(lab: Lab) -> None:
    """What joins its LUNs is called after it."""
    serve(lab, print)
    nodes, writer = lab.with_role(HostRole.NODE), WritingClient(lab.hosts["c1"])
    for old, new in (("v1", "w1"), ("w1", "v1")):
        print(nodes[0].command.run(["hactl", "volume", "rename", old, new], timeout_s=150).text)
        wait_until(lambda: all(node["ready"] for node in status(nodes)["nodes"]), "all nodes to be ready")
        [volume] = status(nodes)["volumes"]
        assert volume["name"] == new
        assert f"hactl_{new}" in lab.hosts[volume["server"]].sh("ls /dev/mapper /dev/md 2>/dev/null", check=False)
    writer.end()


def test_a_lun_takes_the_place_of_another_while_a_client_writes_and_nodes_fail(lab: Lab) -> None:
    serve(lab, print)
    nodes, client = lab.with_role(HostRole.NODE), lab.hosts["c1"]
    first, other = lab.disks["v1a"].wwid, lab.disks["v2"].wwid
    writer = WritingClient(client)
    for moment, old, new in (("continues when the volume moves", first, other), ("copied", other, first)):
        change_while_a_node_fails(lab, moment, "replace-lun", "v1", old, new)
        wait_until(lambda: all(node["ready"] for node in status(nodes)["nodes"]), "all nodes to be ready", 120)
        assert status(nodes)["volumes"][0]["change"] is None
        assert nodes[0].command.run(["hactl", "check", old], timeout_s=60).text.count("FAIL") == 0
        assert "not tried" not in nodes[0].command.run(["hactl", "check", old], timeout_s=60).text, "it is reserved"
    assert_all_there(client, writer.end()["acknowledged"])


def test_races_for_a_set_of_luns_never_split_it(lab: Lab) -> None:
    series = lun_race.run(lab, print, races=30, seed=1)
    assert series.verdict is RunVerdict.VALID, lun_race.as_text(series)


def volume(lab: Lab) -> dict[str, Any]:
    return dict(status(lab.with_role(HostRole.NODE))["volumes"][0])


def hactl(node: Host, words: str, *, refused: bool = False) -> str:
    done = node.command.run(["sh", "-c", f"hactl volume {words} 2>&1"], timeout_s=150, check=False)
    print(f"{node.name}# hactl volume {words}\n{done.text}")
    assert bool(done.status) == refused, done.text
    return done.text


def assert_empty(lab: Lab, name: str) -> None:
    """After a release, the first commands may get a unit attention, and udev may be renewing the device's link."""
    node, device = lab.hosts["n1"], lab.disks[name].device
    node.sh(f"udevadm settle; until sg_turs {device}; do sleep 0.1; done", timeout_s=60)
    assert "NO registered" in node.sh(f"sg_persist -n -k {device}")
    node.sh(f"dd if={device} bs=1M count=5 iflag=direct status=none | cmp -n 5M - /dev/zero")


def extra_lun(lab: Lab, sector_bytes: int, size_mb: int) -> str:
    """Maps one more LUN to all nodes, until the target restarts. Returns its WWID."""
    serial = f"5fa1c0de{sector_bytes:04x}{size_mb:04x}".ljust(31, "7")
    lab.hosts["san1"].sh(
        'modprobe target_core_file; python3 -c "$1" $2 $3 $4', EXTRA_LUN, serial, f"{sector_bytes}", f"{size_mb}"
    )
    for node in lab.with_role(HostRole.NODE):
        node.sh("for h in /sys/class/scsi_host/host*; do echo '- - -' > $h/scan; done; udevadm settle")
    return f"naa.6001405{serial[:25]}"


def begin_slow_replacement(lab: Lab, moment: str) -> subprocess.Popen[bytes]:
    """Returns `replace-lun` of v1a by v2 when the status shows the words `moment`."""
    for node in lab.with_role(HostRole.NODE):
        node.sh(SLOW_COPIES, "2000", "1")
    words = f"exec hactl volume replace-lun v1 {lab.disks['v1a'].wwid} {lab.disks['v2'].wwid} 2>&1"
    command = lab.hosts["n1"].command.start(["sh", "-c", words])
    wait_until(lambda: moment in json.dumps(volume(lab)["change"]), f"the change to show {moment!r}", 90)
    return command


def switch_lun(lab: Lab, name: str, *, there: bool) -> None:
    state = f"$(dirname $(grep -l {lab.disks[name].wwid} /sys/block/sd*/device/wwid))/delete"
    for node in lab.with_role(HostRole.NODE):
        node.sh("for h in /sys/class/scsi_host/host*; do echo '- - -' > $h/scan; done" if there else f"echo 1 >{state}")


def await_suspension(lab: Lab) -> Host:
    """Returns a backup node. A lost LUN looks like a pause of the storage, so the primary keeps the volume."""
    wait_until(lambda: (one := volume(lab))["state"] == "suspended" and not one["ready"], "a suspension", 90)
    return lab.hosts[min(name for name, phase in volume(lab)["phases"].items() if phase == "standby")]


def test_a_lun_that_does_not_fit_is_refused_untouched(lab: Lab) -> None:
    serve(lab, print)
    node, old = lab.hosts["n1"], lab.disks["v1a"].wwid
    for sector_bytes, size_mb, why in ((4096, 2048, "sector size is 4096 bytes"), (512, 256, "too small")):
        new = extra_lun(lab, sector_bytes, size_mb)
        assert why in hactl(node, f"replace-lun v1 {old} {new}", refused=True)
        assert "generation=0x0," in node.sh(f"sg_persist -n -k /dev/disk/by-id/wwn-0x{new[4:]}")
    assert volume(lab)["change"] is None


def test_a_replacement_is_cancelled_in_the_middle_of_its_copy(lab: Lab) -> None:
    serve(lab, print)
    client = lab.hosts["c1"]
    client.sh("rm -f /mnt/v1/records")
    writer, command = WritingClient(client), begin_slow_replacement(lab, "% copied")
    assert "the change is cancelled" in hactl(lab.hosts["n2"], "cancel-change v1")
    print(said := command.communicate(timeout=60)[0].decode())
    assert command.returncode and "in place of" not in said
    assert_empty(lab, "v2")
    assert "no change" in hactl(lab.hosts["n2"], "cancel-change v1")
    assert "want_replacement" not in lab.hosts[volume(lab)["server"]].sh(
        "cat /sys/block/md*/md/dev-*/state", check=False
    )
    assert_all_there(client, writer.end()["acknowledged"])


def test_a_replacement_is_cancelled_when_the_new_lun_has_failed(lab: Lab) -> None:
    serve(lab, print)
    client = lab.hosts["c1"]
    client.sh("head -c 4M /dev/urandom >/mnt/v1/kept; sync; md5sum /mnt/v1/kept >/run/kept")
    command = begin_slow_replacement(lab, "% copied")
    switch_lun(lab, "v2", there=False)
    assert "the change is cancelled" in hactl(await_suspension(lab), "cancel-change v1")
    assert b"was cancelled" in command.communicate(timeout=60)[0]
    client.sh("echo 3 >/proc/sys/vm/drop_caches; md5sum -c /run/kept", timeout_s=90)
    switch_lun(lab, "v2", there=True)
    keys = f"sg_persist -n -k {lab.disks['v2'].device}"
    wait_until(lambda: "NO registered" in lab.hosts["n1"].sh(keys, check=False), "the LUN to be released", 60)
    assert_empty(lab, "v2")


@pytest.mark.only("md")
def test_a_replacement_goes_on_when_the_old_lun_of_a_mirror_fails(lab: Lab) -> None:
    if lab.topology.name != "md":
        pytest.skip("only md has a second copy of the data")
    serve(lab, print)
    client, old, new = lab.hosts["c1"], lab.disks["v1a"].wwid, lab.disks["v2"].wwid
    client.sh("head -c 4M /dev/urandom >/mnt/v1/kept; sync; md5sum /mnt/v1/kept >/run/kept")
    command = begin_slow_replacement(lab, "% copied")
    switch_lun(lab, "v1a", there=False)
    node = await_suspension(lab)
    for each in lab.with_role(HostRole.NODE):
        each.sh(SLOW_COPIES, "200000", "100")
    hactl(node, f"replace-lun v1 {old} {new} --yes")
    command.communicate(timeout=60)
    assert "[UU]" in lab.hosts[volume(lab)["server"]].sh("cat /proc/mdstat")
    client.sh("umount /mnt/v1", timeout_s=90)  # The mount is stale unless md has recorded the failure.
    mount(client, "10.77.1.50", "v1")
    client.sh("md5sum -c /run/kept", timeout_s=90)
    switch_lun(lab, "v1a", there=True)


def test_a_new_leg_of_a_grown_volume_can_be_used_alone() -> None:
    """The first LUN's partition ends at the last usable sector, as an earlier release grew it."""
    with served_lab("setsmirror", "mirror") as lab:
        node, client = lab.hosts["n1"], lab.hosts["c1"]
        a, b, spare, witness = (lab.disks[name].wwid for name in ("a", "b", "spare", "witness"))
        writer = WritingClient(client)
        hactl(node, "set-mirror v1 --copy-mb-s 2")
        command = node.command.start(["sh", "-c", f"exec hactl volume replace-lun v1 {a} {spare} 2>&1"])
        wait_until(lambda: volume(lab)["mirror"].get(spare) == "copying", "the copy to begin", 60)
        hactl(node, "cancel-change v1 --yes")
        assert b"was cancelled" in command.communicate(timeout=60)[0]
        assert volume(lab)["mirror"] == {a: "complete", b: "complete", witness: "witness"}
        assert_empty(lab, "spare")

        hactl(node, f"remove-leg v1 {b}")
        grow = "echo ', +' | sfdisk --force --no-reread --no-tell-kernel -N 2 $1 && partx -u $1 && hactl volume grow v1"
        print(lab.hosts[volume(lab)["server"]].sh(grow, lab.disks["a"].device, timeout_s=60))
        other = extra_lun(lab, 4096, 512)
        assert "4096 bytes" in hactl(node, f"add-leg v1 {other} --witness {witness}", refused=True)
        wait_until(lambda: len(volume(lab)["ready"]) == 2, "both backup nodes to be ready", 60)
        hactl(node, f"add-leg v1 {b} --witness {witness}")
        wait_until(lambda: volume(lab)["mirror"].get(b) == "complete", "the copy to end", 120)
        hactl(node, f"remove-leg v1 {a}")
        assert_all_there(client, writer.end()["acknowledged"])
        hactl(node, "stop v1")
        assert "the file system is clean" in hactl(node, "check v1")
