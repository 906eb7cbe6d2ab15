"""Emulated hosts on this machine: real kernels, real power losses."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import wait_for_disks, wait_until
from hwlab.errors import CommandFailed, CommandTimeout
from hwlab.machines import netns, procs
from hwlab.machines.guests import IQN_PREFIX, host_dir
from hwlab.machines.local import leftovers
from hwlab.machines.open import open_lab, remove_lab
from hwlab.machines.protocols import Host, Lab, PowerState
from hwlab.paths import state_dir
from tests.lab.labs import fresh_lab, power_cycle

pytestmark = pytest.mark.lab

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
ONE_HOST = """
name = "one"
driver = "uml"
networks = { mgmt = "10.77.0.0/24" }
hosts.h1 = { role = "client", addresses = { mgmt = "10.77.0.21" } }
"""
# A second initiator would cost a third boot; the target's own tables are enough to see what it kept.
TARGET_AND_NODE = """
name = "pair"
base = "small"
without = ["n2"]
"""


@pytest.fixture(scope="module")
def topologies(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("topologies")
    (directory / "one.toml").write_text(ONE_HOST)
    (directory / "pair.toml").write_text(TARGET_AND_NODE)
    return directory


@pytest.fixture(scope="module")
def pair(topologies: Path) -> Iterator[Lab]:
    with fresh_lab("t-pair", str(topologies / "pair.toml")) as lab:
        lab.up(print)
        yield lab


def traces(name: str) -> list[str]:
    """All that is left of a lab: what hwlab finds, and what the machine shows without hwlab."""
    mounts = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if f"hwlab-{name}" in line]
    commands = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            line = path.read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:
            continue
        if f"/hactl-lab/{name}/" in line or f"hwlab-{name}/" in line:
            commands.append(line)
    return [*leftovers(name), *mounts, *commands]


def answers(host: Host, script: str) -> bool:
    return host.command.run(["sh", "-c", script], check=False).status == 0


def test_two_labs_run_side_by_side_and_one_goes_without_the_other(topologies: Path) -> None:
    names = ("t-left", "t-right")
    try:
        for name in names:
            open_lab(name, str(topologies / "one.toml")).up(print)
        hosts = [open_lab(name).hosts["h1"] for name in names]
        for name, host in zip(names, hosts, strict=True):
            host.sh(f"echo {name} >/root/whose")
        assert [host.sh("cat /root/whose") for host in hosts] == list(names)
        # Also without a record that could say what there is.
        (state_dir("t-left") / "lab.json").write_text("{ damaged")
        remove_lab("t-left", print)
        assert traces("t-left") == []
        assert hosts[1].sh("cat /root/whose") == "t-right"
    finally:
        for name in names:
            remove_lab(name, print)
    assert [traces(name) for name in names] == [[], []]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT], ids=["kill -9", "Ctrl-C"])
def test_down_removes_everything_after_hwlab_was_ended_half_way(topologies: Path, number: signal.Signals) -> None:
    name = "t-cut"
    argv = [sys.executable, "-m", "hwlab", "--lab", name, "up", "--topology", str(topologies / "pair.toml")]
    process = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        wait_until(lambda: bool(procs.started_by(host_dir(name, "san1") / "start")), "san1 to be started", 300)
        process.send_signal(number)
        process.wait()
        assert netns.pids(name), "nothing was running: the test came too late or too early"
        subprocess.run([sys.executable, "-m", "hwlab", "--lab", name, "down"], check=True)
        assert traces(name) == []
    finally:
        process.kill()
        process.wait()
        remove_lab(name, print)


def test_each_host_stays_on_one_processor_of_this_machine(pair: Lab) -> None:
    """Between two processors, each system call of a host takes four times as long."""
    for host in pair.hosts:
        pids = procs.started_by(host_dir(pair.name, host) / "start")
        assert pids and {len(os.sched_getaffinity(pid)) for pid in pids} == {1}


def test_a_host_keeps_its_disk_over_a_power_loss(pair: Lab) -> None:
    node = pair.hosts["n1"]
    boot_id = node.sh(BOOT_ID)
    node.sh("echo kept >/root/kept && sync")
    power_cycle(node)
    assert node.sh("cat /root/kept") == "kept"
    assert node.sh(BOOT_ID) != boot_id
    assert "power on at" in node.console()


def test_an_orderly_reboot_comes_back_by_itself(pair: Lab) -> None:
    node = pair.hosts["n1"]
    boot_id = node.sh(BOOT_ID)
    inject("reboot", node)

    def rebooted() -> bool:
        answer = node.command.run(["sh", "-c", BOOT_ID], check=False, timeout_s=20)
        return answer.status == 0 and answer.text != boot_id

    wait_until(rebooted, "n1 to reboot", 120)
    assert node.power.state() is PowerState.ON


def test_a_paused_host_does_nothing_and_continues_afterwards(pair: Lab) -> None:
    node = pair.hosts["n1"]
    node.sh("while :; do date +%s.%N >/root/tick; sleep 0.02; done >/dev/null 2>&1 &")
    wait_until(lambda: answers(node, "test -s /root/tick"), "the loop to run")
    inject("pause", node)
    assert node.power.state() is PowerState.PAUSED
    with pytest.raises(CommandTimeout):
        node.command.run(["true"], timeout_s=1)
    inject("resume", node)
    assert node.power.state() is PowerState.ON
    before = node.sh("cat /root/tick")
    wait_until(lambda: node.sh("cat /root/tick") != before, "the loop to continue")


def test_a_cut_network_carries_nothing_also_after_a_power_loss_and_heals(pair: Lab) -> None:
    node = pair.hosts["n1"]
    ping = f"ping -c1 -W1 {pair.hosts['san1'].addresses['san']}"
    node.sh(ping)
    inject("cut-storage", node)
    with pytest.raises(CommandFailed):
        node.sh(ping)
    power_cycle(node)
    assert not answers(node, ping)
    inject("heal-storage", node)
    wait_until(lambda: answers(node, ping), "the target to answer")


def test_the_target_keeps_reservations_and_acknowledged_writes_over_its_power_loss(pair: Lab) -> None:
    node, target = pair.hosts["n1"], pair.hosts["san1"]
    wait_for_disks(pair, [node])
    device = pair.disks["v1"].device
    key = "0xabc0000000000001"
    persist = f"sg_persist --readonly --out --no-inquiry --param-rk={key} {device}"
    # The first command after a login is answered with a unit attention.
    node.sh(f"sg_persist --readonly --in -k {device} || true")
    node.sh(f"sg_persist --readonly --out --register --param-sark={key} --param-aptpl {device}")
    node.sh(f"{persist} --reserve --prout-type=5")
    node.sh(f"echo landed | dd of={device} bs=4096 seek=100 conv=sync oflag=direct")
    # The holder stays away: its reservation has to be in force without it.
    inject("kill", node)
    power_cycle(target)
    pr = "/sys/kernel/config/target/core/iblock_0/v1/pr"
    wait_until(lambda: f"{IQN_PREFIX}:n1" in target.sh(f"cat {pr}/res_holder", check=False), "the reservation")
    assert key in target.sh(f"cat {pr}/res_pr_registered_i_pts")
    inject("power-on", node)
    node.command.wait_reachable(120)
    wait_for_disks(pair, [node])
    assert node.sh(f"dd if={device} bs=4096 skip=100 count=1 iflag=direct").startswith("landed")
    # The new session may have another ISID, and is then not registered.
    node.sh(f"{persist} --register-ignore --param-sark={key} && {persist} --clear")


def test_status_and_exec_on_the_command_line(pair: Lab) -> None:
    def hwlab(*arguments: str) -> subprocess.CompletedProcess[str]:
        argv = [sys.executable, "-m", "hwlab", "--lab", pair.name, *arguments]
        return subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    shown = json.loads(hwlab("--json", "status").stdout)
    assert [host["power"] for host in shown["hosts"]] == ["on", "on"]
    assert hwlab("exec", "n1", "--", "hostname").stdout == "n1\n"
    assert hwlab("exec", "n1", "--", "sh", "-c", "exit 7").returncode == 7
    unknown = hwlab("exec", "n9", "--", "true")
    assert (unknown.returncode, unknown.stderr.count("\n")) == (1, 1)


def test_starting_a_lab_that_is_up_changes_nothing(pair: Lab) -> None:
    def kernels() -> list[int]:
        return [procs.started_by(host_dir(pair.name, name) / "start")[0] for name in pair.hosts]

    before = kernels()
    open_lab(pair.name).up(print)
    assert kernels() == before
