"""Node watch has the disks of served volumes read while hactld is silent."""

import os
from contextlib import closing
from multiprocessing import connection

import pytest

from nodewatch.liveness._reader import DiskReader
from nodewatch.liveness.disks import EVERY_MS, LATE_MS, DiskWatch, VolumeDisks


def reading(*, mirrored=False, waited_ms=0):
    """Both disks of v1 are being read since `LATE_MS`."""
    watch = DiskWatch()
    watch.volumes["v1"] = VolumeDisks(devices=("a", "b"), mirrored=mirrored, limit_ms=3000, waited_ms=waited_ms)
    watch.volumes["idle"] = VolumeDisks(devices=("c",), mirrored=False, limit_ms=3000)
    watch.beat(0)
    assert watch.to_read(LATE_MS - 1, ["v1"]) == ()
    assert watch.to_read(LATE_MS, ["v1"]) == ("a", "b")
    return watch


@pytest.mark.parametrize(("mirrored", "silent"), [(False, ("v1",)), (True, ())])
def test_a_set_needs_all_its_luns_and_a_mirror_one_leg(mirrored, silent):
    watch = reading(mirrored=mirrored)
    watch.read("a", good=True)
    assert watch.take_silent(LATE_MS + 2999) == ()
    assert watch.take_silent(LATE_MS + 3000) == silent


def test_a_mirror_is_silent_when_one_leg_fails_and_the_other_hangs():
    watch = reading(mirrored=True)
    watch.read("a", good=False)
    assert watch.to_read(LATE_MS + EVERY_MS, ["v1"]) == ("a",)
    assert watch.take_silent(LATE_MS + 3000) == ("v1",)
    assert watch.take_silent(LATE_MS + 3001) == ()


def test_a_failed_read_counts_at_once():
    watch = reading()
    watch.read("b", good=False)
    assert watch.take_silent(LATE_MS) == ("v1",)


def test_the_time_that_hactld_has_waited_counts_only_for_the_first_read():
    assert reading(waited_ms=1500).take_silent(LATE_MS + 1500) == ("v1",)
    watch = reading(waited_ms=1500)
    watch.read("a", good=True)
    watch.read("b", good=True)
    watch.to_read(5000, ["v1"])
    assert watch.take_silent(7999) == ()


def test_a_stall_of_node_watch_does_not_count_against_the_disks():
    watch = reading()
    watch.excuse(10_000)
    assert watch.take_silent(LATE_MS + 12_999) == ()


def test_a_device_that_hangs_delays_no_other_result(tmp_path):
    os.mkfifo(tmp_path / "hung")
    with closing(DiskReader(realtime=False)) as reader:
        reader.read((str(tmp_path / "hung"), str(tmp_path / "gone")))
        assert connection.wait([reader], 60)
        assert reader.take() == (str(tmp_path / "gone"), False)
