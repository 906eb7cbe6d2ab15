"""Snapshots of a volume, and backups from them, on real kernels, LIO and LVM: while clients write and nodes fail."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from hwlab.cluster.setup import status, wait_until
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, history, power_cycle, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

STALL_MS_MAX = 5000
MOUNTED = "/srv/v1.snapshot"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("snapshots", "lvm") as made:
        yield made


def server(lab: Lab, name: str = "v1") -> Host:
    """Which node serves the volume, once all others could take it."""
    nodes, found = lab.with_role(HostRole.NODE), ""

    def well() -> bool:
        nonlocal found
        now = status(nodes)
        found = "".join(each["server"] for each in now["volumes"] if (each["name"], each["state"]) == (name, "serving"))
        return bool(found) and all(node["ready"] for node in now["nodes"])

    wait_until(well, f"{name} to be served, and all nodes to be ready", 180)
    return lab.hosts[found]


def hactl(host: Host, *words: str) -> str:
    print(f"{host.name}# hactl {' '.join(words)}")
    text = host.command.run(["hactl", *words], timeout_s=150).text
    print(text)
    return text


def refused(host: Host, *words: str) -> str:
    result = host.command.run(["hactl", *words], timeout_s=60, check=False)
    print(f"{host.name}# hactl {' '.join(words)}\n{result.stderr.decode()}")
    assert result.status == 1
    return result.stderr.decode()


def listed(host: Host, name: str = "v1") -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = json.loads(hactl(host, "volume", "snapshot", "list", name, "--json"))
    return rows


def half_made(host: Host) -> bool:
    """Is there a logical volume that is neither the volume nor a whole snapshot?"""
    names = host.sh("cat /sys/class/block/dm-*/dm/name").split()
    tops = [name for name in names if not name.endswith(("-data", "-real", "-cow"))]
    return any(f"{name}-cow" not in names for name in tops)


def test_a_snapshot_has_what_the_volume_had_while_a_client_goes_on_writing(lab: Lab) -> None:
    node, writer = server(lab), WritingClient(lab.hosts["c1"])
    hactl(node, "volume", "snapshot", "create", "v1")
    hactl(node, "volume", "snapshot", "mount", "v1")
    then = node.sh(f"cat {MOUNTED}/export/records")
    numbers = [int(line.split()[0]) for line in then.splitlines()]
    assert numbers == list(range(len(numbers)))
    hactl(node, "volume", "snapshot", "create", "v1")
    assert "mounted" in refused(node, "volume", "snapshot", "create", "v1", "--keep", "1")
    written = writer.end()
    assert written["acknowledged"] > len(numbers) and max(written["stalls"]) < STALL_MS_MAX
    assert node.sh(f"cat {MOUNTED}/export/records") == then
    assert "Read-only" in node.sh(f"touch {MOUNTED}/new 2>&1", check=False)
    hactl(node, "volume", "snapshot", "unmount", "v1")
    wait_until(lambda: status([node])["volumes"][0]["snapshot_age_s"] is not None, "the age of the newest snapshot", 20)
    print(hactl(node, "volume", "show", "v1"))


def test_a_backup_that_does_not_stop_is_killed_and_the_volume_moves(lab: Lab) -> None:
    node = server(lab)
    hactl(node, "volume", "snapshot", "mount", "v1")
    node.sh(f"cd {MOUNTED} && (trap '' TERM; exec sleep 3600) >/dev/null 2>&1 &")
    hactl(node, "volume", "move", "v1")
    assert server(lab) != node
    assert node.sh("pgrep --full '[s]leep 3600'", check=False) == ""
    assert not node.sh(f"ls -d {MOUNTED}", check=False)


@pytest.mark.parametrize("verb", ["create", "remove"])
def test_the_next_server_has_whole_snapshots_if_one_fails_while_it_changes_them(lab: Lab, verb: str) -> None:
    node, writer = server(lab), WritingClient(lab.hosts["c1"])
    for _ in range(2):
        hactl(node, "volume", "snapshot", "create", "v1")
    hactl(node, "volume", "snapshot", "mount", "v1")
    oldest = [listed(node)[0]["name"]] if verb == "remove" else []
    # One shell starts the command and watches it, so that the watch cannot begin after LVM has finished.
    node.sh(
        f'hactl volume snapshot {verb} v1 "$@" >/run/snapshot.log 2>&1 &'
        f" until pgrep --full '[l]v{verb}'; do kill -0 $! || {{ cat /run/snapshot.log >&2; exit 1; }}; done; sleep 0.3",
        *oldest,
        timeout_s=30,
    )
    power_cycle(node)
    now = server(lab)
    assert now != node
    wait_until(lambda: not half_made(now), "what was half made to be removed", 60)
    writer.end()
    assert all(row["used_percent"] is not None for row in listed(now))
    hactl(now, "volume", "snapshot", "create", "v1")


DEVICES = "dmsetup table | sort; dmsetup info --columns --noheadings --options name,uuid,readonly | sort"
REFRESH = """
members=$(blkid --cache-file /dev/null --match-token TYPE=LVM2_member --output device | paste -sd,)
id=$(lvm vgs --foreign --devices $members --noheadings --options systemid | tr -d ' ')
settings="global/system_id_source=\\"lvmlocal\\" local/system_id=\\"$id\\" activation/monitoring=0"
lvm vgchange --refresh --devices $members --config "$settings"
"""


def test_a_move_creates_the_same_devices_as_lvm_without_starting_it(lab):
    for _ in range(2):
        hactl(server(lab), "volume", "snapshot", "create", "v1")
    hactl(server(lab), "volume", "move", "v1")
    node = server(lab)
    steps = [entry for entry in history(node) if entry["kind"] == "takeover"][-1]["steps"]
    [note] = (step["detail"] for step in steps if "assembled" in step["detail"])
    ours = node.sh(DEVICES)
    assert "LVM's tools" not in note and ours.count(" snapshot ") >= 2
    node.sh(REFRESH, timeout_s=120)
    assert node.sh(DEVICES) == ours


def test_one_that_runs_full_is_lost_and_the_volume_is_not(lab: Lab) -> None:
    node, client = server(lab), lab.hosts["c1"]
    for row in listed(node):
        hactl(node, "volume", "snapshot", "remove", "v1", row["name"])
    hactl(node, "volume", "snapshot", "create", "v1", "--keep", "16")
    writer = WritingClient(client)
    client.sh("dd if=/dev/urandom of=/mnt/v1/large bs=1M count=80 conv=fsync", timeout_s=120)
    wait_until(lambda: "ran full" in node.sh("hactl status"), "the lost snapshot to be reported", 60)
    hactl(node, "volume", "snapshot", "list", "v1")
    node.power.off()
    wait_until(
        lambda: status(lab.with_role(HostRole.NODE))["volumes"][0]["server"] not in (None, node.name), "a server"
    )
    writer.end()
    node.power.on()
    hactl(server(lab), "volume", "snapshot", "create", "v1")
    assert [row["used_percent"] is None for row in listed(server(lab))] == [False]


def test_a_volume_that_grows_leaves_as_much_space_for_snapshots_as_it_is_to(lab: Lab) -> None:
    node = server(lab)
    for row in listed(node):
        hactl(node, "volume", "snapshot", "remove", "v1", row["name"])
    writer = WritingClient(lab.hosts["c1"])
    assert "grew from" in hactl(node, "volume", "grow", "v1", "--snapshot-space", "10"), "it had left 30 percent"
    assert "its LUNs did not grow" in hactl(node, "volume", "grow", "v1")
    hactl(node, "volume", "snapshot", "create", "v1")
    writer.end()


def test_other_changes_of_a_volume_work_with_snapshots_or_are_refused(lab: Lab) -> None:
    node = server(lab)
    before = [row["name"] for row in listed(node)]
    assert "it has snapshots" in refused(node, "volume", "grow", "v1")
    hactl(node, "volume", "rename", "v1", "w1")
    assert [row["name"] for row in listed(server(lab, "w1"), "w1")] == before
    hactl(server(lab, "w1"), "volume", "rename", "w1", "v1")
    link = server(lab).sh("ls /dev/mapper/hactl_v1_*-data")
    hactl(node, "volume", "stop", "v1")
    hactl(node, "volume", "check", "v1")
    assert not node.sh("ls /dev/mapper | grep hactl", check=False)
    for each in lab.with_role(HostRole.NODE):  # This is what a process leaves that is killed during the disassembly.
        each.sh('ln -s "$1" "$2"', lab.disks["v1a"].device, link)
    hactl(node, "volume", "start", "v1")
    assert [row["name"] for row in listed(server(lab))] == before


def test_a_snapshot_that_cannot_be_activated_is_removed_while_the_volume_is_stopped(lab: Lab) -> None:
    node = server(lab)
    hactl(node, "volume", "snapshot", "create", "v1")
    *kept, broken = (row["name"] for row in listed(node))
    place = node.sh(f"dmsetup table $(ls /dev/mapper | grep {broken}-cow) | head -n 1").split()
    hactl(node, "volume", "stop", "v1")
    # The node still holds the reservation. This overwrites the header of the snapshot's exception table.
    node.sh(f"dd if=/dev/urandom of=/dev/block/{place[3]} bs=512 seek={place[4]} count=8 oflag=direct")
    assert [row["name"] for row in listed(node)] == [*kept, broken]
    assert "there is no snapshot data" in refused(node, "volume", "snapshot", "remove", "v1", "data")
    hactl(node, "volume", "snapshot", "remove", "v1", broken)
    assert not node.sh("ls /dev/mapper | grep hactl", check=False)
    hactl(node, "volume", "start", "v1")
    assert [row["name"] for row in listed(server(lab))] == kept
