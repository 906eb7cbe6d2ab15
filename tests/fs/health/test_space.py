"""Which messages of the kernel show that the storage of a volume is out of space."""

import math

import pytest

from fs.health import _space
from fs.health._space import SpaceWatch
from fs.mount.durability._kernel_log import KernelLog


@pytest.fixture
def kernel_logs(tmp_path, monkeypatch):
    """dm-1 is a partition of the multipath map dm-0, which has the path sdb."""
    for partition in ("sda/sda2", "nvme1n1/nvme1n1p2"):
        (tmp_path / partition).mkdir(parents=True)
        (tmp_path / partition / "partition").touch()
        (tmp_path / partition.partition("/")[2]).symlink_to(tmp_path / partition)
    for upper, lower in (("dm-1", "dm-0"), ("dm-0", "sdb")):
        (tmp_path / upper / "slaves").mkdir(parents=True)
        (tmp_path / upper / "slaves" / lower).symlink_to(tmp_path / lower)

    def log(disk, error="critical space allocation"):
        with open(tmp_path / "kmsg", "a") as file:
            file.write(f"3,901,77123456,-;{error} error, dev {disk}, sector 8192 op 0x1:(WRITE) flags 0x800\n")

    monkeypatch.setattr(_space, "SYS_BLOCK", tmp_path)
    monkeypatch.setattr(_space, "LOG", KernelLog(str(tmp_path / "kmsg")))
    return log


@pytest.mark.parametrize(
    ("device", "disk"), [("sda2", "sda"), ("dm-1", "dm-0"), ("dm-1", "sdb"), ("nvme1n1p2", "nvme1c12n1")]
)
def test_only_a_new_refusal_of_a_disk_below_the_volume_counts(kernel_logs, tmp_path, device, disk):
    kernel_logs(disk)
    watch = SpaceWatch([str(tmp_path / device)])
    kernel_logs("sdaa")
    kernel_logs(disk, "I/O")
    assert watch.since_refusal_s() == math.inf
    kernel_logs(disk)
    assert watch.since_refusal_s() < math.inf
    kernel_logs("sdz")
    assert watch.since_refusal_s() < math.inf


def test_a_node_that_cannot_read_the_log_sees_no_refusal(kernel_logs):
    assert SpaceWatch(["sda2"]).since_refusal_s() == math.inf
