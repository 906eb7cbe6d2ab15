"""md's bitmap. The devices themselves: tests/lab/test_mirror.py."""

import pytest

from fs.mount.mirror import BITMAP_BYTES, Bitmap, progress, ranges


@pytest.mark.parametrize("size", [255 << 20, 1016 << 30, (1016 << 30) + 4096, 500 << 40])
def test_a_bitmap_covers_any_size_and_an_unknown_one_means_everything(size: int) -> None:
    bitmap = Bitmap(size)
    assert bitmap.everything.bit_count() * bitmap.chunk_bytes >= size
    assert len(bitmap.encode(bitmap.everything)) == BITMAP_BYTES
    assert bitmap.decode(bitmap.encode(0b101)) == 0b101
    assert bitmap.decode(bytes(BITMAP_BYTES)) == bitmap.decode(Bitmap(size // 2).encode(0)) == bitmap.everything


def test_bits_are_given_to_md_as_ranges_that_fit_into_a_page() -> None:
    assert list(ranges(0b1110010)) == ["1-1 4-6"] and not list(ranges(0))
    assert max(map(len, ranges(int("10" * 130_000, 2)))) < 4096


def test_progress_has_no_end_before_it_has_a_speed() -> None:
    assert progress(100, 100, 0).left_s is None
    assert str(progress(40 * 10**6, 30 * 10**6, 2)) == "25 % copied, 5.0 MB/s, 6 s left"
