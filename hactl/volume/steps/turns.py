"""Lets only a few volumes of a node start at the same time, and puts periodic work off meanwhile.

All of them share one Python interpreter. If many start at once, each is slow: hactld misses its keepalives, gates
expire before they open, and the restarts that follow keep the node overloaded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

TURN_S = 1.0
"""A start that takes longer on an idle CPU waits for its disk, so the next one begins beside it."""
EXTENSIONS = 2
"""A turn must end within the leader's `PROGRESS_MS`, even on a busy CPU."""
BUSY_S = 15.0
"""Periodic work is put off for at most this long."""


class Turns:
    """All methods run on the event loop. Volumes get their turns in the order in which they asked."""

    def __init__(self, at_once: int, cpu_s: Callable[[], float] = lambda: 0.0) -> None:
        """`cpu_s` returns the CPU time of this process."""
        self._free, self._cpu_s = asyncio.Semaphore(at_once), cpu_s
        self._timers: dict[object, asyncio.TimerHandle] = {}
        self._wanted = 0
        self._wanted_since_s = 0.0
        self._measured: tuple[float, float] | None = None
        self.cpu_share = 0.0
        """The share of one CPU that hactld has used between the last two calls of `measure`."""
        self.given = 0
        """How many turns have begun. It is the progress of a volume that waits for one."""

    @property
    def busy(self) -> bool:
        return self._wanted > 0 and asyncio.get_running_loop().time() < self._wanted_since_s + BUSY_S

    def measure(self, now_s: float) -> None:
        before, self._measured = self._measured, (now_s, self._cpu_s())
        if before is not None and now_s > before[0]:
            self.cpu_share = (self._measured[1] - before[1]) / (now_s - before[0])

    async def take(self, holder: object) -> None:
        self.end(holder)
        if not self._wanted:
            self._wanted_since_s = asyncio.get_running_loop().time()
        self._wanted += 1
        await self._free.acquire()
        self.given += 1
        self._extend(holder, EXTENSIONS)

    def _extend(self, holder: object, extensions: int) -> None:
        busy_from_s = self._cpu_s() + TURN_S / 2

        def expire() -> None:
            if extensions and self._cpu_s() > busy_from_s:
                self._extend(holder, extensions - 1)
            else:
                self.end(holder)

        self._timers[holder] = asyncio.get_running_loop().call_later(TURN_S, expire)

    def end(self, holder: object) -> None:
        if (timer := self._timers.pop(holder, None)) is not None:
            timer.cancel()
            self._wanted -= 1
            self._free.release()
