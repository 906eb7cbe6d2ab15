from pathlib import Path

import pytest

from fs.kernel._device import device_number, is_free, mirror, users_of, whole_disk


@pytest.mark.parametrize(
    ("partition", "whole"),
    [
        ("/dev/sda2", "/dev/sda"),
        ("/dev/sdab12", "/dev/sdab"),
        ("/dev/nvme0n1p2", "/dev/nvme0n1"),
        ("/dev/disk/by-id/wwn-0x60014055-part2", "/dev/disk/by-id/wwn-0x60014055"),
        ("/dev/mapper/mpatha-part2", "/dev/mapper/mpatha"),
        ("/dev/sda", None),
    ],
)
def test_whole_disk_of_a_partition(partition: str, whole: str | None) -> None:
    assert whole_disk(partition) == whole


def test_device_that_is_not_there_proves_nothing() -> None:
    assert is_free("/dev/no-such-disk2") is None
    assert device_number("/dev/no-such-disk2") is None
    assert users_of("/dev/no-such-disk2", Path("/srv/nosuchvolume")) == {}


def test_disks_of_a_mirror_that_are_not_up_to_date(tmp_path: Path) -> None:
    folder = tmp_path / "class/block/md127/md"
    folder.mkdir(parents=True)
    (folder / "raid_disks").write_text("2\n")
    (folder / "degraded").write_text("1\n")
    assert mirror("/dev/md127", tmp_path) == (1, 1)
    assert mirror("/dev/sda2", tmp_path) == (0, 0)
