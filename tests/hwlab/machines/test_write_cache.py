"""The lab's volatile write cache, with this process in the place of a guest."""

import os
from contextlib import suppress

import pytest

from hwlab.machines import write_cache

pytestmark = [pytest.mark.lab, pytest.mark.skipif(not os.path.exists("/dev/fuse"), reason="needs FUSE")]


def test_a_power_loss_keeps_exactly_the_flushed_writes(tmp_path):
    disk = tmp_path / "disk.img"
    disk.write_bytes(bytes(1 << 20))
    write_cache.start(disk)
    try:
        guest = os.open(write_cache.cached(disk), os.O_RDWR)
        os.pwrite(guest, b"flushed", 0)
        os.fdatasync(guest)
        os.pwrite(guest, b"cached", 7)
        os.posix_fadvise(guest, 0, 0, os.POSIX_FADV_DONTNEED)
        assert os.pread(guest, 13, 0) == b"flushedcached"
    finally:
        write_cache.lose(disk)
    with suppress(OSError):
        os.close(guest)
    assert disk.read_bytes().rstrip(b"\0") == b"flushed"
