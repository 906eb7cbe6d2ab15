"""Keeps the last lines of hactld's log for `hactl watch`."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections import deque

from hactl.protocol.status import LogLine

KEPT = 12


class RecentLog(logging.Handler):
    """Any thread may log. The other methods run on the event loop."""

    def __init__(self) -> None:
        super().__init__()
        self._lines: deque[LogLine] = deque(maxlen=KEPT)
        self._numbers = itertools.count(1)
        self._waiting: dict[asyncio.Event, asyncio.AbstractEventLoop] = {}

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = record.getMessage()
            self._lines.append(LogLine(number=next(self._numbers), unix_ms=int(record.created * 1000), text=text))
            for logged, loop in self._waiting.copy().items():
                loop.call_soon_threadsafe(logged.set)
        except Exception:
            self.handleError(record)

    def last(self) -> tuple[LogLine, ...]:
        return tuple(self._lines)

    async def changed(self, within_s: float) -> None:
        """Returns at the next line, or after that time."""
        logged = asyncio.Event()
        self._waiting[logged] = asyncio.get_running_loop()
        try:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(logged.wait(), within_s)
        finally:
            del self._waiting[logged]
