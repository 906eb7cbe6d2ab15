"""The sample is a volume group of LVM 2.03.16 whose new physical volume pv3 failed during a move from pv0."""

from pathlib import Path

import pytest

from fs.mount.lvm.metadata import without_move

INTERRUPTED = Path(__file__).with_name("interrupted_pvmove.txt").read_text()


def test_the_data_go_back_to_their_source_and_the_missing_volume_is_dropped():
    restored = without_move(INTERRUPTED)
    assert [line.strip() for line in restored.splitlines() if line.strip().startswith('"pv')] == [
        '"pv0", 0',
        '"pv1", 0',
        '"pv2", 0',
    ]
    assert not any(word in restored for word in ("pvmove0", "pv3", '"LOCKED"', "MISSING"))
    assert restored.count("{") == restored.count("}")
    assert without_move(restored) is None


@pytest.mark.parametrize(
    ("old", "new"),
    [("extents_moved = 0", "extents_moved = 190"), ('"pv2", 0', '"pv3", 0'), ('"pvmove0", 0', '"pvmove0", 5')],
)
def test_data_that_would_have_no_place_are_an_error(old, new):
    with pytest.raises(ValueError):
        without_move(INTERRUPTED.replace(old, new))
