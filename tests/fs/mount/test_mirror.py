"""md's bitmap. The devices themselves: tests/lab/test_mirror.py."""

from collections.abc import Callable
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from fs.mount.mirror import _array
from fs.mount.mirror.model import (
    BITMAP_BYTES,
    Bitmap,
    Marks,
    leg_order,
    may_start_copy,
    progress,
    ranges,
    starts_avoided,
)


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


@pytest.mark.parametrize(
    ("slots", "when_idle", "when_resyncing"),
    [("S", True, True), ("SS", True, False), ("Sc", True, True), ("-S", True, False), ("cS", False, False)],
)
def test_no_copy_starts_if_md_could_read_its_target_or_forget_a_resynchronization(slots, when_idle, when_resyncing):
    """A slot is empty, in sync (S), or being copied (c)."""
    in_sync = {slot: state == "S" for slot, state in enumerate(slots) if state != "-"}
    assert [may_start_copy(in_sync, resyncing=resyncing) for resyncing in (False, True)] == [when_idle, when_resyncing]


@pytest.mark.parametrize("seed", range(20))
def test_windows_cover_each_marked_byte_once(seed):
    random, mib = Random(seed), 1 << 20
    bitmap = Bitmap(random.randint(1, 90) * mib)
    marks = Marks(bitmap, random.getrandbits(32) & bitmap.everything)
    start, covered = 0, []
    while start < bitmap.size:
        end = marks.end_of(start, length := random.randint(1, 20) * mib, 2)
        extents = [*marks.extents(start, end)]
        assert end > start and len(extents) <= 2 and sum(last - first for first, last in extents) <= length
        covered += [at for first, last in extents for at in range(first, last, mib)]
        start = end
    assert covered == [at for at in range(0, bitmap.size, mib) if marks.chunks >> at // bitmap.chunk_bytes & 1]
    assert bitmap.covering((at + 1, at + 2) for at in covered) == marks.chunks


def admitted(md: Path, monkeypatch: pytest.MonkeyPatch, *steps: tuple[str, str, str]) -> list[bool]:
    """Each step has md's action, its state and that of a leg. Returns for each wait whether md was told to go on."""
    script, told = iter(steps), []

    def show_next() -> None:
        for name, text in zip(("sync_action", "array_state", "dev-dm-4/state"), next(script), strict=True):
            (md / name).write_text(f"{text}\n")

    def poll(_: float) -> None:
        told.append((md / "array_state").read_text().startswith("active\nending"))  # It overwrote "write-pending".
        show_next()

    (md / "dev-dm-4").mkdir()
    show_next()
    monkeypatch.setattr(_array.select, "poll", lambda: SimpleNamespace(register=lambda *_: None, poll=poll))
    _array.admit_first_writes(md, 600)
    return told


def test_the_mount_waits_neither_for_its_first_write_nor_for_the_end_of_a_resynchronization(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    states = ("resync", "active"), ("idle", "write-pending"), ("idle", "clean"), ("idle", "write-pending")
    steps = [(*each, "in_sync") for each in (*states, ("idle", "active"))]
    assert admitted(tmp_path, monkeypatch, *steps) == [False, True, False, True]


def test_the_first_write_waits_for_the_owner_if_a_leg_has_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert admitted(tmp_path, monkeypatch, ("idle", "write-pending", "faulty,blocked")) == []
    assert (tmp_path / "array_state").read_text() == "write-pending\n"


def test_the_far_leg_is_avoided_from_the_start_unless_the_legs_may_differ():
    def avoided(near="a", suspect=None, may_differ=False):
        return [leg for leg in "ab" if starts_avoided(leg, suspect=suspect, near=near, may_differ=may_differ)]

    assert avoided() == ["b"]
    assert avoided(may_differ=True) == avoided(near="") == avoided(near="ab") == []
    assert avoided(near="b", suspect="a") == avoided(near="b", suspect="a", may_differ=True) == ["a"]


def test_the_far_leg_comes_first_unless_the_legs_may_differ():
    def orders(**facts):
        return ["".join(leg_order("ba", near={own}, **facts)) for own in "ab"]

    assert orders(suspect=None, may_differ=False) == ["ba", "ab"]
    assert orders(suspect=None, may_differ=True) == ["ab", "ab"]
    assert orders(suspect="a", may_differ=False) == orders(suspect="a", may_differ=True) == ["ba", "ba"]
