"""A call that hangs keeps only its own thread, and idle callers keep none."""

import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from fs.kernel.threads import _pool
from fs.kernel.threads._periodic import PeriodicJobs
from fs.kernel.threads._pool import CallQueue, ElasticPool, alongside, namespaces_of, run_together
from fs.shared import _libc


@pytest.fixture
def disk_answers():
    yield (event := threading.Event())
    event.set()


def test_a_queue_keeps_its_order_and_its_hung_call_delays_no_other_queue(disk_answers):
    done, hung = [], [CallQueue() for _ in range(100)]
    for queue in hung:
        queue.submit(disk_answers.wait)
    later = [hung[0].submit(done.append, number) for number in range(3)]
    assert CallQueue().submit(int, "7").result(30) == 7
    assert later[1].cancel() and not done
    disk_answers.set()
    later[2].result(30)
    assert done == [0, 2]
    with pytest.raises(ValueError, match="invalid literal"):
        hung[0].submit(int, "x").result(30)


def test_an_idle_thread_ends(monkeypatch):
    monkeypatch.setattr(_pool, "IDLE_S", 0.01)
    pool = ElasticPool()
    thread = pool.submit(threading.current_thread).result(30)
    thread.join(30)
    assert not thread.is_alive() and pool.submit(int, "7").result(30) == 7


def test_a_queue_works_again_after_no_thread_could_be_started(monkeypatch):
    def refuse(*call):
        raise RuntimeError("can't start new thread")

    queue = CallQueue()
    with monkeypatch.context() as shortage:
        shortage.setattr(_pool.POOL, "submit", refuse)
        with pytest.raises(RuntimeError):
            queue.submit(pytest.fail, "a refused call has run")
        assert run_together([int])[0].result(0) == 0
    assert queue.submit(int, "7").result(30) == 7


def test_short_calls_share_one_thread(monkeypatch):
    monkeypatch.setattr(_pool, "STALL_S", 60)
    assert len({future.result(0) for future in run_together([threading.get_ident] * 50)}) == 1
    assert run_together([]) == []


def test_calls_that_run_together_do_not_wait_for_those_that_hang(disk_answers):
    futures = run_together([disk_answers.wait] * 9 + [partial(int, "7"), disk_answers.wait])
    assert futures[9].result(30) == 7 and not any(future.done() for future in (*futures[:9], futures[10]))
    disk_answers.set()
    assert futures[0].result(30)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root for a UTS namespace")
def test_the_pool_stays_in_the_hosts_namespaces_unless_a_call_visits_others():
    pool = ElasticPool()

    def work():
        _libc.unshare(_libc.CLONE_NEWUTS)
        socket.sethostname("volume")
        worker_id = threading.get_native_id()

        def visit():
            before = socket.gethostname()
            with namespaces_of(worker_id, "uts"):
                inside = socket.gethostname()
            return before, inside, socket.gethostname()

        return pool.submit(visit).result(30), socket.gethostname()

    with ThreadPoolExecutor(1) as worker:
        assert worker.submit(work).result() == ((socket.gethostname(), "volume", socket.gethostname()), "volume")


def test_a_job_that_hangs_delays_only_its_own_end(disk_answers):
    jobs, steps, began = PeriodicJobs(), threading.Semaphore(0), []
    jobs.start("hung", lambda: began.append(1) or (disk_answers.wait() and 0.01), 0)
    jobs.start("other", lambda: steps.release() or 0.01, 0)
    assert all(steps.acquire(timeout=30) for _ in range(5))
    with ThreadPoolExecutor(1) as thread:
        stopping = thread.submit(jobs.stop, "hung")
        assert all(steps.acquire(timeout=30) for _ in range(5))
        assert began == [1] and not stopping.done()
        disk_answers.set()
    jobs.stop("other")


def test_a_resting_job_runs_when_it_is_woken_and_a_failed_one_is_repeated():
    jobs, steps, errors = PeriodicJobs(), threading.Semaphore(0), [OSError("no descriptor is free")]

    def step():
        if errors:
            raise errors.pop()
        steps.release()

    jobs.start("job", step, 0)
    assert steps.acquire(timeout=30) and not steps.acquire(timeout=0.1)
    jobs.wake("job")
    assert steps.acquire(timeout=30)
    jobs.stop("job")


def test_a_call_alongside_a_block_has_ended_afterwards_and_its_failure_is_raised():
    began, left, ended = threading.Event(), threading.Event(), []

    def call():
        began.set()
        assert left.wait(30)
        ended.append(True)
        raise OSError("the disk has failed")

    with pytest.raises(OSError, match="the disk has failed"), alongside(call):
        assert began.wait(30)
        left.set()
        raise ValueError
    assert ended
