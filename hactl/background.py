"""Work that hactld repeats: an attempt that fails is logged, and a problem in `hactl status` until one succeeds.

Not for work that may leave state half changed when it fails (`Hactld.run` names it): its exception ends hactld, and the
next one starts from the records.
"""

from __future__ import annotations

import asyncio
import logging
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, TypeVar

from fs.kernel.threads._pool import POOL

_log = logging.getLogger(__name__)
_failed: ContextVar[set[str]] = ContextVar("what has failed within run_until")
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

    async def repeat(self, what: str, work: Callable[[], Awaitable[None]], every_s: float) -> None:
        """Forever."""
        while True:
            with self.attempt(what):
                await work()
            await asyncio.sleep(every_s)

    async def run_until(self, obsolete: asyncio.Event, work: Iterable[Coroutine[Any, Any, None]]) -> None:
        """Cancels the work when the event is set, forgets its failures, and clears the event."""
        _failed.set(failed := set[str]())
        tasks = [asyncio.create_task(part) for part in work]
        await obsolete.wait()
        obsolete.clear()
        for task in tasks:
            task.cancel()
        for what in failed:
            self.failing.pop(what, None)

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


class OnDemand:
    """Work that runs when it is woken, and never twice at a time. If it is woken while it runs, it runs once more."""

    def __init__(self, background: Background, work: Callable[[], Awaitable[None]]) -> None:
        self._background, self._work = background, work
        self._task: asyncio.Task[object] | None = None
        self._is_due = self._is_closed = False

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    def wake(self) -> None:
        self._is_due = True
        if not self.is_running and not self._is_closed:
            self._task = self._background.start(self._run())

    async def _run(self) -> None:
        while self._is_due:
            self._is_due = False
            await self._work()

    def close(self) -> None:
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()
