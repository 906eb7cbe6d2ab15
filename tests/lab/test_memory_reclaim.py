"""LIO allocates memory to complete a write of its own host. Reclaiming it must not wait for the same volume."""

import pytest

from hwlab.checker.gather import kernel_failure
from hwlab.cluster.local_disks import HUNG_TASKS
from tests.lab.labs import WritingClient, assert_all_there, served_lab, server
from tests.lab.test_local_disks import volume

pytestmark = [pytest.mark.lab, pytest.mark.long]
TOPOLOGY = """
base = "local"
hosts = { n1.memory_mb = 1024, n2.memory_mb = 1024 }
timing = { overdue_ms = 5000, lease_ms = 5900, daemon_hang_ms = 6000 }
volume.fs = "xfs"
"""
# With the smallest gap between the watermarks, kswapd falls behind and the allocating threads must reclaim.
OCCUPY_85_PERCENT = """set -- $(grep -E 'MemTotal|MemAvailable' /proc/meminfo)
echo 1 >/proc/sys/vm/watermark_scale_factor; mkdir /run/ballast && mount -t tmpfs -o size=100% none /run/ballast &&
fallocate --length $(($5 - $2 * 15 / 100))K /run/ballast/file
"""
CHURN = """churn() { for pass in 1 2 3; do
    mkdir $1 && head -c 30M /dev/zero | split -a 4 -b 8k - $1/ && dd if=/dev/zero of=$1/large bs=1M count=120 &&
    rm -r $1 || exit; done; echo finished; }
cd /srv/v1/export; churn a & churn b & churn c & wait
"""


def test_file_churn_on_xfs_with_little_memory_stalls_no_leg(tmp_path):
    (tmp_path / "reclaim.toml").write_text(TOPOLOGY)
    with served_lab("reclaim", str(tmp_path / "reclaim.toml")) as lab:
        primary, epoch = server(lab), volume(lab)["epoch"]
        primary.sh(OCCUPY_85_PERCENT, timeout_s=120)
        writer = WritingClient(lab.hosts["c1"])
        assert primary.sh(CHURN, timeout_s=900).split() == ["finished"] * 3
        counters = dict(map(str.split, primary.sh("grep -E 'pgscan|allocstall|slabs_sc' /proc/vmstat").splitlines()))
        print(counters)
        assert int(counters["pgscan_direct"]) > 0, "no thread had to reclaim memory"
        assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])
        assert volume(lab)["epoch"] == epoch and "is stale" not in primary.console()
        assert not primary.sh(HUNG_TASKS, timeout_s=60) and not kernel_failure(primary.console())
