"""Whether this node can store its vote, which must be known before the vote is needed.

The state is written again whenever it has not been written for `PROBE_MS`. A refused write is retried and a hung one
does not return, so both show as a write that stays unanswered.
"""

from __future__ import annotations

from dataclasses import dataclass

PROBE_MS = 10_000
ANSWER_MS = 3000


@dataclass(slots=True, kw_only=True)
class Storing:
    next_probe_ms: int
    waiting_since_ms: int | None = None
    failing: bool = False

    def probe_due(self, now_ms: int) -> bool:
        return self.waiting_since_ms is None and now_ms >= self.next_probe_ms

    def asked(self, now_ms: int) -> None:
        if self.waiting_since_ms is None:
            self.waiting_since_ms = now_ms

    def answered(self, now_ms: int, *, newest: bool) -> None:
        self.waiting_since_ms = None if newest else now_ms
        self.next_probe_ms = now_ms + PROBE_MS

    def excuse(self, stall_ms: int) -> None:
        """The process did not run for this long, so the disk is not to blame."""
        if self.waiting_since_ms is not None and not self.failing:
            self.waiting_since_ms += stall_ms

    def overdue(self, now_ms: int, election_ms: int) -> bool:
        """A write that takes less than `election_ms` is still in time for an election."""
        return self.waiting_since_ms is not None and now_ms - self.waiting_since_ms >= max(ANSWER_MS, election_ms)
