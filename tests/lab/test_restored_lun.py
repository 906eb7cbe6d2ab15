"""One LUN of an LVM or md volume is restored from an array snapshot."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_for_disks, wait_until
from hwlab.machines.guests import lun_file
from hwlab.machines.topology import HostRole
from tests.lab.labs import served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]


def copy(source: Path, target: Path) -> None:
    subprocess.run(["cp", "--sparse=always", source, target], check=True)


@pytest.mark.parametrize("stack", ["lvm", "md"])
def test_a_restored_lun_is_refused_until_an_administrator_accepts_it(stack: str, tmp_path: Path) -> None:
    with served_lab(f"restored-{stack}", stack) as lab:
        node, client, nodes = server(lab), lab.hosts["c1"], lab.with_role(HostRole.NODE)
        lun, wwid = lun_file(lab.name, "v1b"), lab.disks["v1b"].wwid
        copy(lun, tmp_path / "snapshot")
        written = client.sh("head -c 4M /dev/urandom >/mnt/v1/later && md5sum </mnt/v1/later && umount /mnt/v1")
        node.sh("hactl volume stop v1", timeout_s=60)
        inject("kill", lab.hosts["san1"])
        copy(tmp_path / "snapshot", lun)
        inject("power-on", lab.hosts["san1"])
        wait_for_disks(lab, nodes)

        def refusals() -> int:
            return sum(f"{wwid} has older data" in each for each in status(nodes)["volumes"][0]["problems"])

        wait_until(lambda: refusals() == len(nodes), "every node to refuse the volume", 90)
        print(node.sh("! hactl volume start v1 --timeout 8 2>&1 && hactl status", timeout_s=60))
        assert not any(each.sh("grep /srv/v1 /proc/mounts", check=False) for each in nodes)
        node.sh("hactl volume stop v1", timeout_s=60)
        print(accepted := node.sh("hactl volume accept-restore v1 --yes", timeout_s=60))
        assert wwid in accepted
        if stack == "lvm":
            node.sh("hactl volume check v1 --repair", timeout_s=120)
        node.sh("hactl volume start v1", timeout_s=120)
        serve(lab, print)
        if stack == "md":
            wait_until(lambda: status(nodes)["volumes"][0]["change"] is None, "the full copy", 180, 1)
            assert client.sh("md5sum </mnt/v1/later", timeout_s=60) == written
            assert "[UU]" in server(lab).sh("cat /proc/mdstat")
