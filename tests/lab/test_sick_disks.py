"""Local disks that hang, crawl, fail in one spot, or leave their bus."""

import json
import re
import time

import pytest

from fs.mount.mirror.model import CLEAR_S
from hwlab.cluster import local_disks
from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, wait_until
from tests.lab.labs import WritingClient, assert_valid, served_lab, server
from tests.lab.test_local_disks import assert_legs_equal, await_writes, volume
from tests.next_steps import ends

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
DEFAULT_KERNEL = "7.2"
DATA_SECTOR = 8192
CHUNK_SECTORS = 8192
MARKED = "/srv/v1/export/marked"
FLOOD = "while :; do dd if=/dev/zero of=/srv/v1/flood bs=1M count=160 conv=notrunc,fsync; done"
PREEMPT_BESIDE_READS = """
import sys, threading, time
from fencing.devices._disk import open_lun
from fencing.port import evict
from hactl.local_disks._initiator import sessions
lun = open_lun(sessions()[sys.argv[1]].device)
lun.labels.read_at(0, 4096)
[victim] = lun.port.read().keys
lun.port.register(0, victim + 1)
for number in range(4):
    threading.Thread(target=lun.labels.read_at, args=(number << 20, 4096)).start()
    time.sleep(0.3)
with lun.quiet():
    assert evict(lun.port, victim + 1, victim)
lun.port.register(victim + 1, 0)
"""


def write_topology(folder, base, *lines, kernel=DEFAULT_KERNEL):
    kernels = [f'hosts.{node}.kernel = "{kernel}"' for node in ("n1", "n2") if kernel != DEFAULT_KERNEL]
    (folder / "sick.toml").write_text("\n".join([f'base = "{base}"', *kernels, *lines, ""]))
    return str(folder / "sick.toml")


@pytest.fixture(scope="module", params=["6.1", "6.12", DEFAULT_KERNEL], ids=lambda kernel: f"linux{kernel}_")
def booted(request, tmp_path_factory):
    topology = write_topology(tmp_path_factory.mktemp("sick"), "localbus", kernel=request.param)
    with served_lab(f"sick{request.param.replace('.', '')}", topology) as made:
        yield made


@pytest.fixture
def lab(booted):
    serve(booted, print)
    return booted


def servers(lab):
    primary = server(lab)
    return primary, lab.hosts["n2" if primary.name == "n1" else "n1"]


def state_of(lab, node):
    now = volume(lab)
    return next((now["mirror"].get(wwid) for wwid, host in now["hosts"].items() if host == node.name), None)


def write_marked_file(primary):
    """Returns the sector of the disk that holds a part of the file."""
    primary.sh(f"tr '\\0' x </dev/zero | head -c 1M >{MARKED} && sync {MARKED}", timeout_s=60)
    first = primary.sh(f"filefrag -e -b512 {MARKED} | grep '^ *0:'").split(":")[2].partition("..")[0]
    return DATA_SECTOR + int(first) // 8 * 8 + 8


def write_marked_chunk(primary):
    """Returns a sector whose chunk of the bitmap holds only this file, so that no later write of metadata marks it."""
    primary.sh(f"tr '\\0' x </dev/zero | head -c 32M >{MARKED} && sync {MARKED}", timeout_s=120)
    extents = re.findall(r"(\d+)\.\. *\d+: +(\d+):", primary.sh(f"filefrag -e -b512 {MARKED}"))
    length, first = max((int(length), int(first)) for first, length in extents)
    assert length >= 2 * CHUNK_SECTORS
    return DATA_SECTOR + (first + length // 2) // 8 * 8


def spoil(node, sector, *, heals):
    """A sector that `heals` is readable again after a write, as on a disk with spare sectors."""
    node.sh(local_disks.with_spot(sector, f"dust /dev/ubdb {sector} 4096" if heals else "error"))
    if heals:
        node.sh(f"for word in 'addbadblock {sector // 8}' enable; do dmsetup message fallible {sector} $word; done")


@pytest.mark.parametrize("name", ["local-slow-disk", "local-unplug-disk", "local-spoil-disk", "local-hang-disk"])
@pytest.mark.only("6.1_-local-slow", "7.2_-local-unplug", "6.12_-local-spoil", "6.12_-local-hang")
def test_a_drill_is_valid_and_leaves_equal_legs(lab, name):
    server(lab).sh("echo 0 | tee /sys/block/dm-*/queue/iostats")  # Tuning tools do this.
    assert_valid(lab, name)
    assert sorted(server(lab).sh("cat /sys/class/iscsi_session/*/recovery_tmo").split()) == ["0", "0", "10"]
    assert_legs_equal(lab)


@pytest.mark.only("6.1_")
def test_a_leg_is_not_copied_while_an_aborted_write_can_still_land(lab):
    primary, backup = servers(lab)
    sector = write_marked_file(primary)
    backup.sh(f"dmsetup create trap --table '0 8 linear /dev/ubdb {sector}'")
    backup.sh(f"{local_disks.with_spot(sector, 'linear /dev/mapper/trap 0')} && dmsetup suspend trap")
    try:
        for _ in ("the write that sticks", "a newer one"):
            primary.sh(f"dd if=/dev/urandom of={MARKED} bs=64k count=1 conv=notrunc,fsync", timeout_s=30)
        # LIO itself delays the next login of the old primary, but not the session of another node.
        primary.sh("hactl volume move v1", timeout_s=90)
        backup.sh(f"! hactl volume retry-leg v1 {backup.name} --timeout 20", timeout_s=60)
        assert state_of(lab, backup).startswith("stale") and "commands of an earlier connection" in backup.console()
    finally:
        backup.sh("dmsetup resume trap")
    assert_legs_equal(lab)
    backup.sh("dmsetup remove trap")


@pytest.mark.parametrize(("used", "heals"), [(False, False), (True, True)], ids=["free", "file"])
@pytest.mark.only("file", "6.12_-free")
def test_a_copy_gets_past_an_unreadable_sector(lab, used, heals):
    (primary, backup), epoch = servers(lab), volume(lab)["epoch"]
    inject("fail-disk", backup)
    sector = write_marked_file(primary)
    if not used:
        primary.sh(f"rm {MARKED} && sync -f /srv/v1")
    spoil(primary, sector, heals=heals)
    inject("mend-disk", backup)
    primary.sh(f"hactl volume retry-leg v1 {backup.name}", timeout_s=90)
    if used:
        wait_until(lambda: volume(lab)["unreadable"], "the status to name the block", every_s=1)
        print(shown := lab.hosts["n3"].sh("hactl status"))
        assert "no leg can read /export/marked (block " in shown and "s left" not in shown
        assert "/export/marked" in backup.sh("hactl volume zero-unreadable v1 --plan")
        primary.sh(f"! dd if={MARKED} of=/dev/null bs=4k iflag=direct")
        backup.sh("hactl volume zero-unreadable v1 --yes", timeout_s=90)
        assert int(primary.sh(f"dd if={MARKED} bs=4k iflag=direct | tr -d x | wc -c")) == 4096
    wait_until(lambda: state_of(lab, backup) == "complete", "the copy to finish", every_s=1)
    primary.sh(f"rm -f {MARKED} && touch /srv/v1/export && sync -f /srv/v1")
    assert volume(lab)["epoch"] == epoch
    if not heals:  # The mended disk would show what the sector held before it failed.
        primary.sh(f"dd if=/dev/zero of=/dev/ubdb bs=4k seek={sector // 8} count=1 oflag=direct")
    assert_legs_equal(lab)


@pytest.mark.only("7.2_")
def test_a_slow_disk_is_fenced_while_this_node_reads_it(lab):
    """LIO deadlocks the session if a PREEMPT AND ABORT meets one of these reads. The script takes the place of hactld,
    which would add its own reads, and would take the script's key for that of a cloned node."""
    primary, backup = servers(lab)
    [wwid] = [wwid for wwid, host in volume(lab)["hosts"].items() if host == primary.name]
    primary.sh("hactl volume stop v1", timeout_s=90)
    backup.sh("systemctl stop hactld", timeout_s=60)
    inject("slow-disk", primary)
    backup.sh('PYTHONPATH=/usr/lib/hactl python3 -c "$1" "$2"', PREEMPT_BESIDE_READS, wwid, timeout_s=60)
    inject("mend-disk", primary)
    backup.sh("systemctl start hactld", timeout_s=60)
    primary.sh("hactl volume start v1", timeout_s=90)
    assert_legs_equal(lab)


@pytest.mark.only("6.1_")
def test_a_degraded_mirror_is_not_interrupted_while_the_third_host_restarts_hactl(lab):
    primary, third = server(lab), lab.hosts["n3"]
    inject("hang-disk", primary)
    wait_until(lambda: state_of(lab, primary) == "stale, unreachable", "the leg to be dropped", every_s=1)
    logged = len(primary.console())
    third.sh("systemctl stop hactl-nodewatch hactld", timeout_s=60)
    primary.sh("for n in $(seq 8); do date >/srv/v1/probe && sync /srv/v1/probe && sleep 1 || exit; done", timeout_s=60)
    assert "node=n3 alive->overdue" in (log := primary.console()[logged:]) and "serving->" not in log
    serve(lab, print)


@pytest.mark.only("7.2_")
def test_a_comparison_repairs_a_sector_from_the_other_leg(lab):
    primary, backup = servers(lab)
    spoil(backup, sector := write_marked_file(primary), heals=True)
    assert "are identical" in primary.sh("hactl volume compare v1", timeout_s=120)
    assert backup.sh(f"dd if={local_disks.FALLIBLE} bs=4k skip={sector // 8} count=1 iflag=direct") == "x" * 4096


@ends("legs-differ", "volume retry-leg")
@pytest.mark.only("6.12_")
def test_a_leg_that_was_changed_while_it_was_away_is_named_avoided_and_overwritten(lab):
    (primary, backup), third = servers(lab), lab.hosts["n3"]
    sector = write_marked_chunk(primary)
    read_sector = f"dd if=/dev/ubdb bs=4k skip={sector // 8} count=1 iflag=direct"
    primary.sh("hactl volume compare v1", timeout_s=120)
    time.sleep(3 * CLEAR_S)  # md clears the marks of that file.
    inject("hang-disk", backup)
    wait_until(lambda: state_of(lab, backup).startswith("stale"), "the leg to be dropped", every_s=1)
    backup.sh(f"dd if=/dev/zero of=/dev/ubdb bs=4k seek={sector // 8} count=1 oflag=direct")
    inject("mend-disk", backup)
    wait_until(lambda: state_of(lab, backup) == "complete", "the leg to return", 300, every_s=1)
    assert backup.sh(read_sector) == "\0" * 4096, "the copy covered the sector, so the legs do not differ"
    wait_until(lambda: "/export/marked" in str(volume(lab)["problems"]), "the status to name the file", 180, every_s=1)
    print(shown := third.sh("hactl status"))
    assert re.search(f"leg {backup.name}:/dev/sd. is suspect, because it was away", shown)
    assert "hactl doctor" not in shown
    primary.sh("hactl volume move v1", timeout_s=90)
    wait_until(lambda: "/export/marked" in str(volume(lab)["problems"]), "the next primary to name it", every_s=1)
    assert backup.sh(f"dd if={MARKED} bs=1M iflag=direct | tr -d x", timeout_s=60) == ""
    [command] = re.findall(r"`(hactl volume retry-leg .*?)`", shown)
    third.sh(f"{command} --yes", timeout_s=90)
    assert_legs_equal(lab)
    wait_until(lambda: not volume(lab)["problems"], "the report of the restart to end", every_s=1)
    assert backup.sh(read_sector) == "x" * 4096


@pytest.mark.only("6.1_", "7.2_")
def test_a_client_reads_on_while_the_link_to_the_only_complete_leg_is_cut(lab):
    (primary, _), client = servers(lab), lab.hosts["c1"]
    write_marked_file(primary)
    inject("fail-disk", primary)
    primary.sh(f"touch {MARKED} && sync {MARKED}", timeout_s=60)
    wait_until(lambda: state_of(lab, primary).startswith("stale"), "the leg to be dropped", every_s=1)
    primary.sh("sync; echo 3 >/proc/sys/vm/drop_caches")
    primary.links["san"].cut()
    reader = client.command.start(["sh", "-c", "dd if=/mnt/v1/marked bs=64k iflag=direct | wc -c"])
    wait_until(lambda: "FAILED" in primary.sh("cat /sys/class/iscsi_session/*/state"), "the connection to end")
    primary.links["san"].heal()
    assert int(reader.communicate(timeout=120)[0]) == 1 << 20
    assert_legs_equal(lab)
    assert sorted(primary.sh("cat /sys/class/iscsi_session/*/recovery_tmo").split()) == ["0", "0", "10"]


@pytest.mark.only("6.1_", "7.2_")
def test_a_client_reads_on_if_the_near_disk_fails_just_as_the_link_to_the_far_one_is_cut(lab):
    """The mirror witness stays reachable, so the floating IP stays open and an error would reach the client."""
    (primary, backup), client = servers(lab), lab.hosts["c1"]
    write_marked_file(primary)
    wait_until(lambda: "(W)" in primary.sh("cat /proc/mdstat"), "the primary to prefer its own leg")
    client.sh("stat /mnt/v1/marked", timeout_s=60)
    primary.sh("sync; echo 1 >/proc/sys/vm/drop_caches")
    backup.links["san"].cut()
    inject("fail-disk", primary)
    reader = client.command.start(["sh", "-c", "dd if=/mnt/v1/marked bs=64k iflag=direct | wc -c"])
    wait_until(lambda: "FAILED" in primary.sh("cat /sys/class/iscsi_session/*/state"), "the connection to end")
    backup.links["san"].heal()
    assert int(reader.communicate(timeout=120)[0]) == 1 << 20
    assert_legs_equal(lab)


def test_the_lun_of_an_array_is_dropped_when_it_hangs_in_a_session_with_other_luns(tmp_path):
    """`slow_stamps_ms` puts a device of device-mapper below each LUN."""
    with served_lab("sickarray", write_topology(tmp_path, "mirror", "slow_stamps_ms = 1")) as lab:
        array, epoch, writer = lab.hosts["sana"], volume(lab)["epoch"], WritingClient(lab.hosts["c1"])
        array.sh("dmsetup suspend --nolockfs a")
        await_writes(lab)
        wait_until(lambda: volume(lab)["sick_legs"], "the status to name the leg")
        assert [leg["wwid"] for leg in volume(lab)["sick_legs"]] == [lab.disks["a"].wwid]
        assert max(writer.end()["stalls"]) < 8000
        array.sh("dmsetup resume --noudevsync a")
        serve(lab, print)
        assert volume(lab)["epoch"] == epoch
        server(lab).sh("hactl volume compare v1", timeout_s=120)


@pytest.mark.parametrize("kernel", ["6.1", DEFAULT_KERNEL])
@pytest.mark.only("7.2")
@pytest.mark.separate
def test_no_leg_is_dropped_under_ten_minutes_of_saturating_writes_to_slow_disks(tmp_path, kernel):
    """The disks are on the network, where netem limits them to 20 MB/s and 20 ms."""
    sizes = [f"hosts.{node}.disks_mb = [1024]" for node in ("n1", "n2")]
    with served_lab("saturated", write_topology(tmp_path, "localcache", *sizes, kernel=kernel)) as lab:
        (primary, backup), epoch = servers(lab), volume(lab)["epoch"]
        for node in (primary, backup):
            node.sh("tc qdisc replace dev mgmt root netem delay 20ms rate 160mbit limit 100000")
        writer = WritingClient(lab.hosts["c1"])
        inject("saturate", lab.hosts["c1"])
        primary.sh('systemd-run --collect --unit flood sh -c "$1"', FLOOD)
        before, until_s = backup.sh("cat /sys/block/nbd0/stat").split(), time.monotonic() + 600
        while time.monotonic() < until_s:
            [now] = json.loads(lab.hosts["n3"].sh("hactl status --json", timeout_s=60))["volumes"]
            assert (now["epoch"], now["data_on"]) == (epoch, ["n1", "n2"])
            time.sleep(20)
        after = backup.sh("cat /sys/block/nbd0/stat", timeout_s=60).split()
        requests, _, sectors, waited_ms = (int(after[place]) - int(before[place]) for place in range(4, 8))
        print(f"the disk wrote {sectors * 512 / 600e6:.1f} MB/s, with a latency of {waited_ms / requests:.0f} ms")
        assert writer.end()["acknowledged"]
        assert " is stale" not in primary.sh("journalctl -t hactld --no-pager", timeout_s=60)
