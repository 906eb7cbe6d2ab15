"""A thread per volume that answers the kernel and repeats announcements while the volume's other threads block."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

_log = logging.getLogger(__name__)


class BackgroundThread:
    """Runs callbacks one at a time. They must be short; what they raise is logged."""

    def __init__(self, volume: str) -> None:
        self._loop = asyncio.new_event_loop()
        self._loop.set_exception_handler(
            lambda _, context: _log.error("volume=%s callback failed", volume, exc_info=context.get("exception"))
        )
        self._cancelled = 0
        self._thread = threading.Thread(target=self._loop.run_forever, name=f"fs-{volume}", daemon=True)
        self._thread.start()

    def watch(self, fd: int, readable: Callable[[], None]) -> None:
        self._loop.call_soon_threadsafe(self._loop.add_reader, fd, readable)

    def discard(self, *fds: int) -> None:
        """Closes watched descriptors, when no callback for them runs any more."""
        if fds:
            self.call(lambda: [self._loop.remove_reader(fd) for fd in fds])
        for fd in fds:
            os.close(fd)

    def call(self, callback: Callable[[], object]) -> None:
        """Returns after the callback, and so after all that the thread had begun before."""

        async def run() -> None:
            callback()

        self.submit(run()).result()

    def soon(self, callback: Callable[[], object]) -> None:
        self._loop.call_soon_threadsafe(callback)

    def submit(self, work: Coroutine[Any, Any, None]) -> Future[None]:
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def later(self, delay_ms: float, callback: Callable[[], object]) -> None:
        asked = self._cancelled

        def run() -> None:
            if asked == self._cancelled:
                callback()

        self._loop.call_soon_threadsafe(self._loop.call_later, delay_ms / 1000, run)

    def cancel_delayed(self) -> None:
        """No callback given to `later` begins after this."""
        self._cancelled += 1

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
