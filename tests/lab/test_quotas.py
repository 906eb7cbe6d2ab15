"""Quotas that are enabled as docs/manual/change-volume.md says hold across a planned move and a failover."""

import json

import pytest

from hwlab.cluster.setup import wait_until, wait_until_serving
from hwlab.machines.topology import HostRole
from tests.lab.labs import fail_over, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

TOPOLOGY = """
name = "quotas"
base = "default"
[volume]
fs = "{fs}"
stack = "{stack}"
snapshot_percent = {percent}
"""
LIMITS = """set -e
cd /srv/v1/export
mkdir -m 777 home projects
chattr -R +P -p 7 projects
setquota -P 7 0 4M 0 0 /srv/v1
sync --file-system .
hactl volume quota v1 1234 4M
"""
WITHOUT_QUOTAS = 'tune2fs -O ^quota,^project "$1-part2"'
USERS = {"home": 1234, "projects": 1235}


def fits(client, directory, name, mib):
    write = f"dd if=/dev/zero of=/mnt/v1/{directory}/{name} bs=1M count={mib} conv=fsync"
    done = client.command.run(["setpriv", f"--reuid={USERS[directory]}", "--clear-groups", *write.split()], check=False)
    assert done.status == 0 or b"quota exceeded" in done.stderr or b"No space left" in done.stderr, done.stderr
    if done.status:
        client.sh('rm -f "$1"', f"/mnt/v1/{directory}/{name}")
    return done.status == 0


@pytest.mark.parametrize(("fs", "stack"), [("ext4", ""), ("xfs", ""), ("xfs", "lvm")])
def test_usage_and_limits_survive_a_move_and_a_failover(fs, stack, tmp_path):
    topology = tmp_path / "quotas.toml"
    topology.write_text(TOPOLOGY.format(fs=fs, stack=stack, percent=20 if stack else 0))
    with served_lab("quotas", str(topology)) as lab:
        node, client, nodes = lab.hosts["n1"], lab.hosts["c1"], lab.with_role(HostRole.NODE)
        change = ["hactl", "volume", "set", "v1", "--mount-options"]
        refused = node.command.run([*change, "nobarrier"], check=False)
        assert refused.status and b"'nobarrier' is not supported" in refused.stderr
        if fs == "ext4":  # It becomes a volume as 0.4.0 created it.
            node.sh("hactl volume stop v1 && hactl volume check v1", timeout_s=120)  # This node may then write.
            node.sh(WITHOUT_QUOTAS, lab.disks["v1"].device, timeout_s=120)
            node.sh("hactl volume start v1", timeout_s=120)
            wait_until_serving(lab.topology.volume, nodes)
        assert "--mount-options prjquota" in node.sh("! hactl export set v1 / --quota 1G 2>&1")
        if fs == "ext4":
            assert b"hactl volume stop v1" in node.command.run([*change, "usrquota"], check=False).stderr
            node.sh("hactl volume stop v1")
        node.command.run([*change, "usrquota,prjquota,relatime"], timeout_s=120)
        wait_until_serving(lab.topology.volume, nodes)
        server(lab).sh(LIMITS, timeout_s=120)
        node.sh("hactl volume move v1")
        wait_until_serving(lab.topology.volume, nodes)
        assert all(fits(client, directory, "first", 3) for directory in USERS)
        fail_over(lab)
        assert "relatime" in server(lab).sh("findmnt --noheadings --output OPTIONS /srv/v1")
        assert not any(fits(client, directory, "second", 2) for directory in USERS)
        node.sh("hactl export add v1 /limited 10.77.1.0/24 --quota 8M", timeout_s=60)
        size = "df -m --output=size /mnt/v1/limited | tail -n 1"
        wait_until(lambda: client.sh(size, check=False).strip() == "8", "the client to see the export's limit", 60, 1)
        rows = {row["name"]: row for row in json.loads(node.sh("hactl volume usage v1 --json", timeout_s=120))["rows"]}
        assert (rows["1234"]["used_bytes"] >> 20, rows["1234"]["files"], rows["1234"]["limit_bytes"]) == (3, 1, 4 << 20)
        assert (rows["/limited"]["limit_bytes"], rows["/limited"]["complete"]) == (8 << 20, True)
        if stack:
            server(lab).sh("hactl volume snapshot create v1 && hactl volume snapshot mount v1", timeout_s=120)
