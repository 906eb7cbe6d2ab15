"""A volume mirrored over two targets, with its witness on a third. Each test leaves it so, or says why not."""

from __future__ import annotations

import json
import os
import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import CONFIG, METRICS_PORT, serve, status, wait_until
from hwlab.machines.guests import lun_file
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import (
    HERE,
    WritingClient,
    assert_all_there,
    assert_valid,
    change_while_a_node_fails,
    served_lab,
    server,
    total_bytes,
)

pytestmark = pytest.mark.lab
long = pytest.mark.long
MIB = 1 << 20
LONG_DRILLS = ("array-loss", "array-return", "array-replace", "stale-leg")
SCRAPE = "python3 -c 'import sys, urllib.request as web; print(web.urlopen(sys.argv[1]).read().decode())' $1"
WRITERS = """
for n in 1 2 3 4 5 6 7 8; do
    (while dd if=/dev/urandom of=/srv/v1/local$n bs=4k count=1 conv=notrunc,fsync; do echo >>/run/acknowledged; done) &
done >/dev/null 2>&1
wait
"""
REWRITER = """
import ctypes, os
file, start_writeback = os.open("/srv/v1/rewritten", os.O_CREAT | os.O_WRONLY), ctypes.CDLL(None).sync_file_range
while True:
    os.pwrite(file, os.urandom(64) * 65536, 0)
    start_writeback(file, ctypes.c_int64(0), ctypes.c_int64(0), 2)
"""


@pytest.fixture(scope="module")
def booted() -> Iterator[Lab]:
    with served_lab("mirror", "mirror") as made:
        yield made


@pytest.fixture
def lab(booted: Lab) -> Iterator[Lab]:
    serve(booted, print)
    booted.hosts["c1"].sh("rm -f /mnt/v1/records", timeout_s=60)
    yield booted
    for node in booted.with_role(HostRole.NODE):
        print(node.sh("journalctl -t hactld -p warning -n 5 --no-pager", check=False))


def volume(lab: Lab) -> dict[str, Any]:
    return dict(status(lab.with_role(HostRole.NODE))["volumes"][0])


def await_leg(lab: Lab, name: str, state: str) -> None:
    wwid = lab.disks[name].wwid
    wait_until(lambda: volume(lab)["mirror"].get(wwid, "").startswith(state), f"leg {name} to be {state}", 90, 0.5)


def sysfs(lab: Lab, name: str) -> str:
    return f"/sys/block/$(basename $(realpath {lab.disks[name].device}))"


def read_mib(lab: Lab, node: Host, name: str) -> int:
    return int(node.sh(f"cat {sysfs(lab, name)}/stat").split()[2]) >> 11


def written_mib(lab, node, name):
    return int(node.sh(f"cat {sysfs(lab, name)}/stat").split()[6]) >> 11


def assert_legs_equal(lab: Lab) -> None:
    serve(lab, print)
    node = server(lab)
    wait_until(lambda: "resync" not in node.sh("cat /proc/mdstat"), "md to be idle")
    node.sh("hactl volume stop v1", timeout_s=60)
    data = {lun_file(lab.name, name).read_bytes()[4 * MIB : -MIB] for name in ("a", "b")}
    node.sh("hactl volume check v1 && hactl volume start v1", timeout_s=120)
    assert len(data) == 1


@long
@pytest.mark.parametrize("name", ["array-and-node", *LONG_DRILLS])
def test_a_drill_is_valid_and_leaves_equal_legs(lab: Lab, name: str) -> None:
    assert_valid(lab, name)
    assert_legs_equal(lab)


def test_no_write_is_acknowledged_before_the_loss_of_a_leg_is_recorded(lab: Lab) -> None:
    """No hactld runs that could record it. The writers are local, so that no gate stops them."""
    node, nodes = server(lab), lab.with_role(HostRole.NODE)
    state = node.sh(f"echo {sysfs(lab, 'a')}/device/state").strip()
    node.sh(': >/run/acknowledged; systemd-run --unit writers --collect sh -c "$1"', WRITERS.replace("$", "$$"))
    wait_until(lambda: int(node.sh("wc -l </run/acknowledged")) > 50, "writes")
    in_parallel(lambda each: inject("hang-controller", each), nodes)
    counts = node.sh(f"echo offline >{state}; wc -l </run/acknowledged; sleep 3; wc -l </run/acknowledged").split()
    node.sh("systemctl stop --no-block writers")
    in_parallel(lambda each: inject("thaw-daemon", each), nodes)
    node.sh(f"echo running >{state}")
    assert int(counts[1]) - int(counts[0]) <= 8, "each may have had one write on both legs"
    assert_legs_equal(lab)


@long
@pytest.mark.parametrize("fault", ["kill-controller", "pause", "cut-storage"])
def test_a_server_that_fails_otherwise_loses_nothing_and_becomes_ready_again(lab: Lab, fault: str) -> None:
    client, node, epoch = lab.hosts["c1"], server(lab), volume(lab)["epoch"]
    others, writer = [each for each in lab.with_role(HostRole.NODE) if each is not node], WritingClient(client)
    node.command.put({"/etc/systemd/system/beside.service": b"[Service]\nExecStart=sleep infinity\n"})
    node.sh("systemctl add-wants hactl-volume@v1.target beside.service && systemctl start beside.service")
    inject(fault, node)
    if fault != "kill-controller":
        wait_until(lambda: status(others)["volumes"][0]["epoch"] > epoch, "a takeover")
    serve(lab, print)
    assert volume(lab)["epoch"] == epoch + (fault != "kill-controller")
    assert_all_there(client, writer.end()["acknowledged"])
    assert_legs_equal(lab)


@long
def test_held_writes_end_although_systemctl_fails_for_a_service(lab: Lab) -> None:
    """`systemctl stop` and `kill` fail for a wanted unit that does not exist. The writers ignore SIGTERM."""
    node, epoch = server(lab), volume(lab)["epoch"]
    others = [each for each in lab.with_role(HostRole.NODE) if each is not node]
    units, wants = "/etc/systemd/system", "/etc/systemd/system/hactl-volume@v1.target.wants"
    service = b"[Service]\nExecStart=sh /run/writers.sh\n"
    script = f"trap '' TERM\n{WRITERS}sleep infinity\n".encode()
    node.command.put({f"{units}/local-writers.service": service, "/run/writers.sh": script})
    node.sh(f": >/run/acknowledged; mkdir -p {wants}; ln -s {units}/local-writers.service {units}/gone.service {wants}")
    node.sh("systemctl daemon-reload && systemctl start local-writers")
    try:
        wait_until(lambda: int(node.sh("wc -l </run/acknowledged")) > 50, "writes")
        inject("pause", node)
        wait_until(lambda: status(others)["volumes"][0]["epoch"] > epoch, "a failover")
        serve(lab, print)
        assert node.sh("systemctl is-active local-writers", check=False).strip() in ("failed", "inactive")
        assert volume(lab)["phases"][node.name] == "standby"
    finally:
        node.sh(f"rm -r {wants}; systemctl daemon-reload", check=False)
    assert_legs_equal(lab)


@long
def test_a_minute_of_writes_is_caught_up_without_a_full_copy(lab: Lab) -> None:
    client, node = lab.hosts["c1"], server(lab)
    inject("kill", lab.hosts["sana"])
    await_leg(lab, "a", "stale")
    writer = WritingClient(client)
    client.sh("for n in $(seq 60); do head -c 500K /dev/urandom >>/mnt/v1/minute; sleep 1; done", timeout_s=120)
    writer.end()
    writer, before = WritingClient(client), written_mib(lab, node, "a")
    inject("power-on", lab.hosts["sana"])
    await_leg(lab, "a", "complete")
    writer.end()
    print(node.sh("journalctl -t hactld -o short-precise | grep mirror: | tail -n 2"))
    print("copied", copied := written_mib(lab, node, "a") - before, "MiB")
    assert 29 <= copied < 128
    assert_legs_equal(lab)


@long
def test_a_leg_that_was_restored_from_a_snapshot_gets_a_full_copy_that_outlasts_its_server(
    lab: Lab, tmp_path: Path
) -> None:
    node = server(lab)
    shutil.copy(lun_file(lab.name, "a"), tmp_path / "snapshot")
    lab.hosts["c1"].sh("head -c 40M /dev/urandom >/mnt/v1/later")
    node.sh("hactl volume set-mirror v1 --copy-mb-s 10")
    time.sleep(25)  # md clears the bits of that file
    inject("kill", lab.hosts["sana"])
    await_leg(lab, "a", "stale")
    shutil.copy(tmp_path / "snapshot", lun_file(lab.name, "a"))
    inject("power-on", lab.hosts["sana"])
    wait_until(lambda: (volume(lab)["copy"] or {}).get("percent", 0) > 30, "a third of the copy")
    print(node.sh("hactl status"))
    assert 0 < volume(lab)["copy"]["bytes_per_s"] < 15e6
    page = node.sh(SCRAPE, f"http://{node.addresses['lan']}:{METRICS_PORT}/metrics")
    assert "hactl_volume_copy_left_seconds{" in page and re.search(r'mirror_disks{.*state="lost".*} 1', page)
    inject("kill", node)
    assert_legs_equal(lab)
    server(lab).sh("hactl volume set-mirror v1 --copy-mb-s 100")


@long
def test_udev_handles_the_devices_of_a_mirror_after_its_start(lab: Lab) -> None:
    target = lab.hosts[volume(lab)["next"]]
    target.sh(f"hactl volume move v1 {target.name} && pkill -KILL -f hactl[.]daemon", timeout_s=60)
    assert target.command.run(["udevadm", "settle", "--timeout=30"], timeout_s=60, check=False).status == 0


def drive(lab: Lab, scenario: str) -> dict[str, Any]:
    node = next(node for node in lab.with_role(HostRole.NODE) if node is not server(lab))
    node.command.put({"/run/mirror_driver.py": HERE / "mirror_driver.py"})
    print(seen := node.sh(f"python3 /run/mirror_driver.py {scenario}", timeout_s=240))
    return dict(json.loads(seen))


@long
def test_a_leg_of_8_tib_gets_4_mib_for_each_write_that_it_missed(lab: Lab) -> None:
    seen = drive(lab, "large")
    assert (seen["converted_mib"], seen["small_is_void"], seen["adopted"]) == (64, True, ["working", "working"])
    assert (seen["copied_mib"], seen["missing"]) == (40, 0)


@long
def test_a_mirror_that_outgrows_its_bitmap_still_knows_what_a_leg_missed(lab: Lab) -> None:
    assert drive(lab, "beyond_small") == {"copied_mib": 32, "missing": 0}


@long
@pytest.mark.independent
def test_a_copy_does_not_make_clients_wait_for_the_page_cache(lab):
    assert drive(lab, "dirty_pages") == {"written_mib": 0}


@long
def test_a_growth_can_be_killed_at_every_step(lab: Lab) -> None:
    seen = drive(lab, "killed")
    assert seen["kills"] > 20 and seen["missing"] == 0


@long
def test_a_comparison_ignores_writes_in_flight_and_reports_a_damaged_leg(lab: Lab) -> None:
    node = server(lab)
    wait_until(lambda: "resync" not in node.sh("cat /proc/mdstat"), "md to be idle")
    node.sh('systemd-run --unit rewriter --collect python3 -c "$1"', REWRITER)
    try:
        for _ in range(2):
            print(compared := node.sh("hactl volume compare v1 2>&1", timeout_s=120))
            assert "% is compared" in compared and "are identical" in compared
    finally:
        node.sh("systemctl stop rewriter && rm /srv/v1/rewritten")
    block = f"{lab.disks['b'].device} bs=4k count=1"
    node.sh(f"dd if={block} skip=60000 iflag=direct of=/run/block")
    node.sh(f"dd of={block} seek=60000 oflag=direct if=/dev/urandom iflag=fullblock")
    node.sh("! systemctl start hactl-compare@v1", timeout_s=120)
    assert node.sh("systemctl show --value -p ExecMainStatus hactl-compare@v1").strip() == "5"
    node.sh("systemctl reset-failed hactl-compare@v1 && systemctl restart hactld")
    wait_until(lambda: "differ in up to 4 KiB" in str(status([node])), "the status to report it")
    node.sh(f"dd of={block} seek=60000 oflag=direct if=/run/block")
    wait_until(lambda: volume(lab)["state"] == "serving", "the volume to be served")
    node.sh("hactl volume compare v1", timeout_s=120)
    wait_until(lambda: not volume(lab)["problems"], "the report to end")


@long
@pytest.mark.parametrize("command", ["compare v1 --cancel", "move v1"])
def test_an_interrupted_comparison_has_no_result(lab: Lab, command: str) -> None:
    node = server(lab)
    wait_until(lambda: "resync" not in node.sh("cat /proc/mdstat"), "md to be idle")
    node.sh("hactl volume set-mirror v1 --copy-mb-s 1")
    comparing = node.command.start(["sh", "-c", "hactl volume compare v1 2>&1"])
    wait_until(lambda: volume(lab)["comparison"]["percent"] is not None, "the comparison")
    node.sh(f"hactl volume {command}", timeout_s=60)
    print(printed := comparing.communicate(timeout=60)[0].decode())
    node.sh("hactl volume set-mirror v1 --copy-mb-s 100")
    assert comparing.returncode == 1 and "identical" not in printed


def enlarge_leg(lab: Lab, name: str) -> None:
    """Its target restarts for that."""
    target, image = lab.hosts[f"san{name}"], lun_file(lab.name, name)
    inject("kill", target)
    await_leg(lab, name, "stale")
    os.truncate(image, image.stat().st_size + 128 * MIB)
    inject("power-on", target)
    await_leg(lab, name, "complete")


@long
def test_a_mirror_grows_while_a_client_writes_and_the_next_node_has_all_of_it(lab: Lab) -> None:
    client, node = lab.hosts["c1"], server(lab)
    before = total_bytes(client)
    enlarge_leg(lab, "a")
    assert f"{lab.disks['b'].wwid} of volume v1 has not grown" in node.sh("! hactl volume grow v1 2>&1", timeout_s=60)
    enlarge_leg(lab, "b")
    writer = WritingClient(client)
    print(node.sh("hactl volume grow v1", timeout_s=120))
    inject("kill", node)
    client.sh(f"fallocate --length {before} /mnt/v1/filler", timeout_s=120)
    client.sh("head -c 16M /dev/urandom | tee /mnt/v1/large | md5sum >/run/sum", timeout_s=120)
    assert_all_there(client, writer.end()["acknowledged"])
    client.sh("md5sum </mnt/v1/large | cmp - /run/sum && rm /mnt/v1/large /mnt/v1/filler", timeout_s=120)
    assert_legs_equal(lab)
    assert "nothing was changed" in node.sh("hactl volume grow v1", timeout_s=60)


@long
@pytest.mark.independent
def test_reads_go_to_the_leg_of_the_servers_site(lab: Lab) -> None:
    def avoided():
        return re.findall(r"(\S+)\(W\)", node.sh("cat /proc/mdstat"))

    node = server(lab)
    for each in lab.with_role(HostRole.NODE):
        each.sh(f"""sed -i '/^name = "{node.name}"/a domain = "here"' {CONFIG}; sync""")
    node.sh("systemctl restart hactld")
    serve(lab, print)
    node.sh("hactl volume compare v1", timeout_s=120)  # One that is due after a leg's return would read both legs.
    for near, far in ("ab", "ba"):
        sites = f"--site {lab.disks[near].wwid} here --site {lab.disks[far].wwid} there"
        shown = avoided()
        node.sh(f"hactl volume set-mirror v1 {sites}")
        wait_until(lambda shown=shown: len(now := avoided()) == 1 and now != shown, "md to avoid the other leg")
        before = read_mib(lab, node, far)
        read = "dd if=$(ls /dev/hactl/*-data) of=/dev/null bs=1M skip=${n}0 count=9 iflag=direct"
        node.sh(f"for n in 0 1 2 3; do {read} & done; wait")
        assert read_mib(lab, node, far) - before <= 1


@long
def test_a_volume_moves_to_another_array_while_a_client_writes_and_nodes_fail(lab: Lab) -> None:
    client, (a, b, witness) = lab.hosts["c1"], (lab.disks[name].wwid for name in ("a", "b", "witness"))
    writer = WritingClient(client)
    lab.hosts["n1"].sh(f"hactl volume remove-leg v1 {b}", timeout_s=120)
    assert volume(lab)["mirror"] == {}
    lab.hosts["n1"].sh(f"hactl volume add-leg v1 {b} --witness {witness}", timeout_s=120)
    await_leg(lab, "b", "complete")
    for change in (("remove-leg", "v1", a), ("add-leg", "v1", a, "--witness", witness)):
        change_while_a_node_fails(lab, " s  ", *change)
        serve(lab, print)
    assert_all_there(client, writer.end()["acknowledged"])
    assert_legs_equal(lab)


@long
def test_a_stale_leg_is_served_only_by_force(lab: Lab) -> None:
    """Last: the volume is no mirror afterwards."""
    client, node, force = lab.hosts["c1"], lab.hosts["n1"], f"hactl volume force v1 --leg {lab.disks['a'].wwid} --yes"
    assert "a node could serve it" in node.sh(f"! {force} 2>&1")
    client.sh("touch /mnt/v1/kept")
    inject("kill", lab.hosts["sana"])
    client.sh("touch /mnt/v1/lost && umount /mnt/v1", timeout_s=60)
    inject("kill", lab.hosts["sanb"])
    inject("power-on", lab.hosts["sana"])
    wait_until(lambda: volume(lab)["state"] == "down" and not volume(lab)["ready"], "the volume to be down")
    wait_until(lambda: "n1: the newest data" in str(volume(lab)["problems"]), "the reason")
    assert "ALL WRITES SINCE IT FAILED ARE LOST" in node.sh(force, timeout_s=120)
    node.sh("hactl volume check v1 --repair && hactl volume start v1", timeout_s=120)
    serve(lab, print)  # the other leg returns after all
    client.sh("test -e /mnt/v1/kept && ! test -e /mnt/v1/lost", timeout_s=60)
