"""A thread for files that no volume depends on: if a disk that hangs blocked the event loop, the node would lose its
volumes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import TypeVar

from fs.kernel.threads._pool import CallQueue
from hactl.errors import HaError

_log = logging.getLogger(__name__)

T = TypeVar("T")
WAITING_MAX = 256
ANSWER_S = 5.0


class FileThread:
    """Calls run one after the other, in order."""

    def __init__(self) -> None:
        self._queue = CallQueue()
        self._waiting = 0

    def write(self, what: str, call: Callable[[], object]) -> None:
        """Returns at once. Errors are logged."""

        def ended(done: asyncio.Future[object]) -> None:
            if not done.cancelled() and done.exception() is not None:
                _log.warning("%s not written: %s", what, done.exception())

        try:
            self._start(call).add_done_callback(ended)
        except HaError as full:
            _log.warning("%s not written: %s", what, full)

    async def result(self, call: Callable[[], T]) -> T:
        """What the call returns or raises. HaError if it takes too long; it then continues in the background."""
        done = self._start(call)
        await asyncio.wait({done}, timeout=ANSWER_S)
        if not done.done():
            raise HaError(f"the disk with /var/lib/hactl did not answer within {ANSWER_S:g} s; check it")
        return done.result()

    def _start(self, call: Callable[[], T]) -> asyncio.Future[T]:
        if self._waiting >= WAITING_MAX:
            raise HaError(f"{self._waiting} reads and writes are waiting for a disk that does not answer")
        self._waiting += 1
        done = asyncio.get_running_loop().run_in_executor(self._queue, call)
        done.add_done_callback(self._ended)
        return done

    def _ended(self, done: asyncio.Future[T]) -> None:
        self._waiting -= 1
        if not done.cancelled():
            done.exception()  # else asyncio logs one that nobody waits for
