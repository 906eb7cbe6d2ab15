"""The first day of an administrator: five commands lead from hosts that have only ssh to a served volume.
Then `hactl doctor` finds what is wrong with hosts, one planted fault after the other."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import chain
from pathlib import Path

import pytest

from hwlab.bench.lun_race import farm
from hwlab.cluster.setup import allow_older_releases
from hwlab.image.package import ensure_package, ensure_previous
from hwlab.machines.guests import key_file
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import LAN, HostRole
from tests.lab.labs import WritingClient, fresh_lab

pytestmark = pytest.mark.lab

LUN = "naa.60014055fa1c0de00000000000000000"
COMMANDS = (
    "apt install -y ./hactl_VERSION_all.deb",
    "hactl init demo --ssh n1 n2 n3 --package hactl_VERSION_all.deb",
    "hactl doctor",
    f"hactl preflight {LUN}",
    f"hactl volume add v1 {LUN} --address 10.77.1.50/24 --clients 10.77.1.0/24 --format",
)

PAGE = Path(__file__).parents[2] / "docs" / "recipes" / "shared-lun.md"
CHANGING = {
    r"hactl \d[\w.~+]+": "hactl VERSION",
    r"after [\d.]+ s": "after SECONDS s",
    r"running  [\d.]+": "running  SPEED",
    r"0x\w+": "KEY",
}
"""What is another one each time, and what the transcript has instead."""


@pytest.fixture(scope="module")
def hosts() -> Iterator[Lab]:
    """Hosts without hactl. From n1, root reaches the others by ssh and by name."""
    with fresh_lab("firstday") as made:
        made.up(print)
        in_parallel(lambda node: node.sh("dpkg --purge hactl"), made.with_role(HostRole.NODE))
        prepare(made)
        yield made


@pytest.fixture(scope="module")
def transcript(hosts: Lab) -> str:
    return first_day(hosts)


@pytest.fixture
def lab(hosts: Lab, transcript: str) -> Lab:
    """After the five commands, whichever tests were selected."""
    return hosts


def prepare(lab: Lab) -> None:
    """What an administrator has before the first command: names, ssh as root from n1 to the others, the package."""
    nodes = lab.with_role(HostRole.NODE)
    names = "".join(f"{node.addresses[LAN]} {node.name}\n" for node in nodes)
    in_parallel(lambda node: node.sh(f"printf '%s' '{names}' >>/etc/hosts"), nodes)
    nodes[0].command.put({"/root/.ssh/id_ed25519": key_file(lab.name).read_bytes()}, mode=0o600)
    nodes[0].command.put({"/root/.ssh/config": b"StrictHostKeyChecking accept-new\n"})
    nodes[0].command.put({"/root/hactl_VERSION_all.deb": ensure_package(print).file.read_bytes()})


def test_five_commands_lead_from_the_package_to_a_served_volume(
    transcript: str, golden: Callable[[str, str], None]
) -> None:
    golden(str(PAGE), transcript)


def first_day(lab: Lab) -> str:
    """The five commands, and the first write of a client. Returns the page that has their output."""
    first, client = lab.hosts["n1"], lab.hosts["c1"]
    page, began = PAGE.read_text(), time.monotonic()
    for command in COMMANDS:
        done = first.command.run(["sh", "-c", f"cd /root && DEBIAN_FRONTEND=noninteractive {command}"], timeout_s=580)
        page = with_output(page, command, "..." if command.startswith("apt") else done.text)
        print(f"{time.monotonic() - began:4.0f} s: {command}")
    first.sh("until hactl status --check >/dev/null; do sleep 0.2; done", timeout_s=120)
    client.sh("mkdir -p /mnt/v1 && mount -t nfs4 -o vers=4.2,hard 10.77.1.50:/ /mnt/v1 && echo data >/mnt/v1/file")
    print(f"from the package to the first write of a client: {time.monotonic() - began:.0f} s")
    return page


def with_output(page: str, command: str, output: str) -> str:
    """Replaces the output in the page's console block for this command."""
    for changing, written in CHANGING.items():
        output = re.sub(changing, written, output)
    before, prompt, rest = page.partition(f"```console\n$ {command}\n")
    assert prompt, f"{PAGE.name} does not show `{command}`"
    return f"{before}{prompt}{output.rstrip()}\n{rest[rest.index('```') :]}"


SYSFS_CLOCK = "/sys/devices/system/clocksource/clocksource0/current_clocksource"
FAULTS = {
    # check: (planted on n3, undone)
    "module": (
        "mount -t tmpfs none /sys/module; mv /lib/modules /lib/modules.away",
        "mv /lib/modules.away /lib/modules; umount /sys/module",
    ),
    "heartbeats": (
        "tc qdisc add dev lan clsact; tc filter add dev lan ingress protocol ip flower ip_proto udp dst_port 7747 "
        "src_ip 10.77.1.12 action drop; sleep 3",
        "tc qdisc del dev lan clsact",
    ),
    "twins": ("mkdir -p /etc/nvme; echo 5f0c1a52 >/etc/nvme/hostid", "rm /etc/nvme/hostid"),
    "multipath-queue": (
        "dmsetup create mp --noudevsync --table '0 2048 multipath 1 queue_if_no_path 0 0 0'",
        "dmsetup message mp 0 fail_if_no_path; dmsetup remove --retry mp",
    ),
    "state-directory": (
        "mount -t tmpfs -o size=4k none /var/lib/hactl; echo full >/var/lib/hactl/x",
        "umount /var/lib/hactl",
    ),
    "clock": (f"echo hpet >/root/clock; mount --bind /root/clock {SYSFS_CLOCK}", f"umount {SYSFS_CLOCK}"),
    "versions": (
        "cd /usr/lib/hactl/hactl; sed -i.old 's/= \"/= \"0./' __init__.py",
        "cd /usr/lib/hactl/hactl; mv __init__.py.old __init__.py",
    ),
    "nfs-server": (
        "mount -t nfsd none /proc/fs/nfsd; rpc.nfsd -N 3 1; echo '/srv *(ro)' >/var/lib/nfs/etab",
        "rpc.nfsd 0; umount /proc/fs/nfsd; : >/var/lib/nfs/etab",
    ),
}  # fmt: skip
ROUNDS = (("multipath-queue", "twins", "state-directory", "module"), ("nfs-server", "clock", "versions", "heartbeats"))
"""The faults of a round are planted together, in this order, because one examination takes several seconds."""


def found(node: Host) -> dict[str, str]:
    """Check and nodes of every finding of `hactl doctor`."""
    done = node.command.run(["hactl", "doctor", "--json"], timeout_s=60, check=False)
    findings = json.loads(done.stdout)["findings"]
    print(*findings, sep="\n")
    checks = {each["check"]: " ".join(each["nodes"]) for each in findings}
    assert checks.pop("storage-pause"), "the lab's iSCSI timeouts are too short for a pause of the storage"
    return checks


def test_the_doctor_finds_each_planted_fault_and_nothing_else(lab: Lab) -> None:
    first, second, third = lab.with_role(HostRole.NODE)
    second.sh("mkdir -p /etc/nvme; echo 5f0c1a52 >/etc/nvme/hostid")
    assert found(first) == {}
    assert sorted(chain(*ROUNDS)) == sorted(FAULTS)
    for checks in ROUNDS:
        with ExitStack() as planted:
            for plant, undo in map(FAULTS.get, checks):
                third.sh(plant)
                planted.callback(third.sh, undo)
            seen = found(first)
        assert set(seen) == set(checks) and all("n3" in nodes for nodes in seen.values()), seen


def test_the_doctor_finds_disks_that_a_node_lacks_or_somebody_else_uses(lab: Lab) -> None:
    first, _, third = lab.with_role(HostRole.NODE)
    with farm(lab, 1, 16, "d0c7", print) as [wwid]:
        disk = f"$(grep -l {wwid} /sys/class/block/sd*/device/wwid | cut -d/ -f5)"
        first.sh(f"mkfs.ext4 -q -L photos /dev/{disk}")
        assert found(first) == {"disk-in-use": "n1 n2 n3"}
        third.sh(f"echo 1 >/sys/class/block/{disk}/device/delete")
        assert found(first) == {"disk-in-use": "n1 n2", "disk-not-seen": "n3"}


@pytest.mark.long
def test_fence_agents_work_beside_hactl(lab: Lab) -> None:
    """Their module `fencing` is not ours."""
    ask = "$agent -o metadata | grep -q '<resource-agent' || echo ${agent##*/}"
    silent = lab.hosts["n1"].sh(f"for agent in /usr/sbin/fence_*; do {ask}; done", timeout_s=180)
    assert silent == "fence_ack_manual", "a script that asks a person, and has no metadata"


@pytest.mark.long
def test_another_release_comes_to_one_node_after_the_other_while_a_client_writes(lab: Lab) -> None:
    """Back to the previous one, and to this one again."""
    first, previous = lab.hosts["n1"], ensure_previous(print)
    allow_older_releases(lab, print)
    first.sh("hactl volume set v1 --clients 10.77.1.0/24,no_root_squash", timeout_s=60)  # The client writes as root.
    client = WritingClient(lab.hosts["c1"])
    first.command.put({"/root/previous.deb": previous.file.read_bytes()})
    for package in ("previous.deb", "hactl_VERSION_all.deb"):
        print(first.sh(f"hactl upgrade --check && hactl upgrade /root/{package}", timeout_s=500))
        versions = {
            node.sh("dpkg-query --show --showformat='${Version}' hactl") for node in lab.with_role(HostRole.NODE)
        }
        assert versions == {first.sh(f"dpkg-deb --field /root/{package} Version")}
    assert client.end()["acknowledged"]


@pytest.mark.long
def test_what_is_purged_leaves_nothing_and_names_the_disks_with_data(lab: Lab) -> None:
    nodes = lab.with_role(HostRole.NODE)
    lab.hosts["c1"].sh("umount /mnt/v1")
    told = in_parallel(lambda node: node.sh("dpkg --purge hactl 2>&1", timeout_s=120), nodes)
    assert all("these disks still contain volumes" in each for each in told)
    others = " ".join(f"-not -path '*/{name}/*'" for name in ("doc", "udev", "iscsi"))
    files = f"find /etc /usr /var /run -xdev -name '*hactl*' {others} -exec find {{}} ';'"
    left = [node.sh(f"{files}; pgrep -a -f '[h]actl.daemon|[n]odewatch'; true") for node in nodes]
    assert not any(left), left


@pytest.mark.long
def test_hosts_join_by_invitation_without_ssh(lab: Lab) -> None:
    nodes = lab.with_role(HostRole.NODE)
    in_parallel(lambda node: ensure_package(print).install(node, print), nodes)
    nodes[0].sh("ip route add default dev lan")
    print(nodes[0].sh("hactl init demo", timeout_s=120))
    for host in nodes[1:]:
        member = nodes[0].command.start(["hactl", "invite"])
        assert member.stdout is not None
        _, command = member.stdout.readline(), member.stdout.readline().decode()
        print(host.sh(command, timeout_s=200))
        print(member.stdout.read().decode())
        assert member.wait(60) == 0
    nodes[0].sh("until hactl status --check; do sleep 0.5; done", timeout_s=60)
    state = json.loads(nodes[2].sh("hactl status --json"))
    assert [node["name"] for node in state["nodes"] if node["ready"]] == ["n1", "n2", "n3"]
