"""The recipes for a backup and for a second cluster, with faults and a busy database. n4 is the second site."""

import json

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import wait_for_leader, wait_until
from tests.lab.labs import served_lab, steps
from tests.lab.test_first_day import prepare
from tests.lab.test_import import FILL, assert_intact, await_served, disks, hactl, mount, volumes
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long]
SETTINGS = ('without = ["n2", "n3"]', "volume.snapshots = true", "luns.v1.size_mb = 640", "luns.copy.size_mb = 640")
KEYS, *_, RECEIVE, COPY, GO_BACK, SERVE = steps("second-site.md")


def follow(lab, host, script):
    script = script.replace("198.51.100.", "10.77.1.").replace("DISK", disks(lab, "copy"))
    script = script.replace("apt install restic", "").replace("backup@10", "root@10").replace("1.30", "1.14")
    print(host.sh(f"set -e\n{script}", timeout_s=600))


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """The second site has its first copy."""
    folder = tmp_path_factory.mktemp("lab")
    with served_lab("secondsite", write_topology(folder, "disaster", VIRTUAL, *SETTINGS)) as made:
        node, other = made.hosts["n1"], made.hosts["n4"]
        made.hosts["c1"].sh(f"cd /mnt/v1 && {FILL} && sync", "v1", timeout_s=120)
        install_packages([node, other], ["rsync"], folder)
        prepare(made)
        found = "hactl init other --node n4=1,10.77.1.14 --timing virtual"
        other.sh(f"{found} && systemctl enable --now hactl-nodewatch hactld", timeout_s=120)
        wait_for_leader([other])
        follow(made, node, f"{KEYS}\n! {{ {COPY} }}")
        follow(made, other, RECEIVE)
        follow(made, node, COPY)
        yield made


def copy(node, *, fails=False):
    return hactl(node, "volume backup run v1 offsite", fails=fails)


def holds(other):
    rows = json.loads(other.sh("hactl volume snapshot list v1 --json", timeout_s=90))
    return [(row["name"], *row["holds"]) for row in rows]


def test_an_unchanged_file_is_compared_again_only_after_a_restore(lab):
    node, other = lab.hosts["n1"], lab.hosts["n4"]
    node.sh("mkdir /srv/v1/notes && cd /srv/v1/notes && for n in 1 2 3 4 5; do echo right >$n; done")
    age = "echo $(($(date +%s) - $(stat -c %Z /srv/v1/notes/5)))"
    wait_until(lambda: int(node.sh(age)) > 3, "the files to be older than a tick", 60, 1)
    copy(node)
    other.sh("cd /srv/v1/notes; for n in *; do touch -r $n /run/time; echo wrong >$n; touch -r /run/time $n; done")
    copy(node)
    assert "wrong" in other.sh("cat /srv/v1/notes/*")
    lab.hosts["c1"].sh("umount /mnt/v1")
    for words in ("snapshot create v1", "stop v1", "snapshot restore v1 newest --yes", "start v1"):
        hactl(node, f"volume {words}")
    await_served(node, "v1")
    mount(lab.hosts["c1"], "10.77.1.50", "v1")
    copy(node)
    assert other.sh("cat /srv/v1/notes/*").split() == ["right"] * 5


def test_a_copy_that_lacks_a_long_path_leaves_the_last_complete_one_held(lab):
    node, other = lab.hosts["n1"], lab.hosts["n4"]
    complete = holds(other)[-1]
    node.sh("cd /srv/v1; echo saved >note; mkdir -p deep/$(printf '%0200d/' $(seq 21))")
    assert "lacks what could not be read: deep/" in copy(node, fails=True)
    wait_until(lambda: "backup-incomplete" in node.sh("hactl status --json", check=False), "the problem", 90, 2)
    *_, kept, (newest, hold) = holds(other)
    assert (kept, hold) == ((complete[0], "offsite"), "offsite-incomplete")
    other.sh(f"hactl volume snapshot mount v1 {newest}", timeout_s=90)
    saved = other.sh("cd /srv/v1.snapshot && cat note .hactl-lacks")
    hactl(other, "volume snapshot unmount v1")
    assert saved.startswith("saved") and "File name too long" in saved
    node.sh("rm -r /srv/v1/deep")
    copy(node)
    assert [row[1:] for row in holds(other)[-3:]] == [(), (), ("offsite",)]


def test_a_second_site_that_has_run_full_keeps_its_last_copy_and_recovers(lab):
    node, other = lab.hosts["n1"], lab.hosts["n4"]
    complete = holds(other)[-1]
    other.sh("fallocate -l $(($(df --output=avail -B1 /srv/v1 | tail -n 1) - 8388608)) /srv/v1/.hactl-ballast")
    node.sh("mkdir /srv/v1/z; head -c 48M /dev/urandom >/srv/v1/z/large", timeout_s=120)
    assert "no room" in copy(node, fails=True)
    assert holds(other)[-1] == complete
    node.sh("rm /srv/v1/z/large; head -c 2M /dev/urandom >/srv/v1/small")
    copy(node)
    assert other.sh("sha1sum </srv/v1/small") == node.sh("sha1sum </srv/v1/small")
    other.sh("rm /srv/v1/.hactl-ballast")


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
    for host in (node, other):
        host.sh("mkdir -p $1 && echo create_main_cluster=false >$1/no.conf", "/etc/postgresql-common/createcluster.d")
    install_packages([node, other], ["postgresql", "restic"], tmp_path)
    before = start_database(node, "/srv/v1/db", new=True)
    node.sh(f"{POSTGRES} pgbench -n -c 2 -R 5 -T 3000 >/dev/null 2>&1 &")
    node.sh("for _ in 1 2 3; do hactl volume snapshot create v1; done", timeout_s=120)
    names = "hactl volume snapshot list v1 | cut -d' ' -f1"
    kept = node.sh(f"hactl volume snapshot schedule v1 none >/dev/null; {names}")
    other.sh("mkdir -p /backup")
    for script in (*steps("backup.md"), COPY):
        follow(lab, node, script)
    assert node.sh(names) == kept
    *older, newest = (row[1:] for row in holds(other))
    assert newest == ("offsite",) and older and not any(older)
    node.sh("pgrep pgbench")
    wait_until(lambda: all(map(volumes(node)["v1"]["backups"].get, ("restic", "offsite"))), "both successes")
    stop_database(node)
    hactl(node, "volume backup restic v1 restore latest --target /srv/v1/restored")
    assert start_database(node, "/srv/v1/restored/srv/v1.snapshot/db") > before
    client.sh("umount /mnt/v1")
    node.power.off()
    other.sh("rm -r /srv/v1/db/global /srv/v1/export/sub")  # An interrupted copy would leave a mixture, too.
    for script in (GO_BACK, GO_BACK, SERVE):
        follow(lab, other, script)
    other.sh("test ! -e /srv/v1/.hactl-accepts-v1")
    assert start_database(other, "/srv/v1/db") > before
    mount(client, "10.77.1.60", "v1")
    assert_intact(client, "v1")
