"""The recipes for a backup and for a second cluster, with a database that is writing. n4 is the second site."""

import json

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import wait_for_leader, wait_until
from tests.lab.labs import served_lab, steps
from tests.lab.test_first_day import prepare
from tests.lab.test_import import FILL, assert_intact, disks, mount, volumes
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long]
SETTINGS = ('without = ["n2", "n3"]', "volume.snapshots = true", "luns.v1.size_mb = 640", "luns.copy.size_mb = 640")


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    topology = write_topology(tmp_path_factory.mktemp("lab"), "disaster", VIRTUAL, *SETTINGS)
    with served_lab("secondsite", topology) as made:
        yield made


POSTGRES = (
    "cd /; setpriv --reuid=postgres --regid=postgres --clear-groups env PATH=$(echo /usr/lib/postgresql/*/bin):/bin"
)
BALANCED = "SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts) FROM pgbench_history"


def start_database(host, directory, *, new=False):
    """Returns the number of transactions, whose amounts must add up to the balances."""
    host.sh(f"mkdir -p /mnt/db {directory} && mount --bind {directory} /mnt/db && rm -f /mnt/db/postmaster.pid")
    if new:
        host.sh(f"chown postgres /mnt/db; {POSTGRES} initdb --wal-segsize=1 /mnt/db", timeout_s=400)
    host.sh(f"{POSTGRES} pg_ctl -D /mnt/db -l /mnt/db/log -o '-c shared_buffers=8MB' start", timeout_s=120)
    if new:
        host.sh(f"{POSTGRES} pgbench -i && {POSTGRES} pgbench -t 20", timeout_s=300)
    count, balanced = host.sh(f"{POSTGRES} psql -Atc '{BALANCED}'", timeout_s=60).split("|")
    assert balanced == "t"
    return int(count)


def stop_database(host):
    host.sh(f"{POSTGRES} pg_ctl -D /mnt/db stop -m immediate && umount -l /mnt/db", timeout_s=90)


def test_a_database_that_was_writing_starts_from_the_backup_and_at_the_second_site(lab, tmp_path):
    node, other, client = (lab.hosts[name] for name in ("n1", "n4", "c1"))
    client.sh(f"cd /mnt/v1 && {FILL} && sync", "v1", timeout_s=120)

    def follow(host, script):
        script = script.replace("198.51.100.", "10.77.1.").replace("DISK", disks(lab, "copy"))
        script = script.replace("apt install restic", "").replace("backup@10", "root@10").replace("1.30", "1.14")
        print(host.sh(f"set -e\n{script}", timeout_s=600))

    for host in (node, other):
        host.sh("mkdir -p $1 && echo create_main_cluster=false >$1/no.conf", "/etc/postgresql-common/createcluster.d")
    install_packages([node, other], ["postgresql", "restic", "rsync"], tmp_path)
    prepare(lab)
    other.sh(
        "hactl init other --node n4=1,10.77.1.14 --timing virtual && systemctl enable --now hactl-nodewatch hactld",
        timeout_s=120,
    )
    wait_for_leader([other])
    *back_up, restore, _ = steps("backup.md")
    keys, _, _, _, receive, copy, *take_over = steps("second-site.md")
    follow(node, f"{keys}\n! {{ {copy} }}")
    wait_until(lambda: volumes(node)["v1"]["backups"] == {"offsite": 0}, "the failure to be reported")
    before = start_database(node, "/srv/v1/db", new=True)
    node.sh(f"{POSTGRES} pgbench -n -c 2 -R 5 -T 3000 >/dev/null 2>&1 &")
    node.sh("for _ in 1 2 3; do hactl volume snapshot create v1; done", timeout_s=120)
    names = "hactl volume snapshot list v1 | cut -d' ' -f1"
    kept = node.sh(f"hactl volume snapshot schedule v1 none >/dev/null; {names}")
    follow(other, receive)
    for script in (*back_up, copy, "hactl volume backup run v1 offsite"):
        follow(node, script)
    assert node.sh(names) == kept
    *older, newest = (row["holds"] for row in json.loads(other.sh("hactl volume snapshot list v1 --json")))
    assert newest == ["offsite"] and older and not any(older)
    node.sh("pgrep pgbench")
    wait_until(lambda: all(map(volumes(node)["v1"]["backups"].get, ("restic", "offsite"))), "both successes")
    stop_database(node)
    follow(node, restore)
    assert start_database(node, "/srv/v1/restored/srv/v1.snapshot/db") > before
    client.sh("umount /mnt/v1")
    node.power.off()
    other.sh("rm -r /srv/v1/db/global /srv/v1/export/sub")  # An interrupted copy would leave a mixture, too.
    for script in (take_over[0], *take_over):
        follow(other, script)
    other.sh("test ! -e /srv/v1/.hactl-accepts-v1")
    assert start_database(other, "/srv/v1/db") > before
    mount(client, "10.77.1.60", "v1")
    assert_intact(client, "v1")
