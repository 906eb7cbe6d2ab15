"""Fencing on real kernels: a LIO disk over iSCSI, and nodes that really freeze and lose power."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from hwlab.machines.topology import HostRole
from tests.lab.fencing_bench import FencingBench
from tests.lab.labs import fresh_lab, power_cycle

pytestmark = pytest.mark.lab

# not by its WWID: udev drops that link if it looks at the disk while the target has no power
DEVICE = "/dev/sda"
PORTAL = "10.77.2.10:3260"
TARGET = "iqn.2026-11.org.hactl:san1"
ROUNDS = 2
SETTLED = "udevadm settle"
"""When a disk that was written to is closed, udev reads its partitions again, and they disappear for a moment."""

# Two more sessions with initiator names of their own: three nexuses to one LUN from one kernel.
MORE_SESSIONS = f"""
set -e
for name in b c; do
  iscsiadm -m iface -I hactl-$name -o new
  iscsiadm -m iface -I hactl-$name -o update -n iface.initiatorname -v iqn.2026-11.org.hactl:n1-$name
  iscsiadm -m node -T {TARGET} -p {PORTAL} -I hactl-$name -o new
  iscsiadm -m node -T {TARGET} -p {PORTAL} -I hactl-$name --login
done
"""
FEWER_SESSIONS = f"""
for name in b c; do
  iscsiadm -m node -T {TARGET} -p {PORTAL} -I hactl-$name -u
  iscsiadm -m node -T {TARGET} -p {PORTAL} -I hactl-$name -o delete
  iscsiadm -m iface -I hactl-$name -o delete
done
true
"""
# A second LUN whose sectors have 4096 bytes; gone with the target's next power loss. Only the first 25 digits
# of a serial go into LIO's WWID, so it must not begin like the first LUN's.
NEW_LUN = """
import subprocess
import rtslib_fb

rtslib_fb.RTSRoot._preferred_dbroot = "/etc/target"
{store}
[target] = rtslib_fb.RTSRoot().targets
[group] = target.tpgs
unit = rtslib_fb.LUN(group, {number}, store)
for acl in group.node_acls:
    rtslib_fb.MappedLUN(acl, {number}, unit)
"""
DISK_4K = NEW_LUN.format(
    number=7,
    store="""
subprocess.run(["modprobe", "target_core_file"], check=True)
serial = "4096c0de0000000000000000000000001"
store = rtslib_fb.FileIOStorageObject("big", "/root/big.img", size=400 << 20, wwn=serial)
store.set_attribute("block_size", "4096")
""",
)
# Reads of its 33rd MiB take 200 ms.
SLOW_DISK = NEW_LUN.format(
    number=8,
    store=r"""
subprocess.run("modprobe -a loop dm-delay && truncate -s 64M /root/slow.img", shell=True, check=True)
loop = subprocess.check_output(["losetup", "--find", "--show", "/root/slow.img"], text=True).strip()
table = f"0 65536 linear {loop} 0\n65536 2048 delay {loop} 65536 200 {loop} 65536 0\n67584 63488 linear {loop} 67584"
subprocess.run(["dmsetup", "create", "slow"], input=table, text=True, check=True)
store = rtslib_fb.BlockStorageObject("slow", "/dev/mapper/slow", wwn="5105c0de0000000000000000000000001")
store.set_attribute("emulate_model_alias", "1")
""",
)


@pytest.fixture(scope="module")
def bench() -> Iterator[FencingBench]:
    with fresh_lab("fencing", "small") as lab:
        lab.up(print)
        yield FencingBench(lab, DEVICE)


@pytest.fixture(scope="module")
def volume(bench: FencingBench) -> FencingBench:
    """A disk that is formatted as a volume."""
    bench.ask("n1", "clear")
    bench.ask("n1", "format", "1", "ext4", "force")
    return bench


@pytest.fixture(scope="module")
def contract(bench: FencingBench) -> dict[str, list[dict[str, Any]]]:
    """What fencing's contract tests found, with the disk seen through three sessions of one node."""
    n1, devices = bench.lab.hosts["n1"], ["/dev/sda", "/dev/sdb", "/dev/sdc"]
    bench.ask("n1", "clear")
    n1.sh(MORE_SESSIONS)
    try:
        n1.sh("for i in $(seq 100); do [ -b /dev/sdb ] && [ -b /dev/sdc ] && exit; sleep 0.1; done; exit 1")
        return {
            "cases": bench.contract("cases", *devices),
            "compared": bench.contract("compare", "--seed", "11", "--count", "4000", *devices),
        }
    finally:
        n1.sh(FEWER_SESSIONS)


def test_a_lio_disk_keeps_the_contract(contract: dict[str, list[dict[str, Any]]]) -> None:
    assert contract["cases"] and [result for result in contract["cases"] if not result["ok"]] == []


def test_the_fake_and_a_lio_disk_agree_on_random_operations(contract: dict[str, list[dict[str, Any]]]) -> None:
    assert [difference for difference in contract["compared"] if not difference["explained"]] == []


def test_a_lio_disk_is_found_fit_and_left_as_it_was(bench: FencingBench) -> None:
    bench.ask("n1", "clear")
    assert [result for result in bench.ask("n1", "check") if not result[1]] == []
    assert bench.ask("n1", "state")["keys"] == []


@pytest.mark.parametrize("fstype", ["xfs", "ext4"])
def test_a_formatted_disk_is_found_by_every_node_and_mounts(bench: FencingBench, fstype: str) -> None:
    bench.ask("n1", "clear")
    formatted = bench.ask("n1", "format", "1", fstype, "force")
    assert formatted["owner"] == ""
    assert bench.ask("n2", "scan")["volume"] == "v1"
    bench.ask("n1", "acquire", "1")
    bench.lab.hosts["n1"].sh(f"{SETTLED} && mount -t {fstype} /dev/sda2 /mnt && echo x > /mnt/x")
    busy = bench.answer("n1", "acquire", "1")
    assert busy["error"] == "DeviceBusy" and "mounted on /mnt" in busy["text"]
    bench.lab.hosts["n1"].sh("umount /mnt")


def test_a_disk_that_is_not_empty_is_not_formatted_without_force(volume: FencingBench) -> None:
    before = volume.ask("n2", "scan")
    refused = volume.answer("n2", "format", "2", "ext4")
    assert refused["error"] == "FormatRefused" and 'volume "v1"' in refused["text"] and "gpt" in refused["text"]
    assert volume.ask("n2", "scan") == before


def test_a_disk_that_others_reserved_is_taken_from_them_only_with_force(volume: FencingBench) -> None:
    volume.ask("n1", "clear")
    volume.ask("n2", "reserve", "1")
    taken = volume.answer("n1", "acquire", "1")
    assert taken["error"] == "ForeignOwner" and "0x0000000000000001" in taken["text"]
    assert volume.ask("n1", "state")["keys"] == ["0x0000000000000001"]
    volume.ask("n1", "format", "1", "ext4", "force")
    assert "0x0000000000000001" not in volume.ask("n1", "state")["keys"]


def test_a_damaged_label_is_named_and_can_be_replaced_without_the_data(volume: FencingBench) -> None:
    volume.ask("n1", "acquire", "1")
    volume.lab.hosts["n1"].sh(f"{SETTLED} && mount {volume.device}2 /mnt && echo kept > /mnt/x && umount /mnt")
    volume.lab.hosts["n1"].sh(
        f"for at in 256 272; do dd if=/dev/urandom of={volume.device} bs=4096 seek=$at count=1; done"
    )
    before = volume.ask("n1", "state")
    refused = volume.answer("n2", "acquire", "2")
    assert refused["error"] == "LabelError" and "damaged" in refused["text"]
    assert volume.ask("n1", "state") == before
    relabelled = volume.ask("n1", "relabel", "1")
    [taken] = volume.ask("n1", "acquire", "1")
    assert taken["epoch"] == relabelled["epoch"] + 1
    assert volume.lab.hosts["n1"].sh(f"{SETTLED} && mount {volume.device}2 /mnt && cat /mnt/x && umount /mnt") == "kept"
    assert volume.answer("n1", "relabel", "1")["error"] == "FormatRefused"


def test_a_takeover_leaves_one_registrant_and_the_new_epoch_in_the_label(volume: FencingBench) -> None:
    [first] = volume.ask("n1", "acquire", "1")
    [second] = volume.ask("n2", "acquire", "2")
    assert second["epoch"] == first["epoch"] + 1 and second["owner"] == "n2" and "settle" not in dict(second["steps"])
    state = volume.ask("n1", "state")
    assert state["keys"] == state["holders"] == [second["key"]]
    assert volume.ask("n1", "verify", "1", first["key"]).startswith("lost")
    assert volume.ask("n1", "try-write") is False and volume.ask("n2", "try-write") is True
    times = sorted(each["took_ms"] for each in volume.ask("n2", "acquire", "2", "30"))
    print(f"acquire: median {times[15]} ms, worst {times[-1]} ms")


def test_a_second_node_behind_one_initiator_port_is_refused_with_that_port_named(volume: FencingBench) -> None:
    """As virtual machines on one port of their hypervisor: both nodes' commands come from n1's session."""
    [owner] = volume.ask("n1", "acquire", "1")
    refused = volume.answer("n1", "acquire", "2")
    assert refused["error"] == "SharedNexus", refused
    assert "node 1" in refused["text"] and "iSCSI iqn." in refused["text"] and "at target port 1" in refused["text"]
    assert volume.ask("n2", "state")["holders"] == [owner["key"]]
    [taken] = volume.ask("n2", "acquire", "2")
    assert taken["epoch"] == owner["epoch"] + 1


def test_a_registration_that_comes_after_a_takeover_is_dropped_by_the_owner(volume: FencingBench) -> None:
    [old] = volume.ask("n1", "acquire", "1")
    [owner] = volume.ask("n2", "acquire", "2")
    volume.ask("n1", "register", old["key"])
    assert volume.ask("n1", "try-write") is True
    assert volume.ask("n2", "expel", "2", owner["key"]) == [old["key"]]
    assert volume.ask("n1", "try-write") is False
    assert volume.ask("n1", "state")["keys"] == [owner["key"]]


def test_a_rebooted_node_replaces_what_the_disk_kept_of_it(volume: FencingBench) -> None:
    [before] = volume.ask("n1", "acquire", "1")
    power_cycle(volume.lab.hosts["n1"])
    volume.wait_for_disk("n1")
    assert volume.ask("n1", "state")["keys"] == [before["key"]]
    [after] = volume.ask("n1", "acquire", "1")
    assert after["epoch"] == before["epoch"] + 1
    assert volume.ask("n2", "state")["keys"] == [after["key"]]


@pytest.mark.parametrize("half_before", [False, True])
def test_a_frozen_owner_with_writes_in_flight_writes_nothing_after_the_takeover(
    volume: FencingBench, half_before: bool
) -> None:
    """`half_before`: a taker removed the owner's key and died; the one after it cannot preempt anybody for it."""
    for _ in range(ROUNDS):
        owner = volume.start("n1", "write", "1")
        assert owner.stdout is not None
        held = json.loads(owner.stdout.readline())
        while volume.ask("n2", "spare") != list(range(1, 9)):
            pass  # every writer has written at least once
        volume.lab.hosts["n1"].power.pause()
        try:
            if half_before:
                volume.ask("n2", "half", "2")
            [taken] = volume.ask("n2", "acquire", "2")
            volume.ask("n2", "fill", "255")
        finally:
            volume.lab.hosts["n1"].power.resume()
        ended = json.loads(owner.stdout.readlines()[-1])["ok"]
        assert owner.wait(timeout=60) == 0
        assert taken["epoch"] > held["epoch"]
        assert ("settle" in dict(taken["steps"])) is half_before
        assert set(ended["ended"]) == {"EBADE"}, ended
        assert ended["verdict"].startswith("lost")
        assert volume.ask("n2", "spare") == [255]
        volume.ask("n2", "fill", "0")


def test_owner_and_fenced_node_stay_what_they_are_when_the_target_loses_power(volume: FencingBench) -> None:
    volume.ask("n1", "acquire", "1")
    [owner] = volume.ask("n2", "acquire", "2")
    power_cycle(volume.lab.hosts["san1"])
    for node in ("n1", "n2"):
        volume.wait_for_disk(node)
    assert volume.ask("n2", "verify", "2", owner["key"]) == "good"
    assert volume.ask("n1", "state")["holders"] == [owner["key"]]
    assert volume.ask("n2", "try-write") is True and volume.ask("n1", "try-write") is False
    [again] = volume.ask("n1", "acquire", "1")
    assert again["epoch"] == owner["epoch"] + 1


def test_sectors_of_4096_bytes_make_no_difference(volume: FencingBench) -> None:
    volume.lab.hosts["san1"].command.run(["python3", "-c", DISK_4K], timeout_s=60)
    find = "grep -l 4096 /sys/block/sd*/queue/logical_block_size"
    for node in volume.lab.with_role(HostRole.NODE):
        node.sh("iscsiadm -m session --rescan")
        found = node.sh(f"for i in $(seq 100); do {find} && exit; sleep 0.1; done; exit 1")
    device = f"/dev/{found.split('/')[3]}"
    formatted = volume.ask("n1", "format", "1", "ext4", device=device)
    [taken] = volume.ask("n2", "acquire", "2", device=device)
    assert taken["epoch"] == formatted["epoch"] + 1
    assert volume.ask("n1", "scan", device=device)["volume"] == "v1"


def test_a_taker_that_reads_the_disk_itself_does_not_hang(volume: FencingBench) -> None:
    """LIO aborts whatever was sent under the old owner's reservation, the taker's own reads, too, and then waits for
    ever for the thread that it waits in. These readers take no lock as udev does, and their reads are slow."""
    volume.lab.hosts["san1"].command.run(["python3", "-c", SLOW_DISK], timeout_s=60)
    find, taker = "grep -l ^slow /sys/block/sd*/device/model", volume.lab.hosts["n2"]
    names = {}
    for node in volume.lab.with_role(HostRole.NODE):
        node.sh("iscsiadm -m session --rescan")
        names[node.name] = node.sh(f"for i in $(seq 100); do {find} && exit; sleep 0.1; done; exit 1").split("/")[3]
    formatted = volume.ask("n1", "format", "1", "ext4", device=f"/dev/{names['n1']}")
    device, depth = f"/dev/{names['n2']}", f"cat /sys/block/{names['n2']}/device/queue_depth"
    before = taker.sh(depth)
    read = f"dd if={device} of=/dev/null bs=4k skip=8192 iflag=direct status=none"
    taker.sh(f"systemd-run --unit=reader sh -c '{read} & sleep 0.1; {read}'")
    [taken] = volume.ask("n2", "acquire", "2", device=device)
    assert taken["epoch"] == formatted["epoch"] + 1 and "settle" not in dict(taken["steps"])
    assert taker.sh(f"systemctl stop reader && {depth}") == before
