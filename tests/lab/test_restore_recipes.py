"""The printed script that fills a new volume with files. n1 is a cluster of one node, and n4 is the other host."""

import pytest

from hwlab.cluster.packages import install_packages
from tests.lab.labs import served_lab
from tests.lab.test_first_day import prepare
from tests.lab.test_import import await_served, disks, hactl
from tests.lab.test_procedures import commands
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long]


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    folder, lines = tmp_path_factory.mktemp("lab"), ['without = ["n2", "n3"]', VIRTUAL, "volume.snapshots = true"]
    with served_lab("restore-recipes", write_topology(folder, "disaster", *lines, "luns.v1.size_mb = 256")) as made:
        install_packages([made.hosts["n1"], made.hosts["n4"]], ["rsync"], folder)
        prepare(made)
        yield made


def create_again(lab):
    lab.hosts["c1"].sh("umount --all --types nfs4", timeout_s=60)
    settings = "--address 10.77.1.50/24 --export none --snapshots --reuse-name --format"
    for words in ("stop v1", "remove v1 --wipe --yes", f"add v1 {disks(lab, 'v1')} {settings}"):
        hactl(lab.hosts["n1"], f"volume {words}")
    await_served(lab.hosts["n1"], "v1")


def test_the_script_that_moves_data_deletes_nothing_foreign_and_mends_what_a_crash_left(lab):
    node, old = lab.hosts["n1"], lab.hosts["n4"]

    def copy(*options):
        return node.sh('sh /root/copy "$@" 2>&1; echo status $?', *options, timeout_s=120)

    [script] = [text for _, text in commands("move-data.md", "Copy while the old server runs") if "cat >" in text]
    node.sh(script)
    assert "has exports" in copy()
    create_again(lab)
    node.sh("mkdir /srv/v1/export && touch /srv/v1/export/foreign")
    assert "did not copy" in copy()
    node.sh("rm /srv/v1/export/foreign")
    old.sh("mkdir /srv/data")
    assert "has no files" in copy()
    old.sh("cd /srv/data && echo contents >a && head -c 1M /dev/urandom >slow")
    # A failover ends the script, and leaves a file with its size and time but no contents.
    crash = "until [ -e /srv/v1/export/a ]; do sleep 0.2; done; kill -KILL -$!"
    node.sh(f"setsid sh /root/copy --bwlimit=20 >/dev/null 2>&1 & {crash}", timeout_s=120)
    node.sh("cd /srv/v1/export && touch -r a /run/time && truncate -s 0 a && truncate -s 9 a && touch -r /run/time a")
    assert ">fc........ a" in copy("--dry-run", "--itemize-changes").splitlines()
    assert copy() == "status 0" and node.sh("cat /srv/v1/export/a && test ! -e /srv/v1/.copy-unfinished") == "contents"
    assert copy("--checksum", "--dry-run", "--itemize-changes") == "status 0"
