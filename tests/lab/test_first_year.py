"""What the owner of a small cluster with local disks and snapshots meets in its first year. The tests run in order."""

import re
from contextlib import suppress

import pytest

from hwlab.cluster.setup import CONFIG, KEY, status, wait_until, wait_until_serving
from hwlab.errors import LabError
from hwlab.machines.topology import LAN, HostRole
from tests.lab.labs import HERE, WritingClient, assert_all_there, fail_over, history, served_lab, server, total_bytes
from tests.lab.test_local_disks_changes import ENLARGE, await_complete
from tests.lab.test_snapshot_drills import USER

pytestmark = [pytest.mark.lab, pytest.mark.long]
DEVICE = '"$(findmnt --noheadings --output SOURCE /srv/v1)"'
MANUAL = "docs/manual/change-volume.md"
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


@pytest.fixture(scope="module")
def lab():
    with served_lab("year", "localsnap") as made:
        yield made


def settle(lab):
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))


def move(lab):
    lab.hosts["n3"].sh("hactl volume move v1", timeout_s=120)
    settle(lab)


def root_share(lab):
    """Returns the share of the volume that only root can use. The blocks that protected snapshots need do not count."""
    withheld = f"cat /sys/fs/ext4/$(basename $(realpath {DEVICE}))/reserved_clusters"
    counts = server(lab).sh(f"stat --file-system --format='%b %f %a' /srv/v1; {withheld}")
    blocks, free, available, for_snapshots = map(int, counts.split())
    return (free - available - for_snapshots) / blocks


def test_users_get_the_space_of_a_new_volume_and_of_an_old_one(lab):
    wait_until(lambda: 0 < root_share(lab) < 0.006, "a small reserve", 10, 1)
    server(lab).sh(f"tune2fs -m 5 {DEVICE}")
    wait_until(lambda: root_share(lab) > 0.05, "the reserve of an old volume", 10, 1)
    server(lab).sh(re.search(r"^tune2fs -r .*", (HERE.parents[1] / MANUAL).read_text(), re.MULTILINE)[0])
    wait_until(lambda: root_share(lab) < 0.02, "the space to be released", 10, 1)
    move(lab)
    wait_until(lambda: root_share(lab) < 0.02, "the next primary to keep that", 10, 1)


def test_the_first_quota_needs_no_move_and_holds_after_a_failover(lab):
    node, client = lab.hosts["n3"], lab.hosts["c1"]
    epoch = status([node])["volumes"][0]["epoch"]
    client.sh("mkdir -m 777 /mnt/v1/limited")
    said = node.sh("hactl export add v1 /limited '10.77.1.0/24(rw,no_root_squash)' --quota 8M 2>&1", timeout_s=60)
    assert "can exceed the quota" in said

    def assert_limited():
        size = "df -m --output=size /mnt/v1/limited | tail -n 1"
        wait_until(lambda: client.sh(size, check=False).strip() == "8", "the client to see the limit", 60, 1)
        write = f"{USER} dd if=/dev/zero of=/mnt/v1/limited/file bs=1M count=12 conv=fsync"
        assert "quota exceeded" in client.sh(f"! {write} 2>&1", timeout_s=60)

    assert_limited()
    assert status([node])["volumes"][0]["epoch"] == epoch
    fail_over(lab)
    assert_limited()
    server(lab).sh("hactl volume snapshot create v1 && hactl volume snapshot mount v1", timeout_s=120)
    server(lab).sh("hactl volume snapshot unmount v1", timeout_s=60)
    assert "is clean" in server(lab).sh("hactl volume stop v1 && hactl volume check v1", timeout_s=180)
    settle(lab)


def test_local_processes_do_not_spoil_a_planned_move(lab):
    old, writer = server(lab), WritingClient(lab.hosts["c1"])
    scripts = {"scan": "while :; do find . >/dev/null; sleep 0.2; done", "shell": 'trap "" TERM; exec sleep 600'}
    for unit, script in scripts.items():
        old.sh(f'systemd-run --unit={unit} --collect --working-directory=/srv/v1/export sh -c "$1"', script)
    assert "sleep[" in old.sh("hactl volume move v1 --plan 2>&1", timeout_s=60)
    move(lab)
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])
    taken = [entry for entry in history(server(lab)) if entry["kind"] == "takeover"][-1]
    print(taken)
    assert server(lab) is not old and taken["stall_ms"] < 4000, "the leader waits that long for a stuck node"
    assert "active" not in old.sh("systemctl is-active scan shell", check=False).split()


def test_a_node_rejoins_after_its_clone_was_switched_off(lab):
    """The client's host stands in for the clone."""
    original, clone = lab.hosts["n3"], lab.hosts["c1"]

    def has_logged(pattern):
        return re.search(pattern, original.sh("journalctl -u hactl-nodewatch --no-pager"), re.DOTALL)

    address = f"{original.addresses[LAN]}/32 dev {LAN}"
    files = (CONFIG, KEY, "/var/lib/hactl/nodewatch.json")
    clone.sh("mkdir -p /etc/hactl /var/lib/hactl /run/hactl")
    clone.command.put({path: original.command.run(["cat", path]).stdout for path in files}, mode=0o600)
    start = "systemd-run --unit=clone --working-directory=/usr/lib/hactl python3 -m nodewatch --node n3 --no-realtime"
    clone.sh(f"ip address add {address} && ip neighbour flush all && {start}")
    try:
        wait_until(lambda: has_logged("lease lost"), "the clone to displace the original", 90, 1)
    finally:
        clone.sh(f"systemctl kill --signal=KILL clone; ip address del {address}")
    rejoined = "lease lost.*now takes part in the cluster.*lease gained"
    wait_until(lambda: has_logged(rejoined), "the original to return", 180, 1)
    settle(lab)


def test_the_command_that_reboots_all_hosts_ends_well_with_its_own(lab):
    """The unit outlives hactld at the shutdown, as a login session may."""
    node = lab.hosts["n3"]
    boot, script = node.sh(BOOT_ID), "hactl cluster reboot --yes >/root/said 2>&1; echo status $? >>/root/said; sync"
    linger = "ExecStop=/bin/sh -c 'until grep -q ^status /root/said; do sleep 0.2; done'"
    node.sh('systemd-run --property=Before=hactld.service --property="$1" sh -c "$2"', linger, script)

    def has_rebooted():
        with suppress(LabError):  # The host is down.
            return node.sh(BOOT_ID) != boot

    wait_until(has_rebooted, "the last host to reboot", 600, 5)
    settle(lab)
    said = node.sh("cat /root/said")
    assert "this host is rebooting" in said and said.endswith("status 0"), said


def test_the_volume_grows_when_the_hypervisor_has_enlarged_its_scsi_disks(lab):
    before = total_bytes(lab.hosts["c1"])
    await_complete(lab)
    for name in ("n1", "n2"):
        lab.hosts[name].sh(ENLARGE)
    lab.hosts["n3"].sh("hactl volume grow v1", timeout_s=180)
    assert total_bytes(lab.hosts["c1"]) - before > 100 << 20
