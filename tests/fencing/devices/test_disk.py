"""The label's blocks on a file with O_DIRECT; on real disks: tests/lab/test_fencing.py."""

import errno
import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from fencing.devices import _disk
from fencing.devices._disk import LABEL_AREA_END, LABEL_OFFSETS, DiskLabels, block_name, in_use, wwid
from fencing.errors import FencingError, LabelError, NotDelivered, OutcomeUnknown, Refused
from fencing.label import BLOCK_BYTES, Label


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    path = tmp_path / "sda"
    path.write_bytes(bytes(LABEL_AREA_END))
    monkeypatch.setattr(_disk, "wwid", lambda device: "naa.1")
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_DIRECT))
    except OSError:
        pytest.skip("the file system of the temporary directory knows no O_DIRECT")
    yield path


def test_each_copy_is_written_to_its_place_and_nothing_else(disk: Path, label: Callable[..., Label]) -> None:
    labels = DiskLabels(str(disk), "naa.1")
    assert labels.read() is None
    first, second = label("naa.1", epoch=1), label("naa.1", epoch=2, seq=2)
    labels.write(first, 0)
    labels.write(second, 1)
    found = labels.read()
    assert found is not None and found.copies == (first, second) and found.label == second
    content = bytearray(disk.read_bytes())
    for offset in LABEL_OFFSETS:
        content[offset : offset + BLOCK_BYTES] = bytes(BLOCK_BYTES)
    assert not any(content)
    labels.close()


def test_erased_copies_are_blank(disk: Path, label: Callable[..., Label]) -> None:
    labels = DiskLabels(str(disk), "naa.1")
    labels.write(label("naa.1"), 0)
    labels.erase()
    assert labels.read() is None
    labels.close()


@pytest.mark.parametrize(
    ("idle_after_s", "done_per_s", "sent_after_s"), [(3, 1, 3), (99, 500, 0.6), (99, 0, None)], ids=str
)
def test_no_preempt_goes_to_lio_beside_a_slow_command(disk, monkeypatch, idle_after_s, done_per_s, sent_after_s):
    name, slept = f"{_disk.LIO_WWID_PREFIX}1", []

    def attribute(_, path):
        return str(int(sum(slept) < idle_after_s)) if path == "inflight" else hex(int(sum(slept) * done_per_s))

    monkeypatch.setattr(_disk, "wwid", lambda device: name)
    monkeypatch.setattr(_disk._device_mapper, "attribute", attribute)
    monkeypatch.setattr(_disk, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append))
    sent = None
    with closing(DiskLabels(str(disk), name)) as labels, suppress(NotDelivered), labels.quiet():
        sent = round(sum(slept), 1)
    assert sent == sent_after_s


def test_a_disk_is_quiet_when_udev_is_done_and_nothing_is_on_its_way(
    disk: Path, label: Callable[..., Label], monkeypatch: pytest.MonkeyPatch
) -> None:
    labels, shared, alone = DiskLabels(str(disk), "naa.1"), fcntl.LOCK_SH | fcntl.LOCK_NB, fcntl.LOCK_EX | fcntl.LOCK_NB
    labels.read()
    with disk.open("rb") as udev:
        inflight = ["2 0", "0 0"]
        monkeypatch.setattr(_disk._device_mapper, "attribute", lambda name, path: inflight.pop(0))
        fcntl.flock(udev, shared)
        pause = SimpleNamespace(monotonic=lambda: 0.0, sleep=lambda seconds: fcntl.flock(udev, fcntl.LOCK_UN))
        monkeypatch.setattr(_disk, "time", pause)
        with labels.quiet():
            assert inflight == []
            with pytest.raises(BlockingIOError):
                fcntl.flock(udev, shared)
        fcntl.flock(udev, alone)
        fcntl.flock(udev, fcntl.LOCK_UN)
        labels.write(label("naa.1"), 0)
        inflight.append("0 0")
        with labels.quiet():
            pass
        fcntl.flock(udev, shared)
        with pytest.raises(BlockingIOError):  # as before: no rescan while the writer is open
            fcntl.flock(udev, alone)
    labels.close()


def test_a_label_on_a_disk_that_became_another_is_not_touched(disk: Path, label: Callable[..., Label]) -> None:
    labels = DiskLabels(str(disk), "naa.2")
    for act in (labels.read, lambda: labels.write(label("naa.2"), 0)):
        with pytest.raises(NotDelivered, match=r"now refers to disk naa\.1"):
            act()
    assert not any(disk.read_bytes())


def test_a_label_that_is_too_long_is_not_written(disk: Path, label: Callable[..., Label]) -> None:
    labels = DiskLabels(str(disk), "naa.1")
    with pytest.raises(LabelError, match="but only"):
        labels.write(replace(label("naa.1"), clients=("10.0.0.0/8",) * 2000), 0)
    assert not any(disk.read_bytes())


@pytest.mark.parametrize(
    ("number", "kind"),
    [
        (errno.EBADE, Refused),
        (errno.EIO, OutcomeUnknown),
        (errno.ETIMEDOUT, OutcomeUnknown),
        (errno.ENODEV, NotDelivered),
        (errno.EROFS, NotDelivered),
    ],
)
def test_what_a_failed_write_means(
    disk: Path, label: Callable[..., Label], monkeypatch, number: int, kind: type[FencingError]
) -> None:
    def fail(*_: object) -> int:
        raise OSError(number, os.strerror(number))

    labels = DiskLabels(str(disk), "naa.1")
    monkeypatch.setattr(_disk.os, "pwrite", fail)
    with pytest.raises(kind):
        labels.write(label("naa.1"), 0)
    labels.close()


def test_a_medium_error_in_one_copy_leaves_the_other(disk: Path, label: Callable[..., Label], monkeypatch) -> None:
    labels = DiskLabels(str(disk), "naa.1")
    labels.write(label("naa.1"), 1)
    preadv = os.preadv

    def fail(descriptor: int, buffers, offset: int) -> int:
        if offset == LABEL_OFFSETS[0]:
            raise OSError(errno.EIO, "medium error")
        return preadv(descriptor, buffers, offset)

    monkeypatch.setattr(_disk.os, "preadv", fail)
    found = labels.read()
    assert found is not None and found.slot == 1 and "cannot be read" in found.damage
    labels.close()


def test_a_disk_that_gives_neither_copy_is_out_of_reach_and_not_damaged(disk: Path, monkeypatch) -> None:
    def fail(*_: object) -> int:
        raise OSError(errno.EIO, "no path")

    labels = DiskLabels(str(disk), "naa.1")
    monkeypatch.setattr(_disk.os, "preadv", fail)
    with pytest.raises(NotDelivered, match="both copies"):
        labels.read()
    labels.close()


def test_what_is_no_block_device_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.touch()
    for act in (block_name, wwid):
        with pytest.raises(OSError, match="not a block device"):
            act(str(path))


def test_a_disk_that_cannot_be_opened_is_not_called_busy(tmp_path: Path) -> None:
    assert in_use(str(tmp_path / "gone")) == ""
