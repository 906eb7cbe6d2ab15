import pytest

from fs.mount._ext4_errors import Ext4Errors

EIO, BAD_CHECKSUM, CORRUPTED = 2, 4, 5


@pytest.mark.parametrize(
    ("mode", "new_errors", "code", "stopped"),
    [
        ("remount-ro", 0, CORRUPTED, False),
        ("remount-ro", 1, CORRUPTED, True),
        ("continue", 9, CORRUPTED, False),
        ("continue", 9, BAD_CHECKSUM, False),
        ("continue", 1, EIO, True),
    ],
)
def test_known_damage_does_not_stop_a_volume_but_a_failed_write_does(
    tmp_path, monkeypatch, mode, new_errors, code, stopped
):
    kernel = {"errors_count": "3", "options": f"rw\nerrors={mode}", "last_error_errcode": str(code)}
    monkeypatch.setattr(Ext4Errors, "_read", lambda self, pattern: kernel[pattern.rpartition("/")[2]])
    assert Ext4Errors("/dev/sda2", tmp_path).note_mount() == 3
    kernel["errors_count"] = str(3 + new_errors)
    assert Ext4Errors("/dev/sda2", tmp_path).stopped_file_system() is stopped
