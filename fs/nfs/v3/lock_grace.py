"""How long lockd waits for NFSv3 clients to reclaim their locks (pure). A client never says that it is done.

The grace period lasts until `RECLAIM_S` after the last acknowledgement of a notification, and until `QUIET_S` after the
number of locks last changed. For a host that does not acknowledge, it lasts `grace_s`.
"""

from __future__ import annotations

from typing import NamedTuple

from fs.nfs.grace import QUIET_S
from fs.nfs.v3.monitored import StatdReport

RECLAIM_S = 10.0
"""A Linux client may need two attempts to connect to lockd, and waits 3 s before each."""


class LockGrace(NamedTuple):
    """One grace period of lockd, from the moment when the floating IP was opened."""

    opened_s: float
    locks: int = 0
    progress_s: float = 0.0

    def with_locks(self, locks: int, now_s: float) -> LockGrace:
        return self if locks == self.locks else self._replace(locks=locks, progress_s=now_s)

    def ends_s(self, report: StatdReport, grace_s: int) -> float:
        waited_s = self.opened_s + (grace_s if report.silent else RECLAIM_S)
        return max(waited_s, report.acknowledged_s + RECLAIM_S, self.progress_s + QUIET_S)
