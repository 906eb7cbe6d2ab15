"""Volumes on real kernels: taken, moved, lost, adopted and fenced under a client that goes on writing.

No cluster here: the test is the controller, and fences by sg_persist where a fence matters.
"""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from hwlab.cluster.setup import wait_until
from hwlab.machines.protocols import Host, Lab, PowerState
from tests.lab.labs import WritingClient, fresh_lab, locks

pytestmark = pytest.mark.lab

TOPOLOGY = """
name = "fs"
base = "default"
without = ["n3"]
luns.v1.size_mb = 1024
"""
DISK = "/dev/sda"
PARTITION = f"""
set -e
until [ -b {DISK} ]; do sleep 0.2; done
layout='label: gpt\\nstart=1MiB,size=3MiB\\nstart=4MiB,size=500MiB\\nsize=500MiB\\nsize=3MiB\\n'
printf "$layout" | sfdisk -q {DISK}
blockdev --rereadpt {DISK} || true
"""
AWAIT_PARTITIONS = f"until udevadm settle && [ -b {DISK}4 ]; do sleep 0.1; done"
"""udev removes the partitions and makes them again when the disk is closed after writing."""
FORMAT = f"""
set -e
{AWAIT_PARTITIONS}
out="sg_persist --readonly --no-inquiry --out {DISK}"
$out --register-ignore --param-sark=1 || $out --register-ignore --param-sark=1
$out --clear --param-rk=1
dd if=/dev/zero of=$1 bs=1M count=3 oflag=direct status=none
mkfs.$3 -q $4 $2
udevadm settle
"""
RESET = """
pkill -9 -x 'python3|hactl-recorder'
while pgrep -r DRS -x 'python3|hactl-recorder'; do sleep 0.05; done
dmesg --clear
[ ! -e /proc/sys/fs/xfs ] || echo 3000 >/proc/sys/fs/xfs/xfssyncd_centisecs
"""
"""Ends the renewers of the gates, and removes what would satisfy the assertions of the next test."""
RECORDS = {"v1": f"{DISK}1", "v2": f"{DISK}4"}
"""The partition with the client records of each volume. A recorder opens it exclusively."""
LINKS = {"n1": "ipvlan", "n2": "macvlan"}
FORCE = {"ext4": "-F", "xfs": "-f"}
TAKE = ("mount", "start_tracking", "start_nfsd", "open", "wake_clients")
GIVE = ("remove_address", "stop_nfsd", "stop_tracking", "unmount")
SCRIPTS = ("volume_driver.py", "changing_client.py")
CONNECT = "import socket; socket.create_connection(('10.77.1.50', 2049), timeout=1)"
ENV = ["env", "PYTHONPATH=/usr/lib/hactl", "python3"]


class Driver:
    """VolumeService on a node, by its lines of JSON. Steps print their times."""

    def __init__(self, node: Host, **spec: Any) -> None:
        self.node, self.name, self.clients = node, spec["name"], spec["clients"]
        argv = [*ENV, "/root/volume_driver.py", json.dumps(spec), RECORDS[self.name]]
        self._process = node.command.start(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def ask(self, what: str, **words: Any) -> dict[str, Any]:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps({"do": what, **words}).encode() + b"\n")
        self._process.stdin.flush()
        answer: dict[str, Any] = json.loads(self._process.stdout.readline())
        print(f"{self.node.name} {self.name} {what:16} {answer['ms']:8.1f} ms {answer.get('text', '')}")
        return answer

    def do(self, what: str, **words: Any) -> Any:
        answer = self.ask(what, **words)
        assert answer["ok"], answer
        return answer["result"]

    def take(self) -> float:
        began = time.monotonic()
        for step in TAKE:
            self.do(step)
        print(f"{self.node.name} {self.name} taken in {(time.monotonic() - began) * 1000:.0f} ms, with the test's ssh")
        return time.monotonic() - began

    def give(self) -> None:
        self.do("finish_requests", **{"with": {"within_s": 2.0}})
        self.do("shut")
        for step in GIVE:
            self.do(step)

    def wait_until_grace_is_over(self) -> None:
        wait_until(lambda: not self.do("grace_status")["active"], "the end of the grace period", 20)

    def kill(self) -> None:
        """As a crash of the daemon."""
        self.node.command.run(["pkill", "-9", "-f", "[v]olume_driver.py"], check=False)
        self._process.kill()
        self._process.wait()


Start = Callable[..., Driver]


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    path = tmp_path_factory.mktemp("lab") / "fs.toml"
    path.write_text(TOPOLOGY)
    with fresh_lab("fs", str(path)) as lab:
        lab.up(print)
        lab.hosts["n1"].sh(PARTITION)
        lab.hosts["n2"].sh(f"until blockdev --rereadpt {DISK}; do sleep 0.2; done")
        yield lab


@pytest.fixture
def fresh(lab: Lab, request: pytest.FixtureRequest) -> Iterator[Callable[[str], Start]]:
    """Formats v1, and returns how to start drivers. A host that cannot be cleaned up afterwards is rebooted."""
    n1, n2, c1 = (lab.hosts[name] for name in ("n1", "n2", "c1"))
    drivers: dict[tuple[str, str], Driver] = {}
    failed_before = request.session.testsfailed

    def make(fstype: str) -> Start:
        for host in (n1, n2, c1):
            host.power.on()
        n1.command.wait_reachable(120)
        n1.sh(FORMAT, RECORDS["v1"], f"{DISK}2", fstype, FORCE[fstype])
        lab.up(print)
        n2.sh(AWAIT_PARTITIONS)

        def start(
            node: Host = n1,
            name: str = "v1",
            device: str = f"{DISK}2",
            address: str = "10.77.1.50/24",
            clients: str = "10.77.1.0/24",
        ) -> Driver:
            node.command.put({f"/root/{script}": Path(__file__).with_name(script) for script in SCRIPTS})
            spec = {"name": name, "device": device, "address_cidr": address, "link": LINKS[node.name]}
            driver = Driver(node, **spec, fstype=fstype, clients=[clients])
            drivers[node.name, name] = driver
            driver.do("prepare")
            return driver

        return start

    yield make
    dirty = [n1, n2, c1]
    try:
        if request.session.testsfailed == failed_before and not request.node.get_closest_marker("long"):
            if not c1.sh("findmnt --types nfs4", check=False):
                dirty.remove(c1)
            for node in (n1, n2):
                if node.power.state() is PowerState.ON:
                    clean_up(node, [driver for driver in drivers.values() if driver.node is node])
                    dirty.remove(node)
    finally:
        for host in dirty:
            host.power.off()


def clean_up(node: Host, drivers: list[Driver]) -> None:
    for driver in drivers:
        driver.give()
    for driver in drivers:
        driver.kill()
    if drivers:
        node.sh(RESET)


def mount_on_client(lab: Lab, address: str = "10.77.1.50", path: str = "/mnt/v1") -> None:
    lab.hosts["c1"].sh("mkdir -p $2 && mount -t nfs4 -o vers=4.2 $1:/ $2", address, path)


@pytest.mark.parametrize("fstype", ["ext4", "xfs"])
def test_a_volume_moves_and_survives_power_loss_under_a_writing_client(
    lab: Lab, fresh: Callable[[str], Start], fstype: str
) -> None:
    start = fresh(fstype)
    first, second = start(), start(lab.hosts["n2"])
    first.take()
    mount_on_client(lab)
    load = WritingClient(lab.hosts["c1"])
    first.do("save_peers")

    for giver, taker in ((first, second), (second, first)):
        giver.give()
        taker.take()
        taker.wait_until_grace_is_over()
        taker.do("save_peers")
        giver.do("prepare")
        assert locks(taker.node) == 1
    assert first.do("observe")["mounted"] == "ours"
    assert second.do("observe")["device_free"] is True

    first.node.power.off()
    second.take()
    second.wait_until_grace_is_over()
    wait_until(lambda: locks(second.node) == 1, "the client's lock to be reclaimed", 10)
    acknowledged = load.end()["acknowledged"]
    assert int(second.node.sh("wc -c < /srv/v1/export/records")) == 100 * acknowledged
    if fstype == "xfs":  # Only the dirty log went through a loop device, which is gone again.
        assert re.findall(r"XFS \((\D+)\d+\): Starting recovery", second.node.sh("dmesg")) == ["loop"]
        assert second.node.sh("dmesg | grep -c 'XFS (loop.*Mounting'; losetup --all") == "1"


def test_a_restarted_daemon_adopts_and_interrupts_nothing(lab: Lab, fresh: Callable[[str], Start]) -> None:
    start = fresh("ext4")
    first = start()
    first.take()
    mount_on_client(lab)
    load = WritingClient(lab.hosts["c1"])
    tracker = first.node.sh("pgrep -x hactl-recorder")

    first.kill()
    again = start()
    seen = again.do("observe")
    assert (seen["nfsd_threads"], seen["responder"], seen["tracking"]) == (8, False, "attached")
    again.do("start_nfsd")
    again.do("prepare")
    assert again.do("observe")["responder"]
    assert first.node.sh("pgrep -x hactl-recorder") == tracker

    first.node.sh("pkill -9 -x hactl-recorder; while pgrep -x hactl-recorder; do sleep 0.1; done")
    assert again.do("observe")["tracking"] == "absent"
    again.do("start_tracking")
    assert again.do("observe")["tracking"] == "attached"
    # A client that is new to this server asks the kernel, and the kernel asks the adopted responder.
    add = "ip address add 10.77.1.22/24 dev lan && mkdir -p /mnt/new"
    lab.hosts["c1"].sh(f"{add} && mount -t nfs4 -o vers=4.2,clientaddr=10.77.1.22 10.77.1.50:/ /mnt/new")

    load.end()
    again.give()
    assert again.do("observe")["device_free"] is True


def test_a_primary_that_lost_its_disk_releases_everything(lab: Lab, fresh: Callable[[str], Start]) -> None:
    start = fresh("ext4")
    n1, n2 = lab.hosts["n1"], lab.hosts["n2"]
    out = f"sg_persist --readonly --no-inquiry --out {DISK}"
    register = f"{out} --register-ignore --param-sark=$1 || {out} --register-ignore --param-sark=$1"
    n1.sh(f"({register}) && {out} --reserve --param-rk=$1 --prout-type=5", "0xa1")
    first, second = start(), start(lab.hosts["n2"])
    first.take()
    mount_on_client(lab)
    load = WritingClient(lab.hosts["c1"])
    first.do("save_peers")
    holder = n1.command.start(
        ["sh", "-c", "exec 3</srv/v1/export/records; echo open; read -r _"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert holder.stdout is not None
    assert holder.stdout.readline() == b"open\n"

    # As the controller does: the old primary's gate is shut before its disk is taken.
    first.do("shut")
    first.do("remove_address")
    preempt = f"{out} --preempt-abort --param-rk=$1 --param-sark=0xa1 --prout-type=5"
    n2.sh(f"({register}) && {preempt}", "0xb2")
    second.take()
    # The journal aborts at the sync. ext4 would count that only at the next change.
    n1.sh("cd /srv/v1/export; touch late; sync -f .", check=False)
    wait_until(lambda: first.do("observe")["damaged"], "the aborted journal to be noticed", 30)
    first.do("stop_nfsd")
    first.do("stop_tracking")
    refused = first.ask("unmount", **{"with": {"force": True}})
    assert (refused["ok"], refused["error"]) == (False, "Busy")
    assert "sh[" in refused["text"]
    assert "records open" in refused["text"]
    assert not first.ask("mount")["ok"]
    holder.communicate(b"\n")
    first.do("unmount", **{"with": {"force": True}})
    assert first.do("observe")["device_free"] is True

    second.wait_until_grace_is_over()
    load.end()
    assert "late" not in n2.sh("ls /srv/v1/export")


def test_a_volume_stops_starts_and_loses_its_address_beside_another_one(
    lab: Lab, fresh: Callable[[str], Start]
) -> None:
    start = fresh("ext4")
    lab.hosts["n1"].sh(FORMAT, RECORDS["v2"], f"{DISK}3", "ext4", FORCE["ext4"])
    one, two = start(), start(name="v2", device=f"{DISK}3", address="10.77.1.51/24")
    one.take()
    two.take()
    mount_on_client(lab, "10.77.1.51", "/mnt/v2")
    load = WritingClient(lab.hosts["c1"], "/mnt/v2/records")
    for _ in range(3):
        one.give()
        one.do("prepare")
        one.take()
    assert one.do("observe")["address_left_s"] is not None
    one.do("shut")  # nobody renews it any more
    wait_until(lambda: one.do("observe")["address_left_s"] is None, "the address to be gone by itself", 5)
    # The client still sends to the host's MAC address, and the host must not answer in place of the volume.
    assert "timed out" in lab.hosts["c1"].sh('! python3 -c "$1" 2>&1', CONNECT)
    assert one.do("observe")["nfsd_threads"] == 8
    # Whoever owns the lease may open it again at once: nothing else had to be stopped.
    one.do("open")
    assert one.do("observe")["address_left_s"] is not None
    assert two.do("observe")["address_left_s"] is not None
    assert max(load.end()["stalls"]) < 2000


def test_nfsd_starts_again_under_the_recorder_that_runs(lab: Lab, fresh: Callable[[str], Start]) -> None:
    """As after the address was shut for long: clients reclaim in a new grace."""
    server = fresh("ext4")()
    server.take()
    mount_on_client(lab)
    load = WritingClient(lab.hosts["c1"], "/mnt/v1/records")
    server.do("save_peers")
    for step in ("shut", "remove_address", "stop_nfsd", "prepare", *TAKE[1:]):
        server.do(step)
    server.wait_until_grace_is_over()
    assert locks(server.node) == 1
    load.end()


def test_a_flush_leaves_the_unmount_an_empty_journal(fresh: Callable[[str], Start]) -> None:
    server = fresh("ext4")()
    server.do("mount")
    start = f"dumpe2fs -h {DISK}2 2>/dev/null | sed -n 's/^Journal start://p'"
    assert int(server.node.sh(f"touch /srv/v1/export/file; sync; {start}")) != 0
    server.do("flush")
    assert int(server.node.sh(start)) == 0


@pytest.mark.parametrize("fstype", ["ext4", "xfs"])
def test_a_sealed_file_system_is_clean_and_its_unmount_writes_nothing(lab, fresh, fstype):
    start = fresh(fstype)
    old, new = start(), start(lab.hosts["n2"])
    old.do("mount")
    argv = ["sh", "-c", "cd /srv/v1/export && echo kept > file && echo ready && read -r _"]
    user = old.node.command.start(argv, stdin=subprocess.PIPE)
    assert user.stdout.readline() == b"ready\n"
    old.do("flush")
    assert old.do("seal") is False
    user.communicate(b"\n")
    old.node.sh("echo last >> /srv/v1/export/file")
    assert old.do("seal") is True
    written = "xargs < /sys/class/block/sda2/stat | cut -d ' ' -f 7"
    before = old.node.sh(written)
    assert "replay" not in new.do("mount")
    assert new.node.sh("cat /srv/v1/export/file").split() == ["kept", "last"]
    old.do("unmount", **{"with": {"force": True}})
    assert old.node.sh(written) == before != "0"


def test_the_recorder_of_a_stopped_nfsd_prevents_no_seal_and_writes_nothing_more(fresh):
    old = fresh("ext4")()
    old.take()
    for step in ("shut", "remove_address", "stop_nfsd"):
        old.do(step)
    descriptors = "ls -l /proc/$(pgrep -x hactl-recorder)/fd"
    wait_until(lambda: "nfsd/cld" not in old.node.sh(descriptors), "the recorder to close the pipe", 20)
    written = "xargs < /sys/class/block/sda1/stat | cut -d ' ' -f 7"
    before = old.node.sh(written)
    old.do("stop_tracking", **{"with": {"keep_idle": True}})
    assert old.do("seal") is True
    assert old.do("observe")["tracking"] == "ready"
    old.do("stop_tracking")
    old.do("unmount", **{"with": {"force": True}})
    assert old.do("observe")["tracking"] == "absent"
    assert old.node.sh(written) == before != "0"


@pytest.mark.parametrize("fstype", ["ext4", "xfs"])
def test_the_journal_is_emptied_after_a_restart_and_a_freeze(fresh: Callable[[str], Start], fstype: str) -> None:
    """Without hactl, ext4 would keep these transactions indefinitely, and XFS for 30 s."""
    start = fresh(fstype)
    first = start()
    first.do("mount")
    first.kill()
    server = start()
    assert server.do("mount") == "was mounted"
    server.node.sh("cd /srv/v1 && touch before && sync before && fsfreeze -f . && fsfreeze -u .")
    server.node.sh("cd /srv/v1 && dd if=/dev/zero of=log bs=4k count=600 oflag=dsync status=none")
    if fstype == "xfs":
        assert server.node.sh("cat /proc/sys/fs/xfs/xfssyncd_centisecs") == "100"
    else:
        first_block = f"dumpe2fs -h {DISK}2 2>/dev/null | sed -n 's/^Journal start://p'"
        wait_until(lambda: int(server.node.sh(first_block)) == 0, "a checkpoint", 60)
    assert server.do("usage")["replay_ms"] is not None
    server.do("unmount")


@pytest.mark.long
@pytest.mark.parametrize("fstype", ["ext4", "xfs"])
def test_every_operation_that_changes_data_survives_a_crash(
    lab: Lab, fresh: Callable[[str], Start], fstype: str
) -> None:
    """ext4 crashes at once. XFS has no complete cure: there hactld must flush long before the kernel's 30 s."""
    server, client = fresh(fstype)(), lab.hosts["c1"]
    server.take()
    mount_on_client(lab)
    client.command.put({"/root/changing_client.py": Path(__file__).with_name("changing_client.py")})
    load = client.command.start(["python3", "/root/changing_client.py", "/mnt/v1"], stdin=subprocess.PIPE)
    assert load.stdin is not None and load.stdout is not None
    expected, found = {}, {}
    for case in json.loads(load.stdout.readline()):
        load.stdin.write(f"{case}\n".encode())
        load.stdin.flush()
        answer, path = json.loads(load.stdout.readline()), f"/srv/v1/export/{case}"
        assert answer["refused"] == (fstype == "ext4" and "clone" in case)
        if fstype == "xfs" and case.startswith(("punch", "zero", "truncate-down")):
            wait_until_flushed(server, path)
        server.do("save_peers")
        server.do("shut")
        expected[case], found[case] = answer["content"], server.do("crash", path=path)
        server.take()
    load.communicate(timeout=60)
    assert found == expected


def wait_until_flushed(server: Driver, path: str) -> None:
    wait_until(lambda: server.do("unwritten_pages", path=path) == 0, f"hactld to flush {path}", 10)


def test_async_holes_mounts_without_sync_and_such_a_mount_is_adopted(lab: Lab, fresh: Callable[[str], Start]) -> None:
    start = fresh("ext4")
    first = start(clients="10.77.1.0/24,async_holes")
    first.take()
    mount_on_client(lab)
    first.kill()
    again = start(clients=first.clients[0])
    for step in TAKE[:3]:
        again.do(step)
    options = "findmnt -no OPTIONS /srv/v1"
    assert "sync" not in again.node.sh(options).strip().split(",")
    lab.hosts["c1"].sh("cd /mnt/v1 && head -c 65536 /dev/urandom > f && fallocate -p -o 1000 -l 20000 f")
    wait_until_flushed(again, "/srv/v1/export/f")
    again.do("change_exports", **{"with": {"clients": ["10.77.1.0/24"], "exports": []}})
    assert "sync" in again.node.sh(options).strip().split(",")
    again.give()
    again.do("mount")
    assert {"sync", "max_batch_time=0"} <= set(again.node.sh(options).strip().split(","))


@pytest.mark.long
def test_services_follow_symbolic_links_but_the_export_does_not(lab: Lab, fresh: Callable[[str], Start]) -> None:
    server = fresh("ext4")()
    server.do("mount")
    assert server.node.sh("cd /srv/v1 && echo data > f && ln -s f g && cat g") == "data"
    server.node.sh("cd /srv/v1 && mv export real && ln -s real export")
    assert "not a directory" in server.ask("mount")["text"]
    server.do("start_tracking")
    server.do("start_nfsd")
    server.do("open")
    # The kernel gets an entry for the export only when a client asks for it.
    lab.hosts["c1"].sh("mkdir -p /mnt/v1; timeout -s KILL 15 mount -t nfs4 10.77.1.50:/ /mnt/v1", check=False)
    exported = server.node.sh("nsenter --net=/run/netns/hactl-v1 cat /proc/net/rpc/nfsd.export/content")
    assert "/srv/v1/export" in exported and "/srv/v1/real" not in exported


@pytest.mark.long
def test_a_copy_of_the_mount_does_not_delay_the_unmount_and_other_users_are_named(
    fresh: Callable[[str], Start],
) -> None:
    server = fresh("ext4")()
    server.node.sh("mkdir -p /srv/v1 /mnt/data && touch /srv/v1/covered")
    server.do("mount")

    def hold(script: str) -> subprocess.Popen[bytes]:
        argv = ["unshare", "-m", "--propagation", "private", "sh", "-c", f"{script} && echo ready && read -r _"]
        process = server.node.command.start(argv, stdin=subprocess.PIPE)
        assert process.stdout is not None and process.stdout.readline() == b"ready\n"
        return process

    def blockers() -> list[str]:
        return list(json.loads(server.node.command.run([*ENV, "-m", "hactl.doctor._blockers"]).text)["v1"])

    monitor = hold("mount --rbind / /mnt/data")
    assert blockers() == []
    for script, named in (("mount --bind /srv/v1/export /mnt/data", "on /mnt/data"), ("cd /srv/v1", "cwd in /srv/v1")):
        user = hold(script)
        assert [named in each for each in blockers()] == [True]
        user.communicate(b"\n")
    server.do("unmount")
    assert server.do("observe")["device_free"] is True
    assert set(server.node.sh("ls -A /srv").split()) <= {"v1", "v2"}  # An earlier test may have used v2.
    assert server.node.sh("ls -A /srv/v1") == "covered"
    monitor.communicate(b"\n")
