"""Work that is repeated goes on after an attempt that failed."""

from __future__ import annotations

import asyncio

from hactl.background import Background, Job, JobOwner


def test_a_failure_is_logged_once_and_is_a_problem_until_an_attempt_succeeds(caplog) -> None:
    background = Background()
    for _ in range(3):
        with background.attempt("reading the witness"):
            raise KeyError("epoch")
        assert background.problems() == ["reading the witness fails on this node: KeyError: 'epoch'"]
    assert len(caplog.messages) == 1 and "test_background.py:" in caplog.messages[0]
    with background.attempt("another work"):
        pass
    assert background.problems() != []
    with background.attempt("reading the witness"):
        pass
    assert background.problems() == [] and caplog.messages[1:] == ["reading the witness works again"]


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


def test_a_job_waits_for_its_owner_and_runs_once_more_if_it_is_woken_while_it_runs():
    async def play():
        owner, gate, runs = JobOwner(Background(), is_open=False), asyncio.Event(), []

        async def work():
            runs.append(1)
            await gate.wait()

        job = Job(owner, "working", work)
        job.wake()
        await settle()
        assert not runs
        owner.open()
        await settle()
        job.wake()
        job.wake()
        gate.set()
        await settle()
        assert len(runs) == 2 and not job.is_running

    asyncio.run(play())


def test_a_failing_job_is_repeated_until_its_owner_ends_and_its_problem_goes_with_it():
    async def play():
        owner, runs = JobOwner(Background()), asyncio.Queue()

        async def work():
            runs.put_nowait(1)
            raise OSError("no disk")

        Job(owner, "working", work, 0).wake()
        for _ in range(3):
            await runs.get()
        assert owner.background.problems() == ["working fails on this node: OSError: no disk"]
        owner.close()
        before = runs.qsize()
        await settle()
        assert (runs.qsize(), owner.background.problems()) == (before, [])

    asyncio.run(play())


def test_a_job_resumes_only_when_it_has_a_period_again_and_keeps_its_pace_then():
    async def play():
        periods, runs = [None], []

        async def work():
            runs.append(1)

        job = Job(JobOwner(Background()), "working", work, lambda: periods[-1])
        for period_s, expected in ((None, 0), (3600, 1), (3600, 1)):
            periods.append(period_s)
            job.resume()
            await settle()
            assert len(runs) == expected

    asyncio.run(play())
