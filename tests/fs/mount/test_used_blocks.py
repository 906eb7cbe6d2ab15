"""The used blocks of a mirror, against a look at every block."""

import random
from unittest.mock import Mock

import pytest

from fs.mount.mirror.model import Bitmap
from fs.mount.mirror.used import UsedBlocks
from fs.mount.thin import _owners
from fs.mount.thin.layout import PoolLayout

MIB = 1 << 20


@pytest.mark.parametrize("seed", range(100))
def test_ranges_sizes_and_chunks_cover_exactly_the_used_blocks_and_what_lies_outside(seed):
    draw = random.Random(seed)
    flags = bytes(draw.random() < draw.choice((0, 0.2, 1.3)) for _ in range(draw.randrange(30)))
    used = UsedBlocks(start=3 * MIB, block_bytes=2 * MIB, flags=flags)
    mibs = {mib for mib in range(70) if not 0 <= (mib - 3) // 2 < len(flags) or flags[(mib - 3) // 2]}
    start, end = sorted(draw.sample(range(71), 2))
    extents = list(used.extents(start * MIB, end * MIB))
    assert [at // MIB for extent in extents for at in range(*extent, MIB)] == sorted(mibs & set(range(start, end)))
    assert 0 <= used.bytes_in(start * MIB, end * MIB) - sum(last - first for first, last in extents) <= 2 * MIB
    assert used.chunks(Bitmap(70 * MIB)) == sum({1 << mib // 4 for mib in mibs})


def test_everything_but_the_unmapped_data_of_a_grown_pool_is_used():
    layout = PoolLayout(block_bytes=MIB, catalog=1, metadata=((2, 1), (6, 1)), data=((3, 3), (7, 3)), volume_blocks=5)
    assert list(layout.spread(bytes([0, 1, 0, 1]))) == [1, 1, 1, 0, 1, 0, 1, 1, 0, 0]


def test_a_growth_covers_the_metadata_that_the_pool_will_add_even_if_it_skipped_the_last_one(monkeypatch):
    old = PoolLayout.new(1024 * MIB)
    monkeypatch.setitem(_owners.ACTIVE, "disk", Mock(catalog=Mock(layout=old)))
    for size in (2048 * MIB, 20480 * MIB):
        first, count = (blocks * old.block_bytes for blocks in old.grown(size).metadata[-1])
        added = _owners.LayeredOwners("disk").added_blocks(MIB, size)
        assert list(added.extents(MIB, MIB + size)) == [(MIB + first, MIB + first + count)]
