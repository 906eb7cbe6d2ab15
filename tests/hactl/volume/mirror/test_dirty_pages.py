"""The limit on dirty pages belongs to the device, so each assembly needs it again."""

from functools import partial
from unittest.mock import Mock

from hactl.volume.storage.mirror.disk import MirroredDisk


def test_dirty_pages_are_limited_once_for_each_assembly():
    disk = Mock()
    disk.keeper.handle.proposed.wwids = ["naa.60014054ac7130b8d644c06fcf0ce58e"]
    disk._limit_dirty_pages = partial(MirroredDisk._limit_dirty_pages, disk)
    for assemblies in (1, 2):
        MirroredDisk.assemble(disk)
        disk._limit_dirty_pages(disk.keeper)
        assert disk.device.limit_dirty_pages.call_count == assemblies
