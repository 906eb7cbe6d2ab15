"""A volume that no node can mount or serve is stopped, changed, repaired and removed; wrong input touches nothing.

n3 does not see the LUN `x`. The tests share one cluster, and each removes the volume that it made."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from hwlab.cluster.setup import status, wait_until
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

ADD = "--clients 10.77.1.0/24 --format --reuse-name"
SHUT_DOWN = "python3 -c \"import fcntl, os; fcntl.ioctl(os.open('/mnt', 0), 0x8004587D, bytes([1, 0, 0, 0]))\""
"""Stops the file system on /mnt as a crash does, with its journal on the disk."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("repair", str(Path(__file__).with_name("repair.toml"))) as made:
        unplug(made, made.hosts["n3"], "x")
        yield made


def unplug(lab: Lab, node: Host, lun: str) -> None:
    node.sh(f"echo 1 > /sys/block/$(basename $(readlink -f {lab.disks[lun].device}))/device/delete")


def hactl(node: Host, words: str, code: int = 0) -> str:
    done = node.command.run(["sh", "-c", f"exec hactl {words} 2>&1"], timeout_s=150, check=False)
    print(f"{node.name}# hactl {words}\n{done.text}\nexit code {done.status}", flush=True)
    assert done.status == code
    return done.text


def volume(node: Host, name: str) -> dict[str, Any]:
    volumes = status([node]).get("volumes", ())  # hactld may be restarting.
    return next((each for each in volumes if each["name"] == name), {"state": "unknown"})


def wait_for(node: Host, name: str, *states: str) -> dict[str, Any]:
    wait_until(lambda: volume(node, name)["state"] in states, f"{name} to be {states} on {node.name}", 90)
    return volume(node, name)


def add(lab: Lab, name: str, lun: str, more: str = "") -> None:
    hactl(lab.hosts["n1"], f"volume add {name} {lab.disks[lun].wwid} --address 10.77.1.61/24 {ADD} --force {more}")
    wait_for(lab.hosts["n1"], name, "serving")


def crash(lab: Lab, node: Host, lun: str) -> None:
    """Leaves a journal with a new file, and an open file that was deleted. The node must own the disk."""
    part = f"{lab.disks[lun].device}-part2"
    work = (
        f"echo kept > /mnt/export/kept; exec 3> /mnt/gone; echo x >&3; rm /mnt/gone; sync /mnt/export/kept; {SHUT_DOWN}"
    )
    node.sh(f"set -e; udevadm settle; mount {part} /mnt; ({work}); umount /mnt")


def test_a_disk_with_data_is_never_reserved(lab: Lab) -> None:
    n1, n2, disk = lab.hosts["n1"], lab.hosts["n2"], lab.disks["y"]
    n2.sh(f"mkfs.ext4 -q {disk.device} && sync")

    def generation() -> str:
        return n2.sh(f"sg_persist --no-inquiry --in --read-keys {disk.device}")

    before = generation()
    assert "not tried: it is not empty: ext4" in hactl(n1, f"check {disk.wwid}")
    assert "not empty" in hactl(n1, f"volume add w {disk.wwid} --address 10.77.1.61/24 {ADD}", 1)
    assert "not empty" in hactl(n1, f"witness add {disk.wwid}", 1)
    assert generation() == before


def test_a_floating_ip_that_cannot_be_used_is_refused(lab: Lab) -> None:
    n1, n2, client = (lab.hosts[name] for name in ("n1", "n2", "c1"))
    on_lan = "ip -o -4 address | awk '/10.77.1./ {print $2; exit}'"
    n2.sh(f"ip address add fd00:77::12/64 dev $({on_lan}) nodad")
    client.sh(f"ip address add fd00:77::21/64 dev $({on_lan}) nodad")
    mac = client.sh(f"cat /sys/class/net/$({on_lan})/address").strip()
    new = f"volume add six {lab.disks['y'].wwid} {ADD} --force --address"
    assert mac in hactl(n1, "volume set v1 --address 10.77.1.21/24", 1)
    assert f"{mac} answered a probe from n2" in hactl(n1, f"{new} fd00:77::21/64", 1)
    assert "no node could serve" in hactl(n1, f"{new} 10.99.0.5/24", 1)
    added = hactl(n1, f"{new} FD00:77:0::50/128 --clients fd00:77::/64")
    assert wait_for(n1, "six", "serving")["address"] == "fd00:77::50/64"
    client.sh(f"{added.partition('on a client: ')[2].strip()}/six".replace("mount", "mkdir /mnt/six; mount", 1))
    client.sh("touch /mnt/six/file && umount /mnt/six")
    hactl(n1, "volume stop six")
    hactl(n1, "volume remove six --yes --wipe")


def test_xfs_that_cannot_be_mounted_is_stopped_from_a_node_without_its_disk_and_repaired(lab: Lab) -> None:
    n1, n3, part = lab.hosts["n1"], lab.hosts["n3"], f"{lab.disks['x'].device}-part2"
    add(lab, "x", "x", "--fs xfs --accept-risk --node n1")
    hactl(n1, "volume stop x")
    crash(lab, n1, "x")
    assert "replaying the journal" in hactl(n1, "volume check x")
    crash(lab, n1, "x")
    assert "replaying the journal" in hactl(n1, "volume check x --repair")
    crash(lab, n1, "x")
    start = "$(xfs_db -r -c 'sb 0' -c 'p logstart' $0 | awk '{print $3}')"
    sector = f"$(( $(xfs_db -r -c \"convert fsb {start} daddr\" $0 | awk '{{print $1}}') ))".replace("$0", part)
    n1.sh(f"dd if=/dev/urandom of={part} seek={sector} count=2048 conv=fsync status=none")
    hactl(n1, "volume start x --timeout 4", 3)
    hactl(n3, "volume stop x")
    in_parallel(lambda node: node.sh("systemctl restart hactld"), lab.with_role(HostRole.NODE))
    wait_for(n1, "x", "stopped")
    assert "cannot be replayed" in hactl(n1, "volume check x", 5)
    assert "--discard-log" in hactl(n1, "volume check x --repair", 5)
    assert "discarding the log" in hactl(n1, "volume check x --repair --discard-log --yes")
    hactl(n1, "volume start x")
    assert n1.sh("ls /srv/x/export").split() == ["kept"]
    hactl(n1, "volume stop x")
    hactl(n1, "volume remove x --yes")


def test_ext4_is_checked_after_its_journal_and_repaired_without_its_superblock(lab: Lab) -> None:
    n1, n2, part = lab.hosts["n1"], lab.hosts["n2"], f"{lab.disks['y'].device}-part2"
    add(lab, "e", "y", "--node n1 --node n2")
    wait_until(lambda: "n1" in (volume(n1, "e")["server"], *volume(n1, "e")["ready"]), "n1 to be ready for e")
    hactl(n1, "volume move e n1")  # `crash` needs the owner, and n2 gets the volume if it is ready first.
    hactl(n1, "volume stop e")
    crash(lab, n1, "y")
    assert "replaying the journal" in hactl(n1, "volume check e")
    n1.sh(f"debugfs -w -R 'ssv error_count 3' {part} 2>&1")
    assert "records 3 earlier errors" in hactl(n1, "volume check e")
    assert "earlier errors" not in hactl(n1, "volume check e --repair")
    for flag, changed in (("", False), ("--repair", True)):
        assert json.loads(n1.sh(f"hactl volume check e {flag} --json", timeout_s=150))["changed"] is changed
    n1.sh(f"dd if=/dev/zero of={part} bs=2k count=1 conv=fsync status=none")
    hactl(n1, "volume start e --timeout 4", 3)
    hactl(n2, "volume stop e")
    hactl(n2, "volume rename e f")
    wait_for(n2, "f", "stopped")
    hactl(n2, "volume check f --repair")
    hactl(n2, "volume start f")
    assert lab.hosts[volume(n2, "f")["server"]].sh("cat /srv/f/export/kept").strip() == "kept"
    hactl(n2, "volume stop f")
    hactl(n2, "volume remove f --yes")


def test_a_volume_with_a_host_prefix_from_an_earlier_release_gets_a_usable_address(lab: Lab) -> None:
    n1 = lab.hosts["n1"]
    add(lab, "old", "y")
    hactl(n1, "volume stop old")
    unchecked = "from hactl.cli.volume.change import change_stopped as change; from pathlib import Path; "
    unchecked += "from hactl.protocol.changes import ChangeSettings; "
    unchecked += "settings = ChangeSettings(volume='old', address='10.77.1.61/32', wanted='started'); "
    unchecked += "change(settings, Path('/etc/hactl/hactl.toml'))"
    n1.sh(f'PYTHONPATH=/usr/lib/hactl python3 -c "{unchecked}"', timeout_s=60)
    wait_until(lambda: volume(n1, "old")["ready"] == [], "no node to be ready")
    hactl(n1, "volume start old --timeout 1", 3)
    other = next(node for node in lab.with_role(HostRole.NODE) if node.name != status([n1])["leader"])
    assert [json.loads(other.sh("hactl volume stop old --json"))["changed"] for _ in range(2)] == [True, False]
    assert "using 10.77.1.61/24" in hactl(n1, "volume set old --address 10.77.1.61/32")
    hactl(n1, "volume start old")
    hactl(n1, "volume stop old")
    hactl(n1, "volume remove old --yes")


def test_a_volume_is_taken_from_a_node_that_cannot_unmount_it(lab: Lab) -> None:
    n1, n2 = lab.hosts["n1"], lab.hosts["n2"]
    add(lab, "busy", "y", "--node n1 --node n2")
    holder = lab.hosts[volume(n1, "busy")["server"]]
    other = n2 if holder is n1 else n1
    loop = holder.sh("cd /srv/busy/export && truncate --size 1M image && losetup --find --show image")
    assert "hactl volume stop busy --force" in hactl(other, "volume stop busy --timeout 8", 3)
    assert "has not released" in hactl(other, "volume check busy", 1)
    hactl(other, "volume stop busy --force")
    hactl(other, "volume check busy --repair")
    holder.sh(f"losetup --detach {loop}")
    wait_for(other, "busy", "stopped")
    hactl(other, "volume remove busy --yes")


def test_an_lvm_volume_that_lost_a_lun_is_removed(lab: Lab) -> None:
    n1, nodes = lab.hosts["n1"], lab.with_role(HostRole.NODE)
    add(lab, "set", "y", f"{lab.disks['z'].wwid} --stack lvm")
    in_parallel(lambda node: unplug(lab, node, "z"), nodes)
    wait_for(n1, "set", "suspended", "down", "stuck")
    hactl(n1, "volume stop set")
    assert f"NOT ERASED on {lab.disks['z'].wwid}" in hactl(n1, "volume remove set --yes --wipe", 5)
    wait_for(n1, "set", "unknown")
    assert n1.sh(f"wipefs {lab.disks['y'].device}") == ""
