"""Faults of a volume's service on a real kernel: what is repaired in place, and what a damaged inode causes."""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterator

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import start_statd, status, wait_until, wait_until_serving
from hwlab.machines.protocols import Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_all_there, locks, server, shared_lab
from tests.lab.slow_disk import GOAL_MS, compete, load_metrics

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module")
def lab(request) -> Iterator[Lab]:
    with shared_lab(request, "health", "clientnet") as made:
        yield made


def volume(lab):
    return status(lab.with_role(HostRole.NODE))["volumes"][0]


def settle(lab):
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))


def repairs(node, cause):
    return node.sh("journalctl --no-pager --unit hactld --grep 'repairing it'", check=False).count(f"fault={cause}:")


def client_can_write(lab):
    lab.hosts["c1"].sh("timeout 30 dd if=/dev/zero of=/mnt/v1/probe bs=4k count=1 conv=fsync", timeout_s=40)


@pytest.mark.parametrize(
    "faults",
    [
        {"kill-recorder": "client-tracking", "delete-link": "link", "remove-routes": "route"},
        {"link-down": "link", "remove-address": "floating-ip", "stop-nfsd": "nfsd"},
    ],
    ids="+".join,
)
def test_faults_are_repaired_in_place_and_the_lock_survives_the_next_move(lab, faults):
    primary, epoch = server(lab), volume(lab)["epoch"]
    writer = WritingClient(lab.hosts["c1"])
    for fault, cause in faults.items():
        before = repairs(primary, cause)
        inject(fault, primary)
        wait_until(lambda cause=cause, before=before: repairs(primary, cause) > before, f"the repair of {fault}", 30)
        client_can_write(lab)
    assert volume(lab)["epoch"] == epoch
    primary.sh("hactl volume move v1")
    settle(lab)
    assert locks(server(lab)) == 1
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


def test_a_client_that_saturates_a_slow_disk_does_not_delay_the_opens_of_others(lab):
    """There are more writers than the node's memory allows threads, so both growth and the limit are needed."""
    settle(lab)
    primary = server(lab)
    before = load_metrics(primary)
    result = compete(lab, seconds=20, writers=256, connections=16, write_bytes=4096)
    print(result)
    assert result.p95_ms("active") <= GOAL_MS
    assert statistics.median(result.opens_ms["rare"]) <= GOAL_MS  # Its first open waits for the record of clients.
    assert result.silence_s < lab.topology.volume.lease_s

    after = load_metrics(primary)
    grown = {name: value - before.get(name, 0) for name, value in after.items()}
    assert after["nfs_threads"] > 64
    assert grown["nfs_operations_total open"] >= sum(map(len, result.opens_ms.values()))
    assert grown["nfs_bytes_total write"] >= result.writes_per_s * 20 * 4096
    assert grown["disk_request_seconds_total write"] / grown["disk_requests_total write"] > 0.010
    assert grown["nfs_null_seconds_count"] > 0

    primary.sh("hactl volume move v1")
    settle(lab)
    assert primary.sh("cat /sys/module/sunrpc/parameters/svc_rpc_per_connection_limit").strip() == "0"
    assert primary.sh("cat /run/hactl/nfs/v1/nfsd/threads").strip() == "0"


def test_a_frozen_volume_can_be_stopped(lab):
    server(lab).sh("fsfreeze --freeze /srv/v1 && hactl volume stop v1 && hactl volume start v1", timeout_s=120)
    client_can_write(lab)


def test_a_damaged_inode_causes_one_failover_and_is_reported_until_it_is_repaired(lab):
    client, owner = lab.hosts["c1"], server(lab)
    client.sh("touch /mnt/v1/bad")
    partition = owner.sh("findmnt -no SOURCE /srv/v1").strip()
    owner.sh(f'hactl volume stop v1 && debugfs -w -R "clri /export/bad" {partition} && hactl volume start v1')
    settle(lab)
    epoch = volume(lab)["epoch"]

    def touch_the_damage():
        client.sh("echo 3 >/proc/sys/vm/drop_caches; ! ls -l /mnt/v1/bad", timeout_s=60)

    def errors():
        return int(server(lab).sh("cat /sys/fs/ext4/sd*/errors_count"))

    touch_the_damage()
    wait_until(lambda: "recorded errors" in json.dumps(now := volume(lab)) and now["epoch"] > epoch, "a failover", 60)
    before = errors()
    for _ in range(5):
        touch_the_damage()
        client_can_write(lab)
        checked = server(lab).command.run(["hactl", "status", "--check"], check=False)
        assert checked.status == 5 and "`hactl volume check v1 --repair`" in checked.text
    assert errors() > before
    assert volume(lab)["epoch"] == epoch + 1

    server(lab).sh("hactl volume stop v1 && hactl volume check v1 --repair && hactl volume start v1", timeout_s=120)
    settle(lab)
    client_can_write(lab)
    assert errors() == 0
    wait_until(lambda: volume(lab)["problems"] == [], "a status without problems", 30)


@pytest.mark.long
def test_a_volume_moves_while_the_hosts_rpcbind_hangs_and_erases_none_of_its_entries(lab):
    old = server(lab)
    new = next(node for node in lab.with_role(HostRole.NODE) if node is not old)
    entries = {}
    for node in (old, new):
        start_statd(node)
        node.sh("mountpoint -q /proc/fs/nfsd || mount -t nfsd nfsd /proc/fs/nfsd; rpc.nfsd 1", timeout_s=90)
        entries[node.name] = node.sh("rpcinfo -p 127.0.0.1")
        assert "100003" in entries[node.name]
        node.sh("kill -STOP $(pidof rpcbind)")
    try:
        writer = WritingClient(lab.hosts["c1"])
        for node in (new, old):
            node.command.run(["hactl", "volume", "move", "v1", node.name], timeout_s=60)
            settle(lab)
            assert server(lab) is node
            client_can_write(lab)
        writer.end()
    finally:
        for node in (old, new):
            node.sh("kill -CONT $(pidof rpcbind)")
    assert {node.name: node.sh("rpcinfo -p 127.0.0.1") for node in (old, new)} == entries
    for node in (old, new):
        node.sh("rpc.nfsd 0; systemctl stop hwlab-statd")
