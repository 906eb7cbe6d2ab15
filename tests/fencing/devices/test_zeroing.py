"""Erasing and sampling, on files in place of disks."""

import errno
import os
from pathlib import Path

import pytest

from fencing.devices import _zeroing
from fencing.devices._disk import LABEL_AREA_END, MIB
from fencing.devices._zeroing import has_data, samples_differ, zero_data

SIZE, SECRET = 300 * MIB + 4096, b"secret"
PLACES = (LABEL_AREA_END, 13 * MIB - 3, 268 * MIB, SIZE - len(SECRET))


def disk(path: Path, *places: int) -> str:
    with path.open("wb") as file:
        file.truncate(SIZE)
        for at in places:
            os.pwrite(file.fileno(), SECRET, at)
    return str(path)


def left(device: str) -> list[int]:
    with open(device, "rb") as file:
        return [at for at in (MIB, *PLACES) if any(os.pread(file.fileno(), len(SECRET), at))]


def test_everything_behind_the_label_is_erased_and_a_thin_disk_stays_thin(tmp_path):
    devices = [disk(tmp_path / name, MIB, *PLACES) for name in "ab"]
    assert has_data(devices[0])
    zero_data(devices, print)
    assert [left(device) for device in devices] == [[MIB], [MIB]] and not has_data(devices[0])
    assert os.stat(devices[0]).st_blocks * 512 < 6 * MIB and os.stat(devices[0]).st_size == SIZE


def test_a_disk_that_drops_a_write_fails_and_no_disk_keeps_its_superblock(tmp_path, monkeypatch):
    devices, pwrite = [disk(tmp_path / name, *PLACES) for name in "ab"], os.pwrite
    with monkeypatch.context() as patched:
        patched.setattr(os, "pwrite", lambda fd, data, at: len(data) if at == PLACES[2] else pwrite(fd, data, at))
        with pytest.raises(OSError, match=f"byte {PLACES[2]} does not read as zeros"):
            zero_data(devices, print)
    assert all(PLACES[2] in left(device) and LABEL_AREA_END not in left(device) for device in devices)
    zero_data(devices, print)
    assert [left(device) for device in devices] == [[], []]


def test_an_unreadable_sector_is_overwritten(tmp_path, monkeypatch):
    device, preadv = disk(tmp_path / "a", PLACES[2]), os.preadv

    def read(fd, buffers, at):
        if at == PLACES[2] and left(device):
            raise OSError(errno.EIO, "bad sector")
        return preadv(fd, buffers, at)

    monkeypatch.setattr(os, "preadv", read)
    zero_data([device], print)
    assert not left(device)


def test_a_long_erasure_shows_its_progress(tmp_path, monkeypatch):
    monkeypatch.setattr(_zeroing, "_PROGRESS_S", 0)
    monkeypatch.setattr(_zeroing, "_FLUSHED_BYTES", MIB)
    lines = []
    zero_data([disk(tmp_path / "a")], lines.append)
    assert "% is erased; the rest takes about 0:" in lines[-1]


@pytest.mark.parametrize(("at", "length", "differ"), [(MIB, 1, False), (11 * MIB, 1, True), (280 * MIB, 3 * MIB, True)])
def test_samples_find_a_superblock_and_one_percent_of_old_data(tmp_path, at, length, differ):
    first, second = disk(tmp_path / "a"), disk(tmp_path / "b")
    with open(second, "r+b") as file:
        os.pwrite(file.fileno(), b"x" * length, at)
    assert samples_differ(first, second, SIZE - LABEL_AREA_END) == differ
