"""NFSv3 with real clients: the side protocols, and locks through moves, failovers and restarts."""

from __future__ import annotations

import hashlib
import json
import re
import subprocess
import time
from collections.abc import Iterator

import pytest

from hwlab.cluster.setup import mount, start_statd, status, wait_until, wait_until_serving
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_valid, power_cycle, served_lab, server

pytestmark = pytest.mark.lab
ADDRESS, CLIENT = "10.77.1.50", "10.77.1.21"
REPORT = "/run/hactl/nfs/v1/statd.json"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("nfs3", "nfs3") as lab:
        yield lab


def statd(node: Host) -> dict:
    return json.loads(node.sh(f"cat {REPORT}", check=False) or "{}")


def has_lock(node: Host, path: str = "/srv/v1/export/records") -> bool:
    return "WRITE" in node.sh('inode=$(stat -c %i "$1") && grep -F ":$inode " /proc/locks', path, check=False)


def another(lab: Lab, node: Host) -> Host:
    return next(other for other in lab.with_role(HostRole.NODE) if other is not node)


def successor(lab: Lab, old: Host) -> Host:
    witness = another(lab, old)
    wait_until(lambda: status([witness])["volumes"][0]["server"] not in (None, old.name), "a failover", every_s=1)
    return lab.hosts[status([witness])["volumes"][0]["server"]]


def revive(lab: Lab, node: Host) -> None:
    node.power.on()
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))


def wait_for_end_of_grace(node: Host) -> None:
    ask = "nsenter --net=/run/netns/hactl-v1 head -c1 /proc/fs/lockd/nlm_end_grace"
    wait_until(lambda: not statd(node)["in_grace"] and node.sh(ask) == "Y", "lockd's grace to end", 45, 1)


def test_the_standard_tools_find_the_services_and_a_subdirectory_can_be_mounted(lab: Lab) -> None:
    client = lab.hosts["c1"]
    assert "vers=3" in client.sh("findmnt --noheadings --output OPTIONS /mnt/v1")
    ports = {(row[4], row[3]) for row in map(str.split, client.sh(f"rpcinfo -p {ADDRESS}").splitlines()[1:])}
    expected = {"portmapper": "111", "mountd": "20048", "nlockmgr": "4045", "status": "662", "nfs": "2049"}
    assert ports >= set(expected.items())
    client.sh(f"for p in mountd nlockmgr status; do rpcinfo -T udp {ADDRESS} $p; rpcinfo -T tcp {ADDRESS} $p; done")
    assert client.sh(f"showmount -e --no-headers {ADDRESS}").split() == ["/", "10.77.1.0/24"]
    client.sh("mkdir -p /mnt/v1/sub /mnt/sub && echo here >/mnt/v1/sub/file && ln -sfn /srv/v1 /mnt/v1/out")
    assert client.sh(f"mount -o vers=3 {ADDRESS}:/sub /mnt/sub && cat /mnt/sub/file && umount /mnt/sub") == "here"
    for path in ("/missing", "/out/."):
        assert client.command.run(["nfs-ls", f"nfs://{ADDRESS}{path}"], check=False).status != 0
    assert server(lab).sh("nsenter --net=/run/netns/hactl-v1 head -c1 /proc/fs/lockd/nlm_end_grace") == "Y"


def test_only_unprivileged_processes_hold_the_sockets_and_a_killed_one_is_replaced(lab: Lab) -> None:
    client, node = lab.hosts["c1"], server(lab)

    def holders() -> dict[str, str]:
        listed = node.sh("nsenter --net=/run/netns/hactl-v1 ss -Htuanp 'sport = 111 or sport = 662 or sport = 20048'")
        return dict(re.findall(r'"([^"]+)",pid=(\d+)', listed))

    before = holders()
    assert before.keys() == {"hactl-rpc", "hactl-mountd"}
    for pid in before.values():
        found = node.sh(f"grep -E '^(Uid|CapPrm|CapBnd|NoNewPrivs):' /proc/{pid}/status | cut -f2")
        assert found.split() == ["65533", "0" * 16, "0" * 16, "1"]
    node.sh(f"kill -KILL {' '.join(before.values())}")
    wait_until(lambda: len(holders().items() - before.items()) == 2, "the health check to replace both", 60)
    assert holders().keys() == before.keys() and server(lab) is node
    client.sh(f"showmount -e {ADDRESS}")
    assert f"{ADDRESS}.78.80" in client.sh(f"rpcinfo -l {ADDRESS} mountd 3")


def test_mounts_and_nested_exports_give_a_client_only_the_rights_of_its_rule(lab: Lab) -> None:
    client, node = lab.hosts["c1"], server(lab)
    node.sh(
        "mkdir /srv/v1/export/pub; cd /srv/v1/export/pub; mkdir -p secret/sub ro theirs/deep ../elsewhere open"
        " && chmod 777 . ro open theirs theirs/deep ../elsewhere secret/sub && chmod 700 secret"
        " && touch secret/sub/file ../elsewhere/marker && ln -s open relative && ln -s /pub/ro absolute"
        " && ln -s secret/sub sneak && ln -s theirs closed"
    )
    exports = {
        "/pub": f"{CLIENT}(rw)",
        "/pub/ro": f"{CLIENT}(ro)",
        "/pub/moved": f"{CLIENT}(ro,dir=/elsewhere)",
        "/pub/theirs": "10.77.1.99(rw)",
        "/pub/theirs/deep": f"{CLIENT}(ro)",
        "/pub/foreign": "10.77.1.99(ro)",
    }
    lines = "\n".join(map(" ".join, exports.items()))
    node.sh('printf %s "$1" >/run/nested && hactl export import v1 /run/nested', lines)

    def outcome(path: str, command: str = "touch new") -> str:
        mount = 'mkdir -p /mnt/try; mount -o vers=3,retry=0 "$1" /mnt/try 2>&1 || exit 0'
        script = f"{mount}; (cd /mnt/try && {command} && echo done) 2>&1 || true; umount -R /mnt/try"
        said = client.sh(script, f"{ADDRESS}:{path}")
        return next((word for word in ("access denied", "No such file", "Read-only", "done") if word in said), said)

    expected = {
        ("/pub/secret/sub",): "access denied",
        ("/pub/sneak",): "access denied",
        ("/pub/missing",): "No such file",
        ("/pub/relative",): "done",
        ("/pub/closed",): "access denied",
        ("/pub/absolute",): "Read-only",
        ("/pub", "touch ro/new"): "Read-only",
        ("/pub", "ls moved/marker && touch moved/new"): "Read-only",
        ("/pub", "! touch theirs/other && ! ls foreign"): "done",
        ("/pub/theirs",): "access denied",
        ("/pub/theirs/deep",): "Read-only",
        ("/pub/foreign", "ls"): "access denied",
        ("/", "touch pub/ro/new"): "Read-only",
    }
    try:
        assert {case: outcome(*case) for case in expected} == expected
        assert f"refused the NFSv3 mount of '/pub/secret/sub' by {CLIENT}" in node.sh("journalctl -u hactld")
    finally:
        node.sh("hactl export list v1 | grep -v ^/pub >/run/nested && hactl export import v1 /run/nested --replace")


def test_a_lock_survives_a_planned_move_and_restarts_and_the_hosts_rpcbind_is_left_alone(lab: Lab) -> None:
    old = server(lab)
    new = another(lab, old)
    start_statd(new)
    own_services = "rpcinfo -p 127.0.0.1; cat /proc/sys/fs/nfs/nlm_*port /proc/sys/fs/nfs/nsm_local_state"
    before, writer = new.sh(own_services), WritingClient(lab.hosts["c1"])
    old.command.run(["hactl", "volume", "move", "v1", new.name], timeout_s=90)
    wait_until(lambda: has_lock(new), "the lock to be reclaimed", 30)
    assert "new locks of all NFS versions wait" in new.sh("hactl status", check=False)
    killed = statd(new)["pid"]
    new.sh(f"kill -KILL {killed}")
    wait_until(lambda: statd(new)["pid"] != killed, "the health check to replace hactl-statd", 30)
    wait_for_end_of_grace(new)
    replacement = statd(new)
    new.sh("systemctl restart hactld")
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))
    assert server(lab) is new and has_lock(new) and statd(new) == replacement
    assert replacement["monitored"] == [CLIENT]
    lab.hosts["c1"].sh(f"showmount -e {ADDRESS}")
    assert new.sh(own_services) == before
    writer.end()


@pytest.mark.long
def test_two_failovers_in_a_row_are_valid_three_times_and_so_is_a_planned_move(lab: Lab) -> None:
    assert_valid(lab, "two-failovers", runs=3)
    assert_valid(lab, "planned-move")


@pytest.mark.long
def test_a_lock_survives_a_failover_during_grace_and_is_freed_when_its_client_reboots(
    lab: Lab,
) -> None:
    client, first = lab.hosts["c1"], server(lab)
    _holder = WritingClient(client)
    client.sh("kill -STOP $(pidof rpc.statd)")
    second = another(lab, first)
    first.command.run(["hactl", "volume", "move", "v1", second.name], timeout_s=90)
    assert CLIENT in statd(second)["silent"]
    second.power.off()
    client.sh("kill -CONT $(pidof rpc.statd)")
    new = successor(lab, second)
    wait_until(lambda: has_lock(new), "the lock to be reclaimed", 30)
    revive(lab, second)
    wait_for_end_of_grace(new)
    assert has_lock(new)

    power_cycle(client)
    start_statd(client)
    assert has_lock(new)
    client.sh("sm-notify -f")
    wait_until(lambda: not has_lock(new), "the lock of the restarted client to be freed", 30)
    mount(client, lab.topology.volume)


@pytest.mark.long
def test_unstable_writes_and_libnfs_go_on_through_a_failover(lab: Lab) -> None:
    client, url = lab.hosts["c1"], f"nfs://{ADDRESS}//large"
    digest = client.sh(f"head -c 48M /dev/urandom >/root/large && nfs-cp /root/large {url} >&2 && md5sum </root/large")
    reader = client.command.start(["nfs-cat", url], stdout=subprocess.PIPE)
    found = hashlib.md5(reader.stdout.read(8 << 20))
    script = "while cat /root/large >/mnt/v1/copy; do echo; [ -e /run/enough ] && exit; done; exit 1"
    copier = client.command.start(["sh", "-c", script], stdout=subprocess.PIPE)
    copier.stdout.readline()
    wait_until(lambda: 0 < int(server(lab).sh("stat -c %s /srv/v1/export/copy")) < 40 << 20, "a copy to be under way")
    old = server(lab)
    client.sh("touch /run/enough")
    pause_s, last_s = 0.0, time.monotonic()
    old.power.off()
    while data := reader.stdout.read(1 << 16):
        found.update(data)
        pause_s, last_s = max(pause_s, time.monotonic() - last_s), time.monotonic()
    print(f"nfs-cat paused for {pause_s:.1f} s")
    assert reader.wait() == 0 and found.hexdigest() == digest.split()[0]
    assert copier.wait(120) == 0
    assert client.sh(f"nfs-cat nfs://{ADDRESS}//copy | md5sum", timeout_s=120) == digest
    assert client.sh(f"nfs-cp /root/large {url}2 >&2 && md5sum </mnt/v1/large2", timeout_s=120) == digest
    revive(lab, old)


@pytest.mark.long
def test_two_volumes_on_one_node_keep_their_locks_apart(lab: Lab) -> None:
    client, node = lab.hosts["c1"], server(lab)
    other, options = another(lab, node), "--address 10.77.1.51/24 --clients 10.77.1.0/24,no_root_squash"
    node.sh(f"hactl volume add v2 {lab.disks['v2'].device} {options} --nfs-versions 3 --format", timeout_s=180)
    node.sh(f"hactl volume move v2 {node.name}", check=False, timeout_s=90)
    client.sh("mkdir -p /mnt/v2 && mount -o vers=3 10.77.1.51:/ /mnt/v2", timeout_s=120)
    writers = [WritingClient(client), WritingClient(client, "/mnt/v2/records")]
    for target in (other, node):
        node.command.run(["hactl", "volume", "move", "v2", target.name], timeout_s=90)
        wait_until(lambda target=target: has_lock(target, "/srv/v2/export/records"), "the lock to be reclaimed", 30)
        assert has_lock(node) and not statd(node)["in_grace"]
    for writer in writers:
        writer.end()
