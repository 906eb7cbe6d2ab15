"""Local disks on each supported kernel: flushes reach both disks, and a healthy cluster leaves the kernel log alone."""

import pytest

from hwlab.cluster.client import degraded
from hwlab.cluster.setup import serve, status, wait_until
from tests.lab.kernel_log import assert_kernels_stay_quiet
from tests.lab.labs import served_lab, server
from tests.lab.test_local_disks import volume

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
TOPOLOGY = """
name = "localsmall"
base = "local"
hosts.n1.disks_mb = [128]
hosts.n2.disks_mb = [128]
"""
WRITES = 200
OVERWRITE = f"dd if=/dev/zero of=/srv/v1/export/fua bs=4k count={WRITES} oflag=direct,dsync conv=notrunc"
CACHE_MODES = """
cd /sys/block
for device in sd* md_* $(grep -lE -- '-(guard|leg|data|records)' dm-*/dm/name | cut -d/ -f1); do
    [ "$(cat $device/size)" = 0 ] || cat $device/queue/write_cache
done
"""


@pytest.fixture(scope="module", params=[("6.1",), ("6.12",), ()], ids=["6.1", "6.12", "newest"])
def lab(request, tmp_path_factory):
    topology = tmp_path_factory.mktemp("topology") / "localsmall.toml"
    topology.write_text(TOPOLOGY)
    with served_lab("diskkern", str(topology), request.param) as made:
        yield made


def assert_each_write_is_flushed(lab):
    servers, primary = [lab.hosts["n1"], lab.hosts["n2"]], server(lab)

    def flushes(node):
        assert node.sh("cd /sys/block/ubdb/queue; cat fua write_cache").splitlines() == ["0", "write back"]
        return int(node.sh("cat /sys/block/ubdb/stat").split()[15])

    primary.sh(f"{OVERWRITE} bs=2M count=1")
    before = {node.name: flushes(node) for node in servers}
    primary.sh(OVERWRITE, timeout_s=120)
    assert min(flushes(node) - before[node.name] for node in servers) >= WRITES


def test_each_synchronous_write_leaves_the_caches_of_disks_without_fua(lab):
    assert_each_write_is_flushed(lab)


def test_a_healthy_cluster_writes_nothing_to_the_kernel_log(lab):
    assert_kernels_stay_quiet(lab)


def test_a_leg_that_returned_without_a_write_cache_is_flushed_as_soon_as_it_has_one(lab):
    primary, backup = (lab.hosts[volume(lab)[role]] for role in ("server", "next"))
    backup.sh("echo write through >/sys/block/ubdb/queue/write_cache")
    primary.sh("iscsiadm --mode session --rescan")

    def lose_leg():
        backup.sh("echo 0 | tee /sys/kernel/config/target/iscsi/iqn*/tpgt_1/enable", check=False)
        primary.sh(f"{OVERWRITE} count=1")
        return degraded(volume(lab))

    wait_until(lose_leg, "the leg to be lost")
    serve(lab, print)
    # These are three iSCSI disks, two guards, two legs, md, and the two devices above it.
    assert server(lab).sh(CACHE_MODES).splitlines() == ["write back"] * 10
    backup.sh("echo write back >/sys/block/ubdb/queue/write_cache")
    assert_each_write_is_flushed(lab)


def test_hactld_cancels_the_check_of_another_program(lab):
    primary = server(lab)
    primary.sh("hactl volume set-mirror v1 --copy-mb-s 1", timeout_s=60)
    wait_until(lambda: primary.sh("cat /sys/block/md_*/md/sync_speed_max").startswith("976 "), "the slow speed")
    primary.sh("echo check | tee /sys/block/md_*/md/sync_action")
    wait_until(lambda: "cancelled a check" in primary.sh("journalctl -u hactld"), "the check to be cancelled")
    primary.sh("hactl volume set-mirror v1 --copy-mb-s 100", timeout_s=60)
    assert "are identical" in primary.sh("hactl volume compare v1 2>&1", timeout_s=120)


def test_the_end_of_a_copy_holds_no_write_while_hactld_is_away(lab):
    """md ends a check in the same way as a copy."""
    primary = server(lab)
    primary.sh("hactl maintenance on --for 20m && systemctl stop hactld", timeout_s=60)
    try:
        primary.sh("echo check | tee /sys/block/md_*/md/sync_action")
        wait_until(lambda: primary.sh("cat /sys/block/md_*/md/sync_action") == "idle", "the end of the check", 120)
        primary.sh(f"{OVERWRITE} count=1", timeout_s=30)
    finally:
        primary.sh("systemctl start hactld")
    wait_until(lambda: status([primary]), "hactld to answer", 120)
    wait_until(lambda: volume(lab)["state"] == "serving", "the volume to be served", 120)
    primary.sh("hactl maintenance off", timeout_s=60)
