"""Work that hactld repeats: an attempt that fails is logged, and a problem in `hactl status` until one succeeds.

Not for work that may leave state half changed when it fails (`Hactld.run` names it): its exception ends hactld, and the
next one starts from the records.
"""

from __future__ import annotations

import asyncio
import logging
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, TypeVar

from fs.kernel.threads._pool import POOL

_log = logging.getLogger(__name__)
_failed: ContextVar[set[str]] = ContextVar("what has failed within the jobs of one owner")
T = TypeVar("T")


def in_pool(call: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
    """Starts a blocking call. Unlike asyncio's own pool, this one cannot be used up by calls that hang."""
    return asyncio.get_running_loop().run_in_executor(POOL, call, *arguments)


@dataclass(slots=True)
class Background:
    failing: dict[str, str] = field(default_factory=dict)
    """What failed at its last attempt, and why."""
    progressed: Callable[[], None] = lambda: None
    """It is called whenever a job begins."""
    _tasks: set[asyncio.Task[Any]] = field(default_factory=set)

    def start(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        """Without waiting for it. (asyncio forgets a task that nothing refers to.)"""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    @contextmanager
    def attempt(self, what: str) -> Iterator[None]:
        """`what` names the work, as in "reading the witness"."""
        try:
            self.progressed()
            yield
        except Exception as wrong:
            *_, (frame, line) = traceback.walk_tb(wrong.__traceback__)
            why = f"{type(wrong).__name__}: {wrong}"
            if self.failing.get(what) != why:
                _log.warning("%s failed and will be tried again: %s (%s:%s)", what, why, frame.f_code.co_filename, line)
            self.failing[what] = why
            _failed.get(set()).add(what)
        else:
            if self.failing.pop(what, None) is not None:
                _log.info("%s works again", what)

    def problems(self) -> list[str]:
        return [f"{what} fails on this node: {why}" for what, why in sorted(self.failing.items())]


class JobOwner:
    """The daemon, a volume or a setting. Its jobs run from `open` until `close`."""

    def __init__(self, background: Background, *, is_open: bool = True) -> None:
        self.background, self.is_open = background, is_open
        self.jobs: list[Job] = []
        self.failed: set[str] = set()

    def open(self) -> None:
        """Runs every job for the first time."""
        self.is_open = True
        for job in self.jobs:
            job.wake()

    def close(self) -> None:
        """Cancels the jobs, and forgets their failures."""
        self.is_open = False
        for job in self.jobs:
            job.cancel()
        for what in self.failed:
            self.background.failing.pop(what, None)


class Job:
    """Work that runs when it is woken, and again `every_s` after each run. It never runs twice at a time: if it is
    woken while it runs, it runs once more.

    Each run is an `attempt` of `purpose`. A job without a purpose reports its failures itself. `every_s` may be a
    function, which returns None while the job has nothing to do."""

    def __init__(
        self,
        owner: JobOwner,
        purpose: str | None,
        run: Callable[[], Awaitable[None]],
        every_s: float | Callable[[], float | None] | None = None,
    ) -> None:
        self.purpose, self.every_s = purpose, every_s
        self._owner, self._work = owner, run
        self._task: asyncio.Task[object] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._is_due = False
        owner.jobs.append(self)

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    def _period_s(self) -> float | None:
        return self.every_s() if callable(self.every_s) else self.every_s

    def wake(self) -> None:
        self._is_due = True
        if not self.is_running and self._owner.is_open:
            self.cancel()
            self._task = self._owner.background.start(self._run())

    def resume(self) -> None:
        """Wakes a job that had nothing to do, if it has a period again."""
        if not self.is_running and self._timer is None and self._period_s() is not None:
            self.wake()

    async def _run(self) -> None:
        _failed.set(self._owner.failed)
        while self._is_due:
            self._is_due = False
            with self._owner.background.attempt(self.purpose) if self.purpose else nullcontext():
                await self._work()
        if (period_s := self._period_s()) is not None:
            self._timer = asyncio.get_running_loop().call_later(period_s, self.wake)

    def cancel(self) -> None:
        for pending in (self._task, self._timer):
            if pending is not None:
                pending.cancel()
        self._timer = None
