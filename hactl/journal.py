"""What hactld logs: it goes to the journal, and the last lines are kept for `hactl watch`."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections import deque
from collections.abc import Callable
from typing import Any

CRITICAL, ERROR, WARNING, NOTICE, INFO = "<2>", "<3>", "<4>", "<5>", "<6>"
"""A line may begin with its priority: a rule of our own is broken; clients are without their volume; somebody should
look; what an administrator may want to find later; the rest."""
KEPT = 12
_PRIORITIES = ((logging.CRITICAL, CRITICAL), (logging.ERROR, ERROR), (logging.WARNING, WARNING))


class Journal:
    """`say` is cheap, never blocks and never raises."""

    def __init__(self, log: Callable[[str], object], unix_ms: Callable[[], float]) -> None:
        self._log = log
        self._unix_ms = unix_ms
        self._lines: deque[dict[str, Any]] = deque(maxlen=KEPT)
        self._numbers = itertools.count(1)
        self._wake = asyncio.Event()

    def say(self, text: str) -> None:
        shown = text[3:] if text.startswith("<") else text
        self._lines.append({"number": next(self._numbers), "unix_ms": int(self._unix_ms()), "text": shown})
        wake, self._wake = self._wake, asyncio.Event()
        wake.set()
        with contextlib.suppress(OSError, ValueError):  # a full disk, or a log that nobody reads
            self._log(text)

    def last(self) -> list[dict[str, Any]]:
        return list(self._lines)

    async def changed(self, within_s: float) -> None:
        """Returns at the next line, or after that time."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._wake.wait(), within_s)


class JournalHandler(logging.Handler):
    """Passes records of `logging` to `log` with their priority.

    It runs on the thread that logs and does not involve the event loop, so `log` must be thread-safe and never block.
    """

    def __init__(self, log: Callable[[str], object]) -> None:
        super().__init__()
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        priority = next((mark for level, mark in _PRIORITIES if record.levelno >= level), INFO)
        with contextlib.suppress(OSError, ValueError):  # as in `Journal.say`
            self._log(priority + self.format(record))
