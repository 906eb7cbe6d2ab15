"""Finding an nfsd thread that hangs, and what may explain its wait."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from fs.health import _space
from fs.health._holds import hold_below
from fs.health._inspector import Inspector
from fs.health.faults import ServiceCheck, ServiceFault
from fs.nfs.load import _governor, _threads
from fs.nfs.load._governor import Governor
from fs.nfs.load.hangs import BusyThread, Hang, HangWatch


def watched(threads_at, seconds=12):
    watch = HangWatch()
    for now_s in range(100, 100 + seconds):
        if watch.is_due(now_s):
            watch = watch.after(threads_at(now_s), now_s, now_s)
    return watch.hang


STILL = BusyThread(blocked=True, switches=7)


def test_a_blocked_thread_hangs_only_if_it_does_not_run():
    assert watched(lambda now_s: {1: STILL}) == Hang(waited_s=11)
    assert watched(lambda now_s: {1: BusyThread(blocked=True, switches=now_s)}) is None
    assert watched(lambda now_s: {1: BusyThread(blocked=False, switches=7)}) is None


def test_only_a_thread_that_has_worked_all_the_time_may_hold_the_lock():
    def with_worker(idle_s):
        return lambda now_s: {1: STILL} | ({} if now_s == idle_s else {2: BusyThread(blocked=True, switches=now_s)})

    assert watched(with_worker(None)).behind_work
    assert not watched(with_worker(106)).behind_work


@pytest.fixture
def governor(spec, tmp_path, monkeypatch):
    """Its only thread is blocked. `clock.monotonic` is its time."""
    (tmp_path / "41").mkdir()
    (tmp_path / "41/stat").write_text("41 (nfsd) D 2")
    (tmp_path / "41/status").write_text("voluntary_ctxt_switches:\t5\nnonvoluntary_ctxt_switches:\t2\n")
    (tmp_path / "thread-ids").write_text("41")
    monkeypatch.setattr(_threads, "PROC", tmp_path)
    monkeypatch.setattr(_governor, "time", Mock())
    made = Governor(Mock(spec_set=["spec", "run"], run=tmp_path), lambda: 0)
    made._plan = Mock()
    return made


def hang_at(governor, now_s):
    _governor.time.monotonic.return_value = now_s
    return governor.find_hang()


@pytest.mark.parametrize(("frame", "upcall"), [("jbd2_log_wait_commit", False), ("cld_pipe_upcall", True)])
def test_a_thread_that_waits_for_the_recorder_is_in_an_upcall(governor, tmp_path, frame, upcall):
    (tmp_path / "41/stack").write_text(frame)
    assert [hang_at(governor, now_s) for now_s in (100, 106)] == [None, Hang(waited_s=6, upcall=upcall)]


def test_no_thread_is_read_while_no_request_arrives(governor, tmp_path):
    (tmp_path / "41/stat").write_text("41 (nfsd) I 2")
    governor._counters, governor._threads = Mock(return_value=Mock(requests=9)), Mock(wraps=governor._threads)
    assert not any(hang_at(governor, 100 + number / 2) for number in range(80))
    assert (governor._counters.call_count, governor._threads.busy.call_count) == (10, 1)


def test_nfsd_is_stopped_only_when_its_hung_thread_has_run(governor, tmp_path):
    hang_at(governor, 100), hang_at(governor, 106)
    states = iter("DDI")
    _governor.time.sleep.side_effect = lambda _: (tmp_path / "41/stat").write_text(f"41 (nfsd) {next(states)} 2")
    governor.outwait_hang()
    assert _governor.time.sleep.call_count == 3


def test_a_suspended_device_anywhere_below_the_file_system_is_a_hold(tmp_path, monkeypatch):
    monkeypatch.setattr(_space, "SYS_BLOCK", tmp_path)
    monkeypatch.setattr(_space._dm, "status", lambda name: None)
    for folder in ("md90/slaves", "dm-91/dm"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "md90/slaves/dm-91").symlink_to(tmp_path / "dm-91")
    (tmp_path / "dm-91/dm/name").write_text("leg\n")
    assert hold_below("/dev/md90") is None
    (tmp_path / "dm-91/dm/suspended").write_text("1\n")
    assert hold_below("/dev/md90") == "the device leg is suspended"


@pytest.mark.parametrize(
    ("hang", "pending", "expected"),
    [
        (Hang(waited_s=6), set(), (True, False)),
        (Hang(waited_s=6), {("sdb2", 1)}, (False, False)),
        (Hang(waited_s=6, behind_work=True), set(), (False, False)),
        (Hang(waited_s=6, upcall=True), set(), (True, True)),
    ],
)
def test_a_check_says_what_a_hung_thread_may_wait_for(spec, tmp_path, hang, pending, expected):
    inspector = Inspector(spec, Mock(path=tmp_path), None, None)
    inspector._pending = pending
    check = inspector._with_waits(ServiceCheck(), hang)
    assert (list(check.faults), check.hung_ms) == ([ServiceFault.NO_REPLY], 6000)
    assert (check.unexplained, check.held) == expected
