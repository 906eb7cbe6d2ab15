"""Slows down a volume that fails again and again. Pure.

Each node counts its own failures with a volume, and is not ready for it for a time that grows. The leader needs no
memory for this, so the back-off survives an election. A node that dies or loses its network is not counted: that says
nothing about the volume, and its failover is never delayed.
"""

from __future__ import annotations

from dataclasses import dataclass

FREE_FAILURES = 1
PAUSE_MS, PAUSE_MAX_MS = 5000, 120_000
SHOWN_MS = 60_000
"""The cause stays in the status this long after the pause, so it is always there while the failures continue."""
FORGET_MS = 600_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Backoff:
    failures: int = 0
    last_ms: int = 0
    cause: str = ""

    def failed(self, cause: str, now_ms: int) -> Backoff:
        earlier = self.failures if now_ms - self.last_ms < FORGET_MS else 0
        return Backoff(failures=earlier + 1, last_ms=now_ms, cause=cause)

    @property
    def pause_ms(self) -> int:
        excess = self.failures - FREE_FAILURES
        return min(PAUSE_MS << min(excess - 1, 8), PAUSE_MAX_MS) if excess > 0 else 0

    def blocker(self, now_ms: int) -> str | None:
        """Why this node does not take the volume now."""
        if now_ms - self.last_ms >= self.pause_ms:
            return None
        return f"it waits {self.pause_ms // 1000} s after {self.failures} failures in a row; last cause: {self.cause}"

    def recurring(self, now_ms: int) -> str | None:
        """The cause of failures that recur, for as long as they do."""
        if not self.pause_ms or now_ms - self.last_ms >= self.pause_ms + SHOWN_MS:
            return None
        return f"the volume failed here {self.failures} times in a row; last cause: {self.cause}"
