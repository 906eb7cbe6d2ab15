"""Carries the short blocking calls of many volumes to the pool together, and their results back."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

from fs.kernel.threads._pool import run_together
from hactl.background import in_pool

T = TypeVar("T")


class CallBatch:
    """The calls of one turn of the event loop wake one thread, and wake the loop once. One that hangs delays the others
    by a moment, and only its own caller waits for it."""

    def __init__(self) -> None:
        self._calls: list[Callable[[], Any]] = []
        self._running: asyncio.Task[list[Future[Any]]] | None = None

    async def __call__(self, call: Callable[[], T]) -> T:
        running = self._running = self._running or asyncio.create_task(self._run())
        index = len(self._calls)
        self._calls.append(call)
        future: Future[T] = (await asyncio.shield(running))[index]
        return future.result() if future.done() else await asyncio.wrap_future(future)

    async def _run(self) -> list[Future[Any]]:
        calls, self._calls, self._running = self._calls, [], None
        return await in_pool(run_together, calls)
