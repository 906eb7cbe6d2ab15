"""The pure rules of the snapshot layer."""

import random
from dataclasses import replace

import pytest

from fs.mount.snapshots import name_at
from fs.mount.thin.catalog import REMOVE, RESTORE, Catalog, PoolState, ThinSnapshot
from fs.mount.thin.layout import BLOCKS_MAX, Conversion, PoolLayout, length, slack_blocks, whole_blocks
from fs.mount.thin.schedule import DEFAULT, SnapshotSchedule
from fs.mount.thin.space.rules import Space
from fs.mount.thin.stored import decode_catalog

BLOCK, HOUR, NEW_YEAR = 64 << 10, 3600, 1798761600
CATALOG = Catalog(layout=PoolLayout.new(1 << 30), fstype="ext4", snapshots=(ThinSnapshot(name_at(NEW_YEAR), 1),))


def blocks(extents):
    return [block for first, count in extents for block in range(first, first + count)]


def assert_sound(layout, size, unwritten=0):
    end = 0
    for first, count in sorted([(0, 1), (layout.catalog, 1), *layout.metadata, *layout.data]):
        assert first == end and count > 0
        end += count
    assert end == layout.blocks <= size // layout.block_bytes
    assert length(layout.data) - (layout.volume_blocks - unwritten) >= slack_blocks(end, layout.block_bytes)


@pytest.mark.parametrize("seed", range(40))
def test_a_pool_is_never_overcommitted_and_growth_moves_no_block(seed):
    draw = random.Random(seed)
    size = int(2 ** draw.uniform(25, 49))
    layout = PoolLayout.new(size)
    for _ in range(4):
        assert_sound(layout, size)
        size += draw.choice((0, 4096, BLOCK, size // 3))
        before, layout = layout, layout.grown(size)
        assert layout.data[: len(before.data)] == before.data
        assert layout.metadata[: len(before.metadata)] == before.metadata
    with pytest.raises(ValueError, match="cannot exceed"):
        layout.grown((BLOCKS_MAX + 1) * layout.block_bytes)


@pytest.mark.parametrize("seed", range(40))
def test_a_conversion_keeps_every_block_and_writes_only_unused_ones(seed):
    draw = random.Random(seed)
    size = draw.randrange(400, 900) * BLOCK + draw.choice((0, 4096))
    unused = set(draw.sample(range(1, size // BLOCK), Conversion.needed_blocks(size) + draw.choice((0, 100))))
    plan = Conversion.plan(size, whole_blocks([(block * BLOCK, BLOCK) for block in unused], BLOCK))
    assert {plan.layout.catalog, *blocks(plan.layout.metadata), *plan.copies.values()} <= unused
    data, origin = blocks(plan.layout.data), {new: old for old, new in plan.copies.items()}
    found = {
        old + n: origin.get(data[new + n], data[new + n]) for old, new, count in plan.mappings for n in range(count)
    }
    assert found == {block: block for block in range(-(-size // BLOCK)) if block not in unused}
    assert_sound(plan.layout, size, len(unused))
    assert_sound(plan.layout.grown(30 * size), 30 * size, len(unused))


@pytest.mark.parametrize("tib", [1.1, 2, 4, 16, 100])
def test_the_metadata_of_a_large_new_pool_holds_the_default_schedule_of_a_disk_image(tib):
    layout = PoolLayout.new(int(tib * 2**40))
    assert 38 * 20 * layout.volume_blocks * 0.8 < length(layout.metadata) * layout.block_bytes * 0.7


def test_a_block_counts_as_unused_only_in_its_whole_length():
    assert whole_blocks([(BLOCK + 1, BLOCK), (2 * BLOCK + 1, 2 * BLOCK - 2), (5 * BLOCK, 9)], BLOCK) == [(2, 1)]
    with pytest.raises(ValueError, match="fragmented"):
        Conversion.plan(1 << 30, [(5, 10)])


def test_the_default_schedule_keeps_24_hours_and_14_midnights_also_after_an_outage():
    schedule, names, last = SnapshotSchedule.parse(DEFAULT), [], 0
    for now in range(NEW_YEAR, end := NEW_YEAR + 16 * 24 * HOUR, HOUR // 2):
        if schedule.is_due(last, now):
            expired = schedule.expired(names := [*names, name_at(last := now)])
            names = [name for name in names if name not in expired]
    assert set(names) == {name_at(end - hours * HOUR) for hours in (*range(1, 25), *range(24, 15 * 24, 24))}
    assert len(schedule.expired([*names, name_at(end + 9000 * HOUR)])) == 1
    assert SnapshotSchedule.parse("none").expired(names) == []


def test_a_wrong_clock_neither_doubles_nor_stops_the_snapshots():
    schedule = SnapshotSchedule.parse(" Hourly = 2, daily=0")
    assert schedule.stored == "hourly=2"
    assert not schedule.is_due(NEW_YEAR, NEW_YEAR - 5) and schedule.is_due(NEW_YEAR + 900 * HOUR, NEW_YEAR)


@pytest.mark.parametrize(
    "text", ["hourly", "yearly=1", "daily=-1", "daily=1 daily=2", "hourly=60,daily=5", "none daily=1"]
)
def test_a_wrong_schedule_is_refused(text):
    with pytest.raises(ValueError, match=r"PERIOD=NUMBER|twice|at most"):
        SnapshotSchedule.parse(text)


def test_a_second_restore_replaces_the_first_and_finished_orders_are_dropped():
    orders = CATALOG.with_order(CATALOG.with_order(CATALOG.with_order((), RESTORE, "a"), REMOVE, "b"), RESTORE, "c")
    assert orders == ("2 remove b", "3 restore c")
    assert replace(CATALOG, last_order=3).with_order(orders, REMOVE, "a") == ("4 remove a",)


@pytest.mark.parametrize(
    ("old", "new"), [(b"20270101", b"../../xy"), (b"0101T", b"1399T"), (b'"live":0', b'"live":[]'), (b"layout", b"x")]
)
def test_a_malformed_catalog_is_refused(old, new):
    assert decode_catalog(CATALOG.encode()) == CATALOG
    with pytest.raises(ValueError, match=r"malformed|does not match"):
        decode_catalog(CATALOG.encode().replace(old, new))


@pytest.mark.parametrize(
    ("status", "works", "low"),
    [
        ("0 10/100 10/16000 - rw no_discard_passdown queue_if_no_space - 10", True, False),
        ("0 70/100 10/16000 - rw no_discard_passdown queue_if_no_space - 10", True, True),
        ("0 10/100 15990/16000 - rw no_discard_passdown queue_if_no_space - 10", True, True),
        ("0 10/100 10/16000 7 out_of_data_space no_discard_passdown queue_if_no_space - 10", True, True),
        ("0 10/100 16000/16000 - ro no_discard_passdown queue_if_no_space needs_check 10", False, False),
        ("Fail", False, False),
    ],
)
def test_the_state_of_a_pool(status, works, low):
    state = PoolState.parse(f"thin-pool {status}")
    assert (state.works, works and Space(layout=CATALOG.layout, state=state, held=9000).is_low) == (works, low)


def unguarded_space(layout, used_percent, metadata_percent=5):
    used = length(layout.data) * used_percent // 100
    state = PoolState(used_blocks=used, free_blocks=length(layout.data) - used, metadata_percent=metadata_percent)
    return Space(layout=layout, state=state, held=0, listed=(1, 2))


@pytest.mark.parametrize("size", [256 << 20, 1 << 40, 64 << 40])
def test_a_new_pool_needs_its_guard_only_if_a_client_could_copy_an_unprotected_snapshot_into_a_full_pool(size):
    layout = PoolLayout.new(size)
    assert unguarded_space(layout, 60).needs_guard(is_exposed=True)
    assert not unguarded_space(layout, 30).needs_guard(is_exposed=True)
    assert not unguarded_space(layout, 99, metadata_percent=80).needs_guard(is_exposed=False)


def test_a_pool_needs_its_guard_if_overwriting_the_volume_could_fill_its_metadata():
    layout = PoolLayout.new(1 << 40).grown(8 << 40)
    assert not unguarded_space(layout, 10, metadata_percent=15).needs_guard(is_exposed=False)
    assert unguarded_space(layout, 10, metadata_percent=25).needs_guard(is_exposed=False)
