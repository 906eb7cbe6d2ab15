"""md's bitmap. The devices themselves: tests/lab/test_mirror.py."""

from collections.abc import Callable

import pytest

from fs.mount.mirror.model import BITMAP_BYTES, MOVED, Bitmap, Comparison, comparison, may_start_copy, progress, ranges


@pytest.mark.parametrize("size", [255 << 20, 1016 << 30, (1016 << 30) + 4096, 8 << 40, 500 << 40])
@pytest.mark.parametrize("choose", [Bitmap, Bitmap.best_for])
def test_a_bitmap_covers_any_size_and_an_unknown_one_means_everything(
    size: int, choose: Callable[[int], Bitmap]
) -> None:
    bitmap = choose(size)
    assert bitmap.everything.bit_count() * bitmap.chunk_bytes >= size
    assert len(bitmap.encode(bitmap.everything)) == bitmap.stored_bytes <= bitmap.room
    assert bitmap.decode(bitmap.encode(0b101)) == 0b101
    assert bitmap.decode(bytes(BITMAP_BYTES)) == bitmap.decode(Bitmap(size // 2).encode(0)) == bitmap.everything


def test_a_chunk_has_4_mib_up_to_30_tib_and_a_small_mirror_keeps_the_small_bitmap() -> None:
    assert {Bitmap.best_for(size).chunk_bytes for size in (1 << 30, 1 << 40, 8 << 40, 30 << 40)} == {4 << 20}
    assert Bitmap.best_for(1016 << 30).room == BITMAP_BYTES < Bitmap.best_for((1016 << 30) + 4096).room


def test_a_release_that_knows_only_the_small_bitmap_copies_everything_after_it_has_moved() -> None:
    small = Bitmap(8 << 40)
    assert small.decode(MOVED + small.encode(0)[len(MOVED) :]) == small.everything


def test_a_converted_bitmap_marks_the_same_bytes() -> None:
    size = (2 << 40) + 4096
    small, large = Bitmap(size), Bitmap.best_for(size)
    assert small.chunk_bytes == 4 * large.chunk_bytes
    assert large.refined(0b1001, small) == 0xF00F and large.refined(0, small) == 0
    assert large.refined(small.everything, small) == large.everything


def test_bits_are_given_to_md_as_ranges_that_fit_into_a_page() -> None:
    assert list(ranges(0b1110010)) == ["1-1 4-6"] and not list(ranges(0))
    assert max(map(len, ranges(int("10" * 130_000, 2)))) < 4096


def test_progress_has_no_end_before_it_has_a_speed() -> None:
    assert progress(100, 100, 0).left_s is None
    assert str(progress(40 * 10**6, 30 * 10**6, 2)) == "25 % copied, 5.0 MB/s, 6 s left"


FINISHED = {"sync_action": "idle", "last_sync_action": "check", "sync_min": "0", "degraded": "0", "mismatch_cnt": "128"}


@pytest.mark.parametrize(
    ("attributes", "expected"),
    [
        ({}, Comparison(percent=100, differing_bytes=64 << 10)),
        ({"sync_action": "check", "sync_completed": "250 / 1000"}, Comparison(running=True, percent=25)),
        ({"sync_action": "check", "sync_completed": "none"}, Comparison(running=True)),
        ({"sync_min": "5888"}, Comparison()),
        ({"degraded": "1"}, Comparison()),
        ({"last_sync_action": "recover"}, Comparison()),
    ],
)
def test_only_a_comparison_of_both_legs_to_their_end_has_a_result(
    attributes: dict[str, str], expected: Comparison
) -> None:
    assert comparison((FINISHED | attributes).__getitem__) == expected


@pytest.mark.parametrize(
    ("slots", "when_idle", "when_resyncing"),
    [("S", True, True), ("SS", True, True), ("Sc", True, True), ("-S", True, False), ("cS", False, False)],
)
def test_no_copy_starts_if_md_could_read_from_its_target(slots: str, when_idle: bool, when_resyncing: bool) -> None:
    """A slot is empty, in sync (S), or being copied (c)."""
    in_sync = {slot: state == "S" for slot, state in enumerate(slots) if state != "-"}
    assert [may_start_copy(in_sync, resyncing=resyncing) for resyncing in (False, True)] == [when_idle, when_resyncing]


def test_a_search_covers_each_marked_byte_once():
    bitmap, mib = Bitmap(22 << 20), 1 << 20
    assert bitmap.extents(0b100101, mib, 5 * mib) == ([(mib, 4 * mib), (8 * mib, 10 * mib)], 10 * mib)
    assert bitmap.extents(0b100101, 10 * mib, 9 * mib) == ([(10 * mib, 12 * mib), (20 * mib, 22 * mib)], None)
