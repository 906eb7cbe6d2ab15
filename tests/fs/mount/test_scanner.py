"""The reader's comparison, on files. tests/lab/test_mirror_kernels.py has real disks and bad sectors."""

import os
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from fs.mount.mirror._reader import LegReader, Scanner
from fs.shared._libc import Descriptor

WHOLE = [(0, 2 << 20)]
OLD = os.urandom(4096) * 513
NEW = OLD[:9000] + b"x" * 8 + OLD[9008:]


@pytest.fixture
def legs(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "O_DIRECT", 0)
    source, target = tmp_path / "source", tmp_path / "target"
    source.write_bytes(OLD)
    target.write_bytes(OLD)
    return LegReader(SimpleNamespace(area=SimpleNamespace(records_at=4096)), range(0)), source, target


@pytest.mark.parametrize("is_copy", [True, False])
@pytest.mark.parametrize("changed", ["target", "both", "neither"])
def test_a_block_differs_only_if_the_disks_disagree(legs, changed, is_copy):
    reader, source, target = legs
    digests = reader.read([str(source)], WHOLE, 1).result().digests if is_copy else {}
    source.write_bytes(NEW if changed == "both" else OLD)
    target.write_bytes(OLD if changed == "neither" else NEW)
    assert reader.compare([str(source)], str(target), WHOLE, digests).result() == [4096] * (changed == "target")


def test_a_block_that_neither_disk_can_read_is_not_equal(legs):
    reader, source, target = legs
    for disk in (source, target):
        os.truncate(disk, len(OLD) - 4096)
    assert reader.compare([str(source)], str(target), WHOLE, {}).result() == [(2 << 20) - 4096]


def test_equal_disks_are_read_once_and_at_the_same_time(legs, monkeypatch):
    (reader, source, target), read, both, reads = legs, Scanner._read, threading.Barrier(2, timeout=60), []

    def together(scanner, disk, at, length):
        reads.append((disk, at))
        both.wait()
        return read(scanner, disk, at, length)

    monkeypatch.setattr(Scanner, "_read", together)
    assert reader.compare([str(source)], str(target), WHOLE, {}).result() == []
    assert len(reads) == len(set(reads)) == 4


def test_a_disk_that_another_job_has_claimed_is_not_filled(legs, loop_device):
    reader, source, _ = legs
    with Descriptor(os.open(loop_device, os.O_RDONLY | os.O_EXCL)) as claim:
        before = os.pread(claim, len(OLD), 0)
        with pytest.raises(OSError, match="busy"):
            reader.copy([str(source)], loop_device, WHOLE).result()
        assert os.pread(claim, len(OLD), 0) == before
    reader.copy([str(source)], loop_device, WHOLE).result()
    assert Path(loop_device).read_bytes()[4096 : len(OLD)] == OLD[4096:]
