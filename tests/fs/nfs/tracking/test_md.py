"""The recorder confirms md's metadata only where hactld has nothing to decide."""

import pytest

from fs.nfs.tracking._md import confirm_metadata


@pytest.mark.parametrize(
    ("before", "second_leg", "after"),
    [
        ("write-pending", "in_sync,write_mostly", "active"),
        ("write-pending", "faulty", "active"),
        ("write-pending", "faulty,blocked", "write-pending"),
        ("inactive", "in_sync", "inactive"),
    ],
)
def test_writes_are_released_unless_a_failed_leg_waits_for_hactld(tmp_path, before, second_leg, after):
    (tmp_path / "array_state").write_text(f"{before}\n")
    for name, state in {"dev-dm-1": "in_sync", "dev-dm-2": second_leg}.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "state").write_text(f"{state}\n")
    confirm_metadata(str(tmp_path))
    assert (tmp_path / "array_state").read_text().strip() == after
