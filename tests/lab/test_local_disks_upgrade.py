"""A mirror that the previous release created on local disks goes through a rolling upgrade."""

import re

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import serve, wait_until
from hwlab.image.package import RELEASES, ensure_commit, ensure_previous
from tests.lab.labs import assert_valid, fresh_lab, server
from tests.lab.stock_hosts import assert_clean_status
from tests.lab.test_local_disks import assert_legs_equal
from tests.lab.test_migrate import allow_ssh
from tests.lab.test_snapshot_drills import Contents, names, snapshot

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
SET_UP_BACKUP = """set -e
mkdir -p --mode=700 /etc/hactl/backup; cd /etc/hactl/backup; echo secret >v1.password
printf '%s\n' RESTIC_REPOSITORY=sftp:root@c1:/root/backup RESTIC_PASSWORD_FILE=$PWD/v1.password >v1
systemctl enable --now hactl-backup@v1.timer
sync
"""
"""These are the steps of release 0.4.0."""
RESTIC = "set -a; . /etc/hactl/backup/v1; restic"


@pytest.mark.parametrize("release", [ensure_previous, ensure_commit("59c6521f")], ids=["0.4.0", "0.5.0"])
def test_the_upgrade_is_valid_and_leaves_equal_legs(release, monkeypatch):
    monkeypatch.setitem(RELEASES, "previous", release)
    with fresh_lab("localupgrade", "local") as lab:
        assert_valid(lab, "local-rolling-upgrade")
        assert_legs_equal(lab)


def test_snapshots_and_backups_outlast_the_upgrade(tmp_path):
    def back_up():
        contents.change()
        server(lab).sh("systemctl start hactl-backup@v1 || ! journalctl -u hactl-backup@v1 >&2", timeout_s=300)
        return contents.state.split()[0]

    with fresh_lab("backupupgrade", "localsnap") as lab:
        lab.up(print)
        serve(lab, print, ensure_previous)
        servers = [lab.hosts["n1"], lab.hosts["n2"]]
        install_packages(servers, ["restic"], tmp_path)
        for node in servers:
            allow_ssh(lab, node, lab.hosts["c1"])
            node.sh(SET_UP_BACKUP, timeout_s=60)
        servers[0].sh(f"{RESTIC} init", timeout_s=120)
        wait_until(lambda: names(lab), "the first scheduled snapshot", every_s=1)
        snapshot(lab, "schedule v1 none")
        (contents := Contents(lab)).add()
        states = [back_up()]
        assert_valid(lab, "local-rolling-upgrade")
        server(lab).sh("hactl volume backup show v1", timeout_s=60)  # The previous release lacks this command.
        contents.check()
        states.append(back_up())
        saved = re.findall(r'"short_id":"(\w+)"', servers[1].sh(f"{RESTIC} snapshots --json", timeout_s=120))
        dump = f"{RESTIC} dump $1 /srv/v1.snapshot/export/state | md5sum"
        assert [servers[1].sh(dump, name, timeout_s=120).split()[0] for name in (saved[0], saved[-1])] == states
        assert {node.sh("systemctl is-active hactl-backup@v1.timer") for node in servers} == {"active"}
        assert_clean_status(lab)
        assert_legs_equal(lab)
