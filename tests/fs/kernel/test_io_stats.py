"""The I/O of a volume's data is counted on every transport, and hactl's own I/O is not. sysfs is a stand-in."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from fencing.devices import _disk
from fs.kernel import _io_stats
from fs.kernel._io_stats import bytes_read, enable_io_stats, io_done, own_io
from fs.kernel._record import Record
from fs.kernel.record import Room

NAMESPACE = "devices/virtual/nvme-subsystem/nvme-subsys0/nvme0n1"
PATHS = ("block/nvme0c0n1", "block/nvme0c1n1")
DATA, WHOLE_DISK = "259:2", "0:0"
"""Devices are named by their numbers here. A regular file has the number 0:0, so it stands for the whole disk."""


class Sysfs:
    def __init__(self, root: Path) -> None:
        self.root = root
        self._sectors: dict[str, tuple[int, int]] = {}
        (root / "dev/block").mkdir(parents=True)

    def add(self, folder: str, number: str = "", *, partition: bool = False) -> None:
        (self.root / folder).mkdir(parents=True)
        self.count(folder)
        if partition:
            (self.root / folder / "partition").touch()
        else:
            (self.root / folder / "queue").mkdir()
            (self.root / folder / "queue/iostats").write_text("0\n")
        if number:
            (self.root / "dev/block" / number).symlink_to(f"../../{folder}")

    def count(self, folder: str, read: int = 0, written: int = 0) -> None:
        before = self._sectors.get(folder, (0, 0))
        read, written = self._sectors[folder] = before[0] + read, before[1] + written
        (self.root / folder / "stat").write_text(f"0 0 {read} 0 0 0 {written} 0 0 0 0\n")

    def counting(self) -> set[str]:
        return {path.parents[1].name for path in self.root.rglob("iostats") if path.read_text() == "1"}


def new_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_io_stats, "_own", defaultdict(_io_stats._OwnSectors))


@pytest.fixture
def sysfs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Sysfs:
    monkeypatch.setattr(_io_stats, "SYS", tmp_path / "sys")
    monkeypatch.setattr(_io_stats, "RECORDER_IO", tmp_path / "recorder-io")
    monkeypatch.setattr(_io_stats, "_data", {})
    monkeypatch.setattr(_io_stats, "device_number", lambda device: device)
    new_process(monkeypatch)
    return Sysfs(tmp_path / "sys")


@pytest.fixture
def nvme(sysfs: Sysfs) -> Sysfs:
    sysfs.add(NAMESPACE, WHOLE_DISK)
    sysfs.add(f"{NAMESPACE}/nvme0n1p2", DATA, partition=True)
    for path in (*PATHS, "block/nvme0c0n11"):
        sysfs.add(path)
    assert io_done([DATA]) == 0
    return sysfs


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[int]:
    with open(tmp_path / "disk", "w+b") as file:
        file.truncate(1 << 20)
        yield file.fileno()


def test_only_the_data_partition_of_a_scsi_disk_counts(sysfs: Sysfs, caplog: pytest.LogCaptureFixture) -> None:
    sysfs.add("devices/host0/block/sda")
    sysfs.add("devices/host0/block/sda/sda2", "8:2", partition=True)
    for _ in range(2):
        enable_io_stats("v1", ["8:2"])
    assert sysfs.counting() == {"sda"}
    assert len(caplog.messages) == 1 and "volume=v1 set sda/queue/iostats=1" in caplog.text
    sysfs.count("devices/host0/block/sda", read=100)
    sysfs.count("devices/host0/block/sda/sda2", read=8, written=16)
    assert (io_done(["8:2"]), bytes_read("8:2")) == (24, 4096)


def test_a_partition_of_dm_multipath_has_its_own_counters(sysfs: Sysfs) -> None:
    sysfs.add("devices/virtual/block/dm-2", "254:2")
    enable_io_stats("v1", ["254:2"])
    sysfs.count("devices/virtual/block/dm-2", written=8)
    assert (sysfs.counting(), io_done(["254:2"])) == ({"dm-2"}, 8)


@pytest.mark.parametrize("counted_on", [NAMESPACE, PATHS[1]], ids=["namespace", "paths before Linux 6.2"])
def test_nvme_multipath_shows_progress_although_its_partitions_stay_at_zero(nvme: Sysfs, counted_on: str) -> None:
    enable_io_stats("v1", [DATA])
    assert nvme.counting() == {"nvme0n1", "nvme0c0n1", "nvme0c1n1"}
    nvme.count("block/nvme0c0n11", read=1000)
    nvme.count(counted_on, read=8, written=16)
    assert (io_done([DATA]), bytes_read(DATA)) == (24, 4096)


def test_own_io_is_no_progress_at_any_moment(nvme: Sysfs, disk: int) -> None:
    for _ in range(3):
        with own_io(disk, 4096, False):
            assert io_done([DATA]) == 0
            nvme.count(NAMESPACE, read=8)
            assert io_done([DATA]) == 0
        assert (io_done([DATA]), bytes_read(DATA)) == (0, 0)
    nvme.count(NAMESPACE, written=1)
    assert io_done([DATA]) == 1


def test_the_writes_of_successive_recorders_are_no_progress(
    nvme: Sysfs, disk: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(2):
        new_process(monkeypatch)
        with own_io(disk, 8192, True, recorder=True):
            nvme.count(NAMESPACE, written=16)
        new_process(monkeypatch)
        assert io_done([DATA]) == 0
    nvme.count(NAMESPACE, written=8)
    assert io_done([DATA]) == 8


def test_progress_shows_again_after_a_path_took_its_counters_away(nvme: Sysfs) -> None:
    nvme.count(PATHS[0], read=1000)
    before = io_done([DATA])
    (nvme.root / PATHS[0] / "stat").unlink()
    assert io_done([DATA]) == before
    nvme.count(PATHS[1], read=8)
    assert io_done([DATA]) == before + 8


def test_labels_and_client_records_are_noted_as_own_io(
    nvme: Sysfs, disk: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def counted(descriptor: int, buffers: list[memoryview], offset: int) -> int:
        nvme.count(NAMESPACE, read=len(buffers[0]) // 512)
        return len(buffers[0])

    def written(descriptor: int, data: bytes, offset: int) -> int:
        nvme.count(NAMESPACE, written=len(data) // 512)
        return len(data)

    monkeypatch.setattr(os, "O_DIRECT", 0)
    monkeypatch.setattr(os, "preadv", counted)
    monkeypatch.setattr(os, "pwrite", written)
    monkeypatch.setattr(_disk, "wwid", lambda device: "uuid.1")
    monkeypatch.setattr(_disk.RawDisk, "around_io", own_io)
    labels = _disk.DiskLabels(str(tmp_path / "disk"), "uuid.1")
    labels.read()
    labels.erase()
    labels.close()
    Record(Room((str(tmp_path / "disk"),), 0, 1 << 16)).write(b"clients")
    assert io_done([DATA]) == 0
    nvme.count(NAMESPACE, written=8)
    assert io_done([DATA]) == 8


def test_the_time_of_a_request_leaves_out_the_queue(sysfs: Sysfs) -> None:
    sysfs.add("block/sda/sda2", "8:2", partition=True)
    assert _io_stats.request_ms("8:2") is None
    (sysfs.root / "block/sda/sda2/stat").write_text("100 0 800 900 300 0 2400 50000 0 600 50900\n")
    assert _io_stats.request_ms("8:2") == 1.5


def test_a_device_with_requests_in_flight_shows_whether_it_completes_any(sysfs):
    sysfs.add("block/sda", DATA)

    def pending(*, in_flight, written=0, discards=0):
        (sysfs.root / "block/sda/stat").write_text(f"0 0 0 0 0 0 {written} 0 {in_flight} 0 0 {discards} 0 0 0 0 0\n")
        return _io_stats.pending_io([DATA])

    assert not pending(in_flight=0)
    assert pending(in_flight=1) & pending(in_flight=2)
    assert not pending(in_flight=1) & (pending(in_flight=1, written=8) | pending(in_flight=1, discards=1))


@pytest.mark.parametrize(
    ("top", "dead", "noticed"),
    [
        ("block/dm-2", "block/dm-2/slaves/dm-0/slaves/sda", True),
        (NAMESPACE, PATHS[0], True),
        ("block/md0", "block/md0/slaves/sda2", False),
    ],
)
def test_a_dead_path_is_noticed_while_another_one_completes_requests(sysfs, top, dead, noticed):
    sysfs.add(top, DATA)
    sysfs.add(dead)

    def pending(*, written, on_path=0, in_flight=1):
        (sysfs.root / top / "stat").write_text(f"0 0 0 0 0 0 {written} 0 {in_flight} 0 0 0\n")
        (sysfs.root / dead / "stat").write_text(f"0 0 0 0 {on_path} 0 0 0 1 0 0 0\n")
        return _io_stats.pending_io([DATA])

    assert bool(pending(written=8) & pending(written=16)) is noticed
    assert not pending(written=24) & pending(written=32, on_path=1)
    assert not pending(written=32, in_flight=0)
