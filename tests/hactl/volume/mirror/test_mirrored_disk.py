"""The handover of a mirror. tests/lab/test_mirror.py has the real devices."""

import asyncio
import errno
import threading
from dataclasses import replace
from operator import methodcaller
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fencing.mirror.quorum import MirrorHandle, NoMajority
from hactl.volume.storage.fenced_disk import HandleLost
from hactl.volume.storage.mirror.disk import MirroredDisk
from hactl.volume.storage.mirror.keeper import Activity, MirrorKeeper
from tests.hactl.volume.test_storage import MIRROR


class Node:
    """Stands in for the file system, the array and the keeper, each of which may write to the legs."""

    def __init__(self):
        self.writers, self.busy = {"file system", "array", "keeper"}, False
        self.writing, self.admitted = threading.Event(), threading.Event()

    def damaged(self):
        return False

    def deactivate(self, force):
        assert "keeper" in self.writers, "nobody would release a held write"
        if self.busy:
            raise OSError(errno.EBUSY, "a process uses the mount")
        self.writers.remove("file system")

    def is_running(self):
        return "array" in self.writers

    def withdraw(self):
        assert "file system" not in self.writers

    def outdate_snapshots(self):
        assert self.writers == {"array", "keeper"}

    def stop(self):
        assert self.writers == {"array", "keeper"}
        self.writers.remove("array")

    def close(self):
        self.writers.remove("keeper")

    def assemble(self):
        pass

    def admit_first_writes(self, within_s):
        if self.writing.wait(60):
            self.admitted.set()


@pytest.fixture
def disk():
    async def make(node):
        unused = dict.fromkeys(("find", "identity", "records", "machine", "clock", "known", "listed", "open"))
        return MirroredDisk(volume="v1", site="", device=node, _keeper=node, **unused)

    return asyncio.run(make(Node()))


def test_a_sealed_mirror_writes_neither_data_nor_labels(disk):
    assert disk.seal(disk.device) and not disk.device.writers
    with pytest.raises(HandleLost):
        disk.update(lambda label: label)


def test_a_mirror_that_cannot_be_unmounted_stays_guarded(disk):
    disk.device.busy = True
    with pytest.raises(OSError, match="uses the mount"):
        disk.seal(disk.device)
    assert disk.keeper.writers == {"file system", "array", "keeper"}


@pytest.mark.parametrize(
    ("step", "stop"), [(methodcaller("seal", Mock()), "stop"), (MirroredDisk.disassemble, "disassemble")]
)
def test_snapshots_are_outdated_before_md_stops(disk, step, stop):
    calls = Mock()
    disk._keeper, disk.device = calls.keeper, calls.device
    step(disk)
    names = [call[0] for call in calls.method_calls]
    assert names.index("keeper.outdate_snapshots") < names.index(f"device.{stop}")


@pytest.mark.parametrize(("answering", "commits", "why"), [(1, 0, "too few of its disks answer"), (3, 1, "no answer")])
def test_the_marks_are_kept_if_the_closing_labels_fail(caplog, answering, commits, why):
    label, device = replace(MIRROR, states=("complete", "complete", "witness")), Mock()
    handle = Mock(proposed=label, answering=label.wwids[:answering], refusing=frozenset(), lost=None, takers=set)
    handle.ports.clock = float
    handle.commit.side_effect = NoMajority("no answer", device=label.volume)
    unused = dict.fromkeys(("disk", "abort", "hold_reads", "writes_ended"), Mock())
    MirrorKeeper(handle=handle, device=device, proposing=threading.Lock(), **unused).outdate_snapshots()
    assert handle.commit.call_count == commits and f"its closing labels are unconfirmed: {why}" in caplog.text
    device.copier.freeze_marks.assert_called_once_with(set(label.wwids[:2]))


def test_the_first_write_does_not_wait_for_the_periodic_guard(disk):
    disk.keeper.handle = SimpleNamespace(proposed=SimpleNamespace(wwids=()))
    disk.assemble()
    disk.device.writing.set()
    assert disk.device.admitted.wait(30)


@pytest.mark.parametrize(("is_idle", "commits", "is_busy"), [(True, 1, False), (False, 1, True), (True, 2, True)])
def test_only_the_heartbeat_of_an_idle_mirror_needs_no_look_at_its_copies(disk, is_idle, commits, is_busy):
    keeper = disk._keeper = Mock(activity=Activity.QUIET, **{"rescue.found": ()})
    keeper.handle.proposed = SimpleNamespace(seq=7)
    keeper.guard = lambda heartbeat: setattr(keeper.handle, "proposed", SimpleNamespace(seq=7 + commits))
    disk._comparisons, disk._tended = Mock(is_idle=True), keeper.handle.proposed
    disk.guard(keeper, heartbeat=True, is_idle=is_idle)
    assert disk.activity is (Activity.BUSY if is_busy else Activity.QUIET)


def test_a_member_that_is_still_writing_the_label_causes_no_polling():
    label = replace(MIRROR, states=("complete", "complete", "witness"))
    late, *others = label.wwids
    handle = MirrorHandle(key=Mock(), ports=Mock(clock=float), proposed=label, answering=frozenset(label.wwids))
    handle._results = dict.fromkeys(others, label)
    unused = dict.fromkeys(("disk", "proposing", "abort", "hold_reads", "writes_ended"), Mock())
    keeper = MirrorKeeper(handle=handle, device=Mock(), _guarded=label, _has_committed=True, **unused)
    assert keeper.activity is Activity.BUSY and not keeper.awaits_a_label
    handle._writing.add(late)
    assert keeper.activity is Activity.QUIET and keeper.awaits_a_label
    handle.answering = frozenset(others)
    assert keeper.activity is Activity.WAITING


def test_the_keys_of_a_disk_that_has_returned_are_read_from_its_new_device_and_the_old_one_is_closed(disk, tmp_path):
    opened, listed = [], {"naa.of-another-volume": tmp_path}

    def open_device(devices):
        opened.append(lun := Mock(wwid=min(devices)))
        return (lun,)

    disk.listed, disk.open, disk.known = lambda: listed, open_device, lambda: MIRROR
    for name in ("sdb", "sdk"):
        listed[MIRROR.wwids[0]] = device = tmp_path / name
        device.touch()
        assert disk.registrations() == [(opened[-1], opened[-1].port.read())]
    disk._close_departed(MIRROR)
    assert [lun.close.call_count for lun in opened] == [1, 0]
    opened[1].port.read.side_effect = OSError(errno.EIO, "no path")
    with pytest.raises(OSError, match="no path"):
        disk.registrations()
