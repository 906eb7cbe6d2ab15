"""Removal of a volume, on a file in place of its disk."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from fencing._format import remove_volume
from fencing.devices._disk import LABEL_AREA_END, MIB
from fencing.devices._partitions import contents, missing_tool


@pytest.mark.skipif(bool(missing_tool("wipefs")), reason="wipefs is not installed")
def test_a_disk_counts_as_empty_after_a_removal_with_its_data(tmp_path: Path) -> None:
    """wipefs removes only signatures. It leaves the entries of the partition table and the rest of a superblock."""
    disk, image = tmp_path / "disk", bytearray(8 * MIB)
    image[448] = image[LABEL_AREA_END + 1024] = 2
    disk.write_bytes(image)
    assert contents(str(disk)) == ["unknown data at byte 448"]
    handle: Any = SimpleNamespace(luns=[])
    remove_volume(handle, [str(disk)], emptied=True)
    assert contents(str(disk)) == []
