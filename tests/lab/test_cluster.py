"""hactl on a lab of real kernels: drills, restarts of the daemon, what must be refused, links.

One lab serves all tests of this module: a test that leaves it unhealthy fails the next, which is how it should be.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from functools import partial
from subprocess import PIPE
from typing import Any

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import CONFIG, serve, status, wait_until
from hwlab.errors import LabLost
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import Completed, in_parallel
from hwlab.machines.topology import HostRole
from hwlab.runner.feed import SCRIPTS, run_script
from tests.lab import runbooks
from tests.lab.labs import WritingClient, assert_sleepers_valid, assert_valid, history, served_lab

pytestmark = pytest.mark.lab

MAIN_PID = "systemctl show -p MainPID --value hactld"
DRILLS = (
    *(pytest.param(name, marks=pytest.mark.main) for name in ("kill-primary", "planned-move", "pause-primary")),
    "cut-primary",
    "cut-storage",
    "hang-daemon",
    "kill-controller",
    "power-cycle",
    "stale-read",
)
SENDS = """
count() { ip netns exec hactl-v1 cat /sys/class/net/service/statistics/tx_packets; }
before=$(count)
ip netns exec hactl-v1 ping -b -c 1 -W 0.1 10.77.1.255 >/dev/null 2>&1 || true
echo $(($(count) - before))
"""
"""How many packets pass the volume's gate when one is sent. The address tells nothing: it stays behind a shut gate."""
LOOP = r"""
import rtslib_fb as lio
open("/var/tmp/spare", "wb").truncate(128 << 20)
store = lio.FileIOStorageObject("spare", "/var/tmp/spare", 128 << 20)
lio.LUN(lio.TPG(lio.Target(lio.FabricModule("loopback"), "naa.5001405000000001"), 1), 0, store)
"""
UNLOOP = (
    "import rtslib_fb as lio; lio.RTSRoot().clear_existing(confirm=True); __import__('os').remove('/var/tmp/spare')"
)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("cluster") as made:
        yield made


@pytest.fixture
def nodes(lab: Lab) -> list[Host]:
    return lab.with_role(HostRole.NODE)


def hactl(host: Host, *arguments: str) -> Completed:
    return host.command.run(["hactl", *arguments], timeout_s=120, check=False)


def volume(nodes: Sequence[Host]) -> dict[str, Any]:
    return dict(status(nodes)["volumes"][0])


def well(nodes: Sequence[Host]) -> bool:
    """Every node sees the volume served, and all nodes ready."""
    try:
        seen = in_parallel(lambda host: status([host]), nodes)
    except LabLost:
        return False
    return all(
        each.get("volumes")
        and each["volumes"][0]["state"] == "serving"
        and all(node["ready"] for node in each["nodes"])
        for each in seen
    )


def test_every_command_of_the_runbooks_works_or_is_refused_as_expected(lab: Lab, nodes: list[Host]) -> None:
    """This test comes first, because some commands search the journal for faults, which the later tests cause."""
    before, commands = volume(nodes), runbooks.commands()
    assert {"hactl status", *runbooks.REFUSALS} <= set(commands)
    surprises = [runbooks.surprise(command, lab.hosts[before["server"]], lab.hosts["c1"]) for command in commands]
    assert not any(surprises), "\n\n".join(filter(None, surprises))
    after = volume(nodes)
    assert (after["state"], after["server"], after["epoch"]) == ("serving", before["server"], before["epoch"])


@pytest.mark.long
def test_dormant_clients_keep_the_locks_that_they_take_around_a_kill_and_a_move(lab: Lab) -> None:
    """The next drill waits for the killed node."""
    assert_sleepers_valid(lab, rounds=2)


@pytest.mark.parametrize("name", DRILLS)
def test_a_drill_is_valid(lab: Lab, name: str) -> None:
    assert_valid(lab, name)


def test_any_host_that_sees_the_disk_can_observe_it_as_the_target_does(lab: Lab, nodes: list[Host]) -> None:
    """Drills on storage that nobody can log in to rely on it."""
    backup = next(node for node in nodes if node.name != volume(nodes)["server"])

    def seen(host: Host) -> dict[str, Any]:
        start = partial(host.command.start, stdin=PIPE, stdout=PIPE, stderr=PIPE)
        feed = run_script(start, SCRIPTS / "target_watch.py", numbers=[1], luns=[lab.disks["v1"].wwid])
        try:
            found = feed.next("pr", 30)
            assert found, feed.complaint
            return {name: found[name] for name in ("generation", "type", "holder", "registrants")}
        finally:
            feed.close()

    assert seen(backup) == seen(lab.hosts["san1"])
    assert seen(backup)["holder"]


def test_a_daemon_that_restarts_interrupts_and_moves_nothing(lab: Lab, nodes: list[Host]) -> None:
    """The drill `kill-controller` is the same with SIGKILL."""
    before = volume(nodes)
    primary = lab.hosts[before["server"]]
    old_pid = primary.sh(MAIN_PID)
    client = lab.hosts["c1"]
    writer = WritingClient(client)
    primary.sh("systemctl restart hactld")
    wait_until(lambda: primary.sh(MAIN_PID) not in ("0", old_pid), "another hactld")
    wait_until(lambda: well(nodes), "a healthy cluster")
    wait_until(lambda: int(client.sh("wc -l </mnt/v1/records")) > 51, "enough records")
    written = writer.end()
    after = volume(nodes)
    assert [after[key] for key in ("server", "epoch", "key")] == [before[key] for key in ("server", "epoch", "key")]
    # A takeover would cost the old lease at least; a busy lab alone may cost a second.
    assert written["acknowledged"] > 50 and max(written["stalls"]) < 5000


def test_a_daemon_that_is_killed_while_its_disk_is_cut_off_shuts_what_it_no_longer_sees(
    lab: Lab, nodes: list[Host]
) -> None:
    """The new hactld finds no disk, reports nothing held, and node watch still renews the address of the old one."""
    primary = lab.hosts[volume(nodes)["server"]]
    assert int(primary.sh(SENDS)) > 0
    inject("cut-storage", primary)
    inject("kill-controller", primary)
    others = [host for host in nodes if host is not primary]

    def moved() -> bool:
        now = volume(others)
        if now["server"] in ("", None, primary.name):
            return False
        assert int(primary.sh(SENDS)) == 0, "two nodes have an open gate"
        return str(now["state"]) == "serving"

    wait_until(moved, "another node to serve")
    serve(lab, print)


@pytest.mark.long
def test_a_killed_daemon_that_waits_for_a_silent_disk_is_replaced(lab: Lab, nodes: list[Host]) -> None:
    """The kernel keeps its process until the disk answers, and systemd takes that for a daemon that runs."""
    [target], host = lab.with_role(HostRole.TARGET), nodes[0]
    for each in (target, host):
        inject("foreign-lun", each)
    wait_until(lambda: "/dev/sdb" in host.sh("journalctl --unit hactld; ls /dev/sd*"), "the foreign LUN")
    inject("hang-foreign-lun", target)
    try:
        wait_until(lambda: "D" in host.sh(f"ps -Lo stat= -p $({MAIN_PID})"), "a thread that waits for it")
        old_pid = host.sh(MAIN_PID)
        host.sh(f"kill -9 {old_pid}")
        wait_until(lambda: host.sh(MAIN_PID) not in ("0", old_pid), "another hactld")
        wait_until(lambda: well(nodes), "a healthy cluster")
    finally:
        inject("foreign-lun", target)


def test_every_node_has_the_same_history_and_its_journal_knows_the_volume(nodes: list[Host]) -> None:
    wait_until(lambda: history(nodes[0]) == history(nodes[1]) == history(nodes[2]), "one history")
    logged = [host.sh("journalctl --output cat VOLUME=v1 EVENT=serving") for host in nodes]
    assert any("->serving" in lines for lines in logged)


def test_the_daemons_stay_small(nodes: list[Host]) -> None:
    for host in nodes:
        resident_kb = host.sh(f"grep VmRSS /proc/$({MAIN_PID})/status").split()[1]
        assert int(resident_kb) < 60_000, f"{host.name}: {resident_kb} kB"


def test_a_configuration_with_an_unknown_key_stops_the_daemon_with_a_clear_line(nodes: list[Host]) -> None:
    nodes[0].sh(f"(cat {CONFIG}; printf '[timing]\\nheartbeats = 3\\n') > /tmp/wrong.toml")
    python = ["env", "PYTHONPATH=/usr/lib/hactl", "python3", "-m", "hactl.daemon"]
    refused = nodes[0].command.run([*python, "--config", "/tmp/wrong.toml"], timeout_s=60, check=False)
    assert refused.status == 2 and b"heartbeats" in refused.stderr


def add(host: Host, device: str) -> Completed:
    options = [device, "--address", "10.77.1.60/24", "--clients", "10.77.1.0/24", "--format"]
    return hactl(host, "volume", "add", "v2", *options)


def test_a_device_without_reservations_is_refused_and_left_alone(nodes: list[Host]) -> None:
    host = nodes[0]
    host.sh("modprobe scsi_debug dev_size_mb=100 num_tgts=1")
    find = "for d in /sys/block/sd*; do grep -q scsi_debug $d/device/model && echo /dev/${d##*/}; done; true"
    wait_until(lambda: bool(host.sh(find)), "the device")
    host.sh("udevadm settle")
    device = host.sh(find)
    try:
        checked = hactl(host, "check", device)
        assert checked.status == 5 and b"FAIL" in checked.stdout
        added = add(host, device)
        assert added.status == 1 and b"Nothing was written" in added.stderr
        assert host.sh(f"head -c 8388608 {device} | od -An -v -tx1 | tr -d ' 0\\n' | head -c 1") == ""
    finally:
        host.sh("modprobe -r scsi_debug")


@pytest.fixture
def spare(nodes: list[Host]) -> Iterator[str]:
    """A disk of its own on the first node, with real reservations (LIO's loopback)."""
    host = nodes[0]
    mount = "mountpoint -q /sys/kernel/config || mount -t configfs configfs /sys/kernel/config"
    host.sh(f"modprobe tcm_loop; mkdir -p /etc/target/pr /var/target/pr; {mount}")
    host.command.run(["python3", "-c", LOOP], timeout_s=60)
    find = "for d in /sys/block/sd*; do grep -q FILEIO $d/device/model && echo /dev/${d##*/}; done; true"
    wait_until(lambda: bool(host.sh(find)), "the spare disk")
    try:
        yield host.sh(find)
    finally:
        host.command.run(["python3", "-c", UNLOOP], timeout_s=60, check=False)


def test_a_disk_of_somebody_else_is_refused_and_left_alone(nodes: list[Host], spare: str) -> None:
    host, reserve = nodes[0], "sg_persist --no-inquiry --out"
    first_bytes = f"dd if={spare} bs=1M count=8 iflag=direct 2>/dev/null | sha256sum"
    for options in ("--register --param-sark=0xabc123", "--reserve --param-rk=0xabc123 --prout-type=5"):
        host.sh(f"{reserve} {options} {spare} || {reserve} {options} {spare}")
    before = host.sh(first_bytes)
    refused = add(host, spare)
    assert refused.status == 1 and b"0x0000000000abc123" in refused.stderr, refused
    assert host.sh(first_bytes) == before
    assert "0xabc123" in host.sh(f"sg_persist --no-inquiry --in --read-keys {spare}")
    host.sh(f"{reserve} --clear --param-rk=0xabc123 {spare}")


def test_a_label_that_was_damaged_is_named_and_nothing_else_changes(nodes: list[Host], spare: str) -> None:
    host = nodes[0]
    before = status(nodes)["volumes"]
    garbage = f"printf 'HACTL-LABEL\\r\\n\\032\\n\\000garbage' | dd of={spare} bs=1"
    host.sh(f"for at in 1048576 1114112; do {garbage} seek=$at 2>/dev/null; done; sync")

    def named() -> bool:
        return any(spare in line and "label" in line for line in status([host])["problems"])

    wait_until(named, "the damaged label in the status", 30)
    refused = add(host, spare)
    assert refused.status == 1 and b"not empty" in refused.stderr
    assert [each["name"] for each in status(nodes)["volumes"]] == [each["name"] for each in before]


def test_with_a_second_heartbeat_link_the_loss_of_the_first_is_seen_and_moves_nothing(
    lab: Lab, nodes: list[Host]
) -> None:
    """Last: the cluster keeps its second link."""
    twice = r's/^address = "10\.77\.1\.([0-9]+)"/addresses = ["10.77.1.\1", "10.77.2.\1"]/'
    restart = "systemctl restart hactl-nodewatch; systemctl restart hactld"
    # On all nodes at once: no volume is moved away to a node that is the next to restart.
    in_parallel(lambda host: host.sh(f"sed -i -E '{twice}' {CONFIG}; {restart}"), nodes)
    wait_until(lambda: well(nodes), "a healthy cluster with two links", 120)
    before = volume(nodes)
    backup, observer = (host for host in nodes if host.name != before["server"])

    def seen() -> dict[str, Any]:
        shown = hactl(observer, "node", "show", backup.name, "--json")
        return dict(json.loads(shown.stdout)) if shown.status == 0 else {"links": []}

    def wait_for_links(*states: str) -> None:
        wait_until(lambda: [link["state"] for link in seen()["links"]] == list(states), f"links {states}")

    wait_for_links("up", "up")
    inject("cut", backup)
    wait_for_links("silent", "up")
    now = seen()
    assert now["state"] == "alive", now
    assert not now["links"][0]["hears_us"] or now["links"][1]["hears_us"]
    backup.sh("ip link set lan down")
    wait_until(lambda: b"is down" in hactl(backup, "node", "show", backup.name).stdout, "the link shown as down")
    backup.sh("ip link set lan up")
    inject("heal", backup)
    wait_for_links("up", "up")
    after = volume(nodes)
    assert (after["server"], after["epoch"]) == (before["server"], before["epoch"])


def test_udev_does_not_probe_the_disk_whenever_clients_are_recorded(nodes: list[Host]) -> None:
    watched = """
    udevadm settle
    for part in label data; do
        [ ! -L /run/udev/watch/b$(lsblk -nro MAJ:MIN,PARTLABEL | sed -n "s/ hactl-$part$//p") ] || echo $part
    done"""
    assert nodes[0].sh(watched).split() == ["data"]
