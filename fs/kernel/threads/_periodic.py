"""Repeats the jobs that must keep their pace while hactld's event loop is busy: flushes, checkpoints and limits.

One thread keeps the time for all of them. Jobs with the same period are due at the same moments, and share one thread
of the pool unless one of them waits. A job is known by its name, so that it can outlive the object that started it.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from fs.kernel.threads._pool import POOL, run_together

_log = logging.getLogger(__name__)

_RETRY_S = 1.0
Step = Callable[[], float | None]
"""Returns the longest time until it must run again, or None if it need not run until it is woken."""


@dataclass(slots=True)
class _Job:
    step: Step
    due_s: float
    is_running: bool = False


class PeriodicJobs:
    """Any thread may call the methods."""

    def __init__(self) -> None:
        self._jobs: dict[str, _Job] = {}
        self._changed = threading.Condition()
        self._keeps_time = False

    def start(self, name: str, step: Step, first_s: float) -> None:
        """Does nothing if the job exists."""
        with self._changed:
            if not self._keeps_time:
                POOL.submit(self._keep_time)
            self._keeps_time = True
            self._jobs.setdefault(name, _Job(step, time.monotonic() + first_s))
            self._changed.notify_all()

    def wake(self, name: str) -> None:
        with self._changed:
            if job := self._jobs.get(name):
                job.due_s = 0.0
                self._changed.notify_all()

    def stop(self, name: str, *, wait: bool = True) -> None:
        """With `wait`, it returns only when a step in progress has ended, because that may keep a mount busy."""
        with self._changed:
            if (job := self._jobs.pop(name, None)) and wait:
                self._changed.wait_for(lambda: not job.is_running)

    def _keep_time(self) -> None:
        while due := self._await_due():
            run_together([partial(self._run, name, job) for name, job in due.items()])

    def _await_due(self) -> dict[str, _Job]:
        """Returns no job if none is left."""
        with self._changed:
            while self._jobs:
                now_s, resting = time.monotonic(), {name: job for name, job in self._jobs.items() if not job.is_running}
                if due := {name: job for name, job in resting.items() if job.due_s <= now_s}:
                    for job in due.values():
                        job.due_s, job.is_running = math.inf, True
                    return due
                next_s = min((job.due_s for job in resting.values()), default=math.inf)
                self._changed.wait(min(next_s - now_s, threading.TIMEOUT_MAX))
            self._keeps_time = False
            return {}

    def _run(self, name: str, job: _Job) -> None:
        try:
            period_s = job.step()
        except Exception:
            _log.exception("the job %s failed, and will be tried again", name)
            period_s = _RETRY_S
        with self._changed:
            if period_s is not None:
                job.due_s = min(job.due_s, period_s and (time.monotonic() // period_s + 1) * period_s)
            job.is_running = False
            self._changed.notify_all()


JOBS = PeriodicJobs()
