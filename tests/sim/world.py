"""Virtual time, the queue of future events, random numbers and the log. Everything else of a run refers to a World.

True time is a float in milliseconds that only the simulation knows. Simulated processes read the clock of their host.
"""

from __future__ import annotations

import heapq
import random
from collections import deque
from collections.abc import Callable
from typing import Any

Action = Callable[[], None]


class Violation(AssertionError):
    """The code under test broke a promise."""

    def __init__(self, what: str, story: list[str]) -> None:
        super().__init__("\n".join([what, *story]))
        self.what = what


class World:
    """`trace` keeps the whole log, not only its end."""

    def __init__(self, seed: int, *, trace: bool = False) -> None:
        self.seed = seed
        self.random = random.Random(seed)
        self.now = 0.0
        self.events = 0
        self.current: Any = None
        """The process whose code runs now (`process.Process`)."""
        self.graveyard: list[object] = []
        """Objects of dead processes: kept, so that the garbage collector runs none of their code during a run."""
        self.over = False
        self._violation: Violation | None = None
        self._log: deque[tuple[float, str, str]] = deque(maxlen=None if trace else 150)
        self._queue: list[tuple[float, int, Action]] = []
        self._count = 0

    def at(self, when: float, action: Action) -> None:
        """Actions of the same time run in the order of these calls."""
        self._count += 1
        heapq.heappush(self._queue, (when, self._count, action))

    def after(self, delay_ms: float, action: Action) -> None:
        self._count += 1
        heapq.heappush(self._queue, (self.now + delay_ms, self._count, action))

    def run_until(self, when: float) -> None:
        queue = self._queue
        while queue and queue[0][0] <= when:
            self.now, _, action = heapq.heappop(queue)
            self.events += 1
            action()
            if self._violation is not None:
                raise self._violation
        self.now = when

    def chance(self, probability: float) -> bool:
        return probability > 0 and self.random.random() < probability

    def note(self, who: str, text: str) -> None:
        self._log.append((self.now, who, text))

    def story(self) -> list[str]:
        return [f"{when:10.2f} {who:<4} {text}" for when, who, text in self._log]

    def fail(self, what: str) -> None:
        """Ends the run, even if the code under test catches the exception."""
        if self._violation is None:
            self._violation = Violation(f"at {self.now:.2f} ms: {what}", self.story())
        raise self._violation
