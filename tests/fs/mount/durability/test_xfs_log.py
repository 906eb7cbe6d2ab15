"""Whether an XFS log ends with an unmount record. tests/lab/test_fs_volume.py has logs that a kernel wrote."""

import struct

import pytest

from fs.mount.durability.xfs_log import RECORD_SECTORS_MAX, ends_cleanly

GROUP_BLOCKS, GROUP_BITS, LOG_BLOCKS = 1000, 10, 512
FIRST, SECTORS = (2 * GROUP_BLOCKS + 6) * 8, LOG_BLOCKS * 8


def superblock():
    found = bytearray(512)
    for offset, layout, value in (
        (4, ">I", 4096),
        (48, ">Q", 2 << GROUP_BITS | 6),
        (84, ">I", GROUP_BLOCKS),
        (96, ">I", LOG_BLOCKS),
        (124, "B", GROUP_BITS),
    ):
        struct.pack_into(layout, found, offset, value)
    return bytes(found)


def record(cycle, operations, flags, sectors):
    header = struct.pack(">II32xI", 0xFEEDBABE, cycle, operations)
    return [header, struct.pack(">I5xB", cycle, flags), *[struct.pack(">I", cycle)] * (sectors - 2)]


def judge(last, end, *window):
    """The previous pass left unmount records everywhere, and the newest one has `last` just before sector `end`."""
    log = record(6, 1, 0x20, 2) * (SECTORS // 2)
    log[:end] = [*(record(7, 1, 0x20, 2) * SECTORS)[: end - len(last)], *last]
    reads = []

    def read(first, count):
        reads.append(first)
        assert first == 0 or FIRST <= first <= FIRST + SECTORS - count
        return b"".join(each.ljust(512, b"\0") for each in log[first - FIRST :][:count]) if first else superblock()

    clean = ends_cleanly(read, *window)
    assert len(reads) < 12
    return clean


@pytest.mark.parametrize("end", [8, 64, 66, 1000, 2048, SECTORS])
def test_only_the_newest_record_counts(end):
    assert judge(record(7, 1, 0x20, 2), end)
    assert judge(record(7, 1, 0x20, 8), end)
    assert not judge(record(7, 5, 0x01, 4), end)
    assert not judge(record(7, 1, 0x02, 2), end)


def test_a_record_that_is_longer_than_the_window_is_not_an_unmount():
    assert not judge(record(7, 90, 0x01, 512), 2000)


@pytest.mark.parametrize(("flags", "clean"), [(0x20, True), (0x02, False)])
def test_a_record_that_a_stripe_unit_pads_has_several_header_sectors(flags, clean):
    header, body, *padding = record(7, 1, flags, 512)
    large = header.ljust(320, b"\0") + struct.pack(">I", 256 << 10)
    assert judge([large, *padding[:7], body, *padding[7:]], 2000, RECORD_SECTORS_MAX) is clean
