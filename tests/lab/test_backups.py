"""The backups of a volume on three nodes, as their recipes set them up. n4 is the other host, and runs no hactld."""

import json
import time

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import wait_until
from hwlab.machines.ssh import in_parallel
from tests.lab.labs import WritingClient, history, served_lab, steps
from tests.lab.test_first_day import prepare
from tests.lab.test_import import CLIENTS, FILL, await_served, disks, hactl, mount, volumes
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology
from tests.next_steps import remedies_in

pytestmark = [pytest.mark.lab, pytest.mark.long]
NODES = ("n1", "n2", "n3")
SIZES = [f"luns.{lun}.size_mb = {size}" for lun, size in (("v1", 256), ("lvm1", 160), ("lvm2", 160))]
CLASSIC_SETTINGS = """\
echo 'a long password that you also keep elsewhere' >/root/lvm.password
cat >/root/lvm.env <<END
RESTIC_REPOSITORY=/srv/restic
RESTIC_PASSWORD_FILE=/root/lvm.password
FORGET="--keep-last 14 --keep-monthly 12"
END
(set -a; . /root/lvm.env; restic init)
"""
"""Each node has a repository of its own."""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lab")
    with served_lab("backups", write_topology(folder, "disaster", VIRTUAL, "volume.snapshots = true", *SIZES)) as made:
        install_packages([made.hosts[name] for name in (*NODES, "n4")], ["restic", "rsync"], folder)
        prepare(made)
        made.hosts["c1"].sh(f"cd /mnt/v1 && {FILL} && sync", "v1", timeout_s=120)
        yield made


def follow(host, script):
    script = script.replace("198.51.100.", "10.77.1.").replace("backup@10", "root@10").replace("1.30", "1.14")
    print(host.sh(f"exec 2>&1; set -e\n{script}", timeout_s=400))


def primary(lab, name="v1", asked="n1"):
    await_served(lab.hosts[asked], name)
    return lab.hosts[volumes(lab.hosts[asked])[name]["server"]]


def shown(host):
    return {row["kind"]: row for row in json.loads(host.sh("hactl volume backup show v1 --json", timeout_s=90))}


def own_snapshots(host):
    return [row for row in json.loads(host.sh("hactl volume snapshot list v1 --json")) if not row["scheduled"]]


def stall(host, unit, pattern):
    """Starts a run, and stops its copying program, which then cannot react to a signal. Returns the process."""
    find = f"until found=$(pgrep --oldest --full '{pattern}'); do sleep 0.05; done; kill -STOP $found; echo $found"
    return host.sh(f"systemctl start --no-block {unit}; {find}", timeout_s=120)


def move(host, name):
    began = time.monotonic()
    hactl(host, f"volume move {name} --now")
    taken = [entry for entry in history(host) if entry["kind"] == "takeover" and entry["volume"] == name]
    print(f"the command took {time.monotonic() - began:.1f} s; pauses: {[entry['stall_ms'] for entry in taken]}")


def test_the_recipes_work_from_one_node_and_leave_no_secret_in_the_open(lab):
    node = lab.hosts["n1"]
    if primary(lab) is node:
        move(node, "v1")
    _, keys, set_up = steps("backup.md")
    site_keys, accept, copy, *_ = steps("second-site.md")
    follow(lab.hosts["n4"], f"mkdir -p /backup\n{accept}")
    for script in (keys, set_up, site_keys, copy):
        follow(node, script)
    follow(server := primary(lab), "hactl volume backup restic v1 restore latest --target /srv/v1/restored")
    server.sh("diff -r /srv/v1/restored/srv/v1.snapshot/export/sub /srv/v1/export/sub && rm -r /srv/v1/restored")
    sums = lab.hosts["c1"].sh("cat /root/v1.sums")
    assert lab.hosts["n4"].sh("cd /var/backups/v1/latest/export && sha256sum sub/*") == sums
    assert [row["error"] for row in shown(node).values() if row["success_unix_s"]] == [None, None]
    assert own_snapshots(node) == []
    secrets = node.sh("cat /root/backup/password; sed -n 4p /root/backup/key").split()
    for host in (node, server):
        public = host.sh("journalctl --all; hactl history --json; hactl status --json; hactl volume backup show v1")
        assert "set-backup v1" in public and not any(secret in public for secret in secrets)
        places = "/etc /var/lib/hactl /run/hactl/backups /srv/v1"
        holders = host.sh(
            f'grep -rlF -D skip -e "$1" -e "$2" {places} | xargs stat -c "%a %n"', *secrets, timeout_s=120
        )
        assert {line.removesuffix(".spare") for line in holders.splitlines()} == {"600 /var/lib/hactl/secrets.json"}
        resident_kb = int(host.sh("grep VmRSS /proc/$(systemctl show -P MainPID hactld)/status").split()[1])
        print(f"hactld on {host.name} has {resident_kb} kB")


def test_a_run_keeps_its_snapshot_and_a_planned_move_ends_it(lab):
    old, client = primary(lab), lab.hosts["c1"]
    client.sh("echo moved >/mnt/v1/note && sync")
    process = stall(old, "hactl-offsite@v1", "^rsync -aHAX")
    [snapshot] = own_snapshots(old)
    hactl(old, f"volume snapshot remove v1 {snapshot['name']}", fails=True)
    old.sh("hactl volume snapshot mount v1 && hactl volume snapshot unmount v1 && test ! -e /srv/v1.snapshot")
    old.sh("systemctl restart hactld && until hactl status --check; do sleep 1; done", timeout_s=120)
    assert old.sh(f"cat /proc/{process}/root/srv/v1.snapshot/export/note") == "moved"
    writer = WritingClient(client)
    move(old, "v1")
    writer.end()
    old.sh(f"test ! -e /proc/{process}")
    assert "hactl" not in old.sh("dmsetup ls")
    latest = "cat /var/backups/v1/latest/export/note"
    wait_until(lambda: lab.hosts["n4"].sh(latest, check=False) == "moved", "the new primary's copy", 180, 2)
    wait_until(lambda: not shown(old)["offsite"]["running"], "its end", 90, 2)
    assert own_snapshots(old) == []


def backup_problems(host):
    found = json.loads(host.sh("hactl status --json"))["problem_details"]
    return {problem["code"]: problem for problem in found if problem["code"].startswith("backup-")}


def test_a_failed_backup_stays_a_problem_through_a_move_until_its_step_succeeds(lab):
    old, place = primary(lab), lab.hosts["n4"]
    place.sh("mv /backup/v1 /backup/away")
    assert "{" not in hactl(old, "volume backup run v1 restic", fails=True)
    wait_until(lambda: "backup-failed" in backup_problems(old), "the problem", 30, 1)
    # The new primary's own attempt then waits for the other copy, so only the stored outcome can show the failure.
    holders = [lab.hosts[name] for name in NODES if name != old.name]
    in_parallel(lambda host: host.sh("systemd-run --unit turn flock /run/hactl/backup-v1.lock sleep 600"), holders)
    move(old, "v1")
    began = time.monotonic()
    wait_until(lambda: "backup-failed" in backup_problems(old), "the new primary to report it", 30, 0.2)
    print(f"the problem was back {time.monotonic() - began:.1f} s after the move")
    assert "config" in shown(old)["restic"]["error"]
    print(old.sh("hactl volume backup show v1; hactl status"))
    place.sh("mv /backup/away /backup/v1")
    [command] = remedies_in(backup_problems(old)["backup-failed"]["step"])
    in_parallel(lambda host: host.sh("systemctl stop turn"), holders)
    print(old.sh(f"{command} 2>&1", timeout_s=300))
    wait_until(lambda: not backup_problems(old), "its end", 30, 1)


def test_a_hung_run_is_shown_and_a_cancel_frees_its_snapshot_and_the_other_copy(lab):
    node = primary(lab)
    other = next(lab.hosts[name] for name in NODES if name != node.name)
    process = stall(node, "hactl-backup@v1", "^restic .* backup --json")
    node.sh("systemctl start --no-block hactl-offsite@v1")
    wait_until(lambda: "waiting" in (shown(other)["offsite"]["progress"] or ""), "the other copy to wait", 60, 1)
    row, before = shown(other)["restic"], shown(other)["offsite"]["success_unix_s"]
    assert (row["running"], row["step"]) == (True, "copy") and 0 < row["began_unix_s"] <= row["progress_unix_s"]
    print(other.sh("hactl volume backup show v1"))
    print(hactl(other, "volume backup cancel v1 restic"))
    node.sh(f"test ! -e /proc/{process}")
    wait_until(lambda: shown(other)["offsite"]["success_unix_s"] > before, "the other copy", 180, 2)
    wait_until(lambda: not shown(other)["offsite"]["running"], "its end", 90, 2)
    row = shown(other)["restic"]
    assert (row["running"], row["error"], own_snapshots(other)) == (False, "the run was cancelled", [])
    assert not backup_problems(other)
    hactl(other, "volume backup run v1 restic --check")


def test_the_next_primary_repeats_a_backup_that_a_failover_has_interrupted(lab):
    old, client = primary(lab), lab.hosts["c1"]
    other = next(lab.hosts[name] for name in NODES if name != old.name)
    before = shown(other)["restic"]["success_unix_s"]
    client.sh("head -c 20M /dev/urandom >/mnt/v1/large && echo failed over >/mnt/v1/note && sync", timeout_s=90)
    process = stall(old, "hactl-backup@v1", "^restic .* backup --json")
    old.sh(f"kill -CONT {process}")
    wait_until(lambda: lab.hosts["n4"].sh("ls /backup/v1/locks"), "restic to lock the repository", 60, 0.1)
    old.power.off()
    began = time.monotonic()
    wait_until(lambda: volumes(other)["v1"]["backups"].get("restic", 0) > before, "another backup", 240, 2)
    print(f"the next backup was complete {time.monotonic() - began:.0f} s after the power loss")
    wait_until(lambda: not shown(other)["restic"]["running"], "the end of its run", 90, 2)
    dumped = hactl(other, "volume backup restic v1 dump latest /srv/v1.snapshot/export/note")
    assert "failed over" in dumped and "locked" in shown(other)["restic"]["warning"] and own_snapshots(other) == []
    old.power.on()
    wait_until(lambda: old.name in volumes(other)["v1"]["ready"], "the old primary to return", 180, 2)


def test_a_full_volume_gets_its_backup(lab):
    node = primary(lab)
    node.sh("! dd if=/dev/zero of=/srv/v1/export/filler bs=64k conv=fsync; df /srv/v1", timeout_s=200)
    size = node.sh("stat -c %s /srv/v1/export/filler")
    wait_until(lambda: "volume-full" in lab.hosts["n3"].sh("hactl status --json"), "the status to say so", 30, 1)
    assert "it is full" in lab.hosts["n3"].sh("! hactl status --check")
    hactl(node, "volume backup run v1 restic")
    assert node.sh("stat -c %Y /srv/v1/.hactl-restic-steps") >= node.sh("stat -c %Y /srv/v1/export/filler")
    assert size in hactl(node, "volume backup restic v1 ls -l latest /srv/v1.snapshot/export/filler")
    node.sh("rm /srv/v1/export/filler")
    began = time.monotonic()
    wait_until(lambda: volumes(node)["v1"]["snapshots"]["free_bytes"] > int(size) * 0.9, "the trim", 60, 0.5)
    wait_until(lambda: int(node.sh("df --output=avail -B1 /srv/v1 | tail -n 1")) > int(size) * 0.8, "df", 60, 0.5)
    print(f"the space was back after {time.monotonic() - began:.1f} s")


def test_a_volume_that_refuses_writes_gets_both_copies(lab):
    node, client = primary(lab), lab.hosts["c1"]
    write = "tr '\\0' $1 </dev/zero | dd of=/mnt/v1/image bs=1M count=130 iflag=fullblock conv=notrunc,fsync"
    client.sh(write, "a", timeout_s=200)
    name = node.sh("hactl volume snapshot create v1", timeout_s=90).split()[1]
    print(client.sh(f"! {write} 2>&1", "b", timeout_s=200))
    assert "Read-only" in client.sh("! touch /mnt/v1/new 2>&1")
    for kind in ("restic", "offsite"):
        hactl(node, f"volume backup run v1 {kind}")
    assert "Read-only" in client.sh("! touch /mnt/v1/new 2>&1")
    present = node.sh("sha1sum </srv/v1/export/image", timeout_s=90)
    dump = "hactl volume backup restic v1 dump latest /srv/v1.snapshot/export/image | sha1sum"
    assert node.sh(dump, timeout_s=120) == present
    assert lab.hosts["n4"].sh("sha1sum </var/backups/v1/latest/export/image", timeout_s=90) == present
    hactl(node, f"volume snapshot remove v1 {name}")
    wait_until(lambda: client.sh("rm /mnt/v1/image && echo removed", check=False), "writes to resume", 120, 2)


def test_removed_settings_leave_neither_secrets_nor_an_alert(lab):
    node = lab.hosts["n2"]
    for kind in ("restic", "offsite"):
        hactl(node, f"volume backup remove v1 {kind}")
    wait_until(lambda: shown(node) == {}, "the successes to be forgotten", 30, 1)
    node.sh("! grep PRIVATE /var/lib/hactl/*.json*")
    assert "nothing was changed" in hactl(node, "volume backup remove v1 restic")


def test_an_existing_repository_is_continued_with_classic_snapshots(lab):
    nodes, client = [lab.hosts[name] for name in NODES[:2]], lab.hosts["c1"]
    settings = f"--stack lvm --snapshot-space 30 --address 10.77.1.51/24 {CLIENTS} --node n1 --node n2 --format"
    hactl(nodes[0], f"volume add lvm {disks(lab, 'lvm')} {settings}")
    old = primary(lab, "lvm")
    mount(client, "10.77.1.51", "lvm")
    client.sh(f"cd /mnt/lvm && {FILL} && sync", "lvm", timeout_s=120)
    in_parallel(lambda node: follow(node, CLASSIC_SETTINGS), nodes)
    restic = "set -a; . /root/lvm.env; restic"
    old.sh("hactl volume snapshot create lvm && hactl volume snapshot mount lvm", timeout_s=90)
    follow(old, f"{restic} backup --host lvm --exclude '/srv/lvm.snapshot/.hactl-*' /srv/lvm.snapshot")
    hactl(old, "volume backup set-restic lvm --env-file /root/lvm.env")
    wait_until(lambda: volumes(old)["lvm"]["backups"].get("restic"), "the first run", 180, 2)
    wait_until(lambda: '"running": false' in old.sh("hactl volume backup show lvm --json"), "its end", 90, 2)
    first, second = json.loads(old.sh(f"{restic} snapshots --json", timeout_s=90))
    assert (second["paths"][-1:], second["hostname"], second["parent"]) == (first["paths"], "lvm", first["id"])
    old.sh(f"{restic} restore latest --target /root/back && diff -r /root/back/srv/lvm.snapshot/export /srv/lvm/export")
    assert len(json.loads(old.sh("hactl volume snapshot list lvm --json"))) == 2
    old.sh("hactl volume snapshot unmount lvm")
    before = int(old.sh("stat -c %Y /srv/lvm/.hactl-restic"))
    assert before > int(old.sh("date +%s")) - 600
    process = stall(old, "hactl-backup@lvm", "^restic backup")
    move(old, "lvm")
    old.sh(f"test ! -e /proc/{process}")
    wait_until(lambda: volumes(old)["lvm"]["backups"].get("restic", 0) > before, "the run to be repeated", 180, 2)
    hactl(old, "volume backup run lvm restic")
