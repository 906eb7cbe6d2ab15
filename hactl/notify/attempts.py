"""Decides when one channel tries to deliver, and when it stops repeating itself. Pure.

There is no queue. Each attempt has a new message with all that is due, so no message waits behind another one.

- A message that has certainly not arrived is tried again until it does.
- A message that may have arrived is repeated only after each time in `REPEAT_S`.
- Further news ends the wait for the next attempt. A new problem also ends the wait for a slow server.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from hactl.notify.policy import News
from hactl.notify.requests import Delivery

RETRY_S, RETRY_MAX_S = 10.0, 300.0
REPEAT_S = (300.0, 3600.0)
SLOW_S = 100.0
GREYLIST_S = 900.0
"""A server may defer a mail for this long before that is a problem."""


@dataclass(slots=True)
class Attempts:
    """Each call of `begin` is followed by `end`, unless the next `begin` abandons that attempt."""

    next_s: float = 0.0
    unconfirmed: int = 0
    """How many copies may have arrived."""
    _retry_s: float = 0.0
    _began_s: float | None = None
    _deferred_since_s: float | None = None
    _problems: set[str] = field(default_factory=set)
    _others: set[str] = field(default_factory=set)
    """These two have the news that the attempts have covered since the last delivery."""

    def is_due(self, news: News, now_s: float) -> bool:
        has_problem = not self._problems.issuperset(news.begun)
        if self._began_s is not None:
            return has_problem and now_s - self._began_s >= SLOW_S
        return has_problem or not self._others.issuperset(_others(news)) or now_s >= self.next_s

    def begin(self, news: News, now_s: float) -> None:
        if not self._problems.issuperset(news.begun):
            self.unconfirmed = 0
        self._problems.update(news.begun)
        self._others.update(_others(news))
        self._began_s = now_s

    def end(self, delivery: Delivery, now_s: float) -> bool:
        """Returns whether the news counts as reported."""
        self._began_s = None
        if not delivery.deferred:
            self._deferred_since_s = None
        elif self._deferred_since_s is None:
            self._deferred_since_s = now_s
        self.unconfirmed += delivery.unconfirmed
        if delivery.accepted or self.unconfirmed > len(REPEAT_S):
            self.unconfirmed, self._problems, self._others = 0, set(), set()
            self._retry_s = self.next_s = 0.0
            return True
        self._retry_s = min(max(RETRY_S, 2 * self._retry_s), RETRY_MAX_S)
        self.next_s = now_s + (REPEAT_S[self.unconfirmed - 1] if delivery.unconfirmed else self._retry_s)
        return False

    def is_greylisted(self, now_s: float) -> bool:
        return self._deferred_since_s is not None and now_s - self._deferred_since_s < GREYLIST_S


def _others(news: News) -> set[str]:
    return {*news.resolved, *(entry.id for entry in news.failovers)}
