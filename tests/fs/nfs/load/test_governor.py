"""The governor and its helpers, with folders in the place of the kernel's files."""

from __future__ import annotations

import itertools
import shutil
import time

import pytest

from fs.kernel._host_settings import HOST
from fs.kernel.host_settings import CONNECTION_LIMIT
from fs.kernel.threads._periodic import JOBS
from fs.model import VolumeSpec
from fs.nfs._nfsd import Nfsd
from fs.nfs.load import _governor, _threads
from fs.nfs.load._governor import Governor
from fs.nfs.load._limit import ConnectionLimit
from fs.nfs.load._threads import NfsdThreads
from fs.nfs.load.pool import PoolPlan
from fs.nfs.load.statistics import NullWaits, parse_counters


class Proc:
    def __init__(self, path):
        self.path = path
        path.mkdir()
        (path / "meminfo").write_text("MemTotal: 1048576 kB\nMemAvailable: 524288 kB\n")
        self.spawn(100, "sh", "S")

    def spawn(self, pid, name, state):
        (self.path / str(pid)).mkdir()
        (self.path / f"{pid}/stat").write_text(f"{pid} ({name}) {state} 2 0 0\n")
        (self.path / "loadavg").write_text(f"0.00 0.00 0.00 1/70 {pid}\n")


class BusyServer(Nfsd):
    """Each of its threads is blocked."""

    def __init__(self, spec: VolumeSpec, proc: Proc) -> None:
        super().__init__(spec)
        self.run, self.proc, self.count, self.pids = proc.path.parent, proc, 0, itertools.count(101)

    def threads(self):
        return self.count

    def block_bytes(self):
        return 1 << 20

    def set_threads(self, count):
        for _ in range(count - self.count):
            self.proc.spawn(next(self.pids), "nfsd", "D")
        self.count = count


@pytest.fixture
def proc(tmp_path, monkeypatch):
    for module in (_threads, _governor):
        monkeypatch.setattr(module, "PROC", tmp_path / "proc")
    return Proc(tmp_path / "proc")


@pytest.fixture
def parameter(host):
    return host / CONNECTION_LIMIT.path


def test_a_full_pool_grows_and_is_limited_until_the_governor_stops(spec, proc, parameter, monkeypatch):
    monkeypatch.setattr(_governor, "HOST_LIMIT", ConnectionLimit(parameter.with_name("original")))
    server = BusyServer(spec, proc)
    governor = Governor(server, itertools.count().__next__)
    governor.start_threads(0)
    governor.start(server.count)
    deadline = time.monotonic() + 30
    while governor.load().limit != 4:
        assert time.monotonic() < deadline
        governor.probed(None)
        time.sleep(0.01)
    assert governor._job in JOBS._jobs
    assert (server.count, governor.load().busy, parameter.read_text()) == (31, 31, "4\n")
    governor.stop()
    assert (governor._job in JOBS._jobs, governor.load(), parameter.read_text()) == (False, None, "0\n")


@pytest.mark.parametrize(("look_in_s", "wait_s", "woken"), [(None, 0.01, True), (2.0, 0.01, False), (2.0, None, True)])
def test_a_late_reply_wakes_only_a_governor_that_is_not_watching(spec, proc, monkeypatch, look_in_s, wait_s, woken):
    monkeypatch.setattr(JOBS, "wake", (names := []).append)
    governor = Governor(BusyServer(spec, proc), int)
    governor._plan = PoolPlan(minimum=8, threads=8, look_in_s=look_in_s, alert_until_s=0, window_s=0, flowing_s=0)
    governor.probed(wait_s)
    assert bool(names) is woken


def test_only_the_servers_own_threads_count_also_after_a_restart(proc, tmp_path):
    proc.spawn(101, "nfsd", "D")
    with NfsdThreads(tmp_path / "ids").starting(first=True):
        for pid, name, state in [(102, "nfsd", "I"), (103, "lockd", "D"), (104, "nfsd", "D"), (105, "nfsd", "S")]:
            proc.spawn(pid, name, state)
    threads = NfsdThreads(tmp_path / "ids")
    assert threads.states() == (1, 1, 1)
    shutil.rmtree(proc.path / "104")
    assert threads.states() == (1, 0, 1)
    proc.spawn(104, "nfsd", "D")  # Another server got the ID.
    assert threads.states() == (1, 0, 1)


def test_threads_are_found_when_process_ids_wrap_around(proc, tmp_path):
    proc.spawn(32000, "nfsd", "D")
    threads = NfsdThreads(tmp_path / "ids")
    with threads.starting(first=True):
        proc.spawn(32767, "nfsd", "S")
        proc.spawn(300, "nfsd", "S")
    assert threads.states() == (2, 0, 0)


def test_the_lowest_limit_counts_and_the_administrators_value_returns(parameter):
    parameter.write_text("20\n")
    limit, seen = ConnectionLimit(parameter.with_name("original")), []
    for volume, wish in [("v1", None), ("v1", 60), ("v2", 8), ("v1", 4), ("v1", None)]:
        limit.wish(volume, wish)
        seen.append(int(parameter.read_text()))
    assert seen == [20, 20, 8, 4, 8]
    ConnectionLimit(parameter.with_name("original")).wish("v1", None)  # hactld was killed.
    assert (parameter.read_text(), parameter.with_name("original").exists()) == ("20\n", False)


def test_a_changed_limit_is_restored_only_while_a_volume_wishes_for_one(parameter):
    limit = ConnectionLimit(parameter.with_name("original"))
    for volume, wish, expected in [("v1", 8, 8), ("v2", 4, 4), ("v2", None, 8), ("v1", None, 50)]:
        limit.wish(volume, wish)
        parameter.write_text("50\n")
        HOST.restore()
        assert int(parameter.read_text()) == expected


def test_the_kernels_counters_are_read_by_operation_number():
    counters = parse_counters(f"io 5 7\nproc4 2 9 11\nproc4ops 76 {' '.join(map(str, range(76)))}\n")
    assert (counters.requests, counters.data_bytes) == (11, {"read": 5, "write": 7})
    assert (counters.operations["open"], counters.operations["read"]) == (18, 25 + 68)


def test_nfs3_calls_are_counted_with_the_operations_of_the_same_name():
    calls = " ".join(map(str, range(22)))
    counters = parse_counters(f"io 0 0\nproc3 22 {calls}\nproc4 2 9 1\nproc4ops 76{' 0' * 76}\n")
    assert (counters.requests, counters.operations["write"], counters.operations["readdir"]) == (232, 7, 16 + 17)


def test_a_wait_falls_into_the_first_bucket_that_holds_it():
    waits = NullWaits().added(0.001).added(0.03).added(9.0)
    assert (waits.counts, waits.total_s) == ((1, 0, 0, 1, 0, 0, 0, 1), pytest.approx(9.031))


def test_a_sample_is_skipped_only_if_too_few_requests_have_begun_to_crowd_the_pool():
    plan = PoolPlan.first(8, 8, 0)
    assert [plan.can_skip(busy, 1) for busy in (-1, 0, 5, 6)] == [False, True, True, False]
    assert not plan.can_skip(0, plan.alert_until_s) and not PoolPlan.first(8, 16, 0).can_skip(0, 1)
