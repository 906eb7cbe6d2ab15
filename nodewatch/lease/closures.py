"""For how long a volume's NFS clients have been cut off from its nfsd.

nfsd runs on behind a closed gate, so its grace period and the NFS leases of its clients run out there. If the gate
opened after that, another client could take a lock whose owner was only waiting for the server. A closure of
`REGRACE_MS` therefore *expires* the gate, and only an nfsd with a new grace period makes it usable again.

Only the time in which the gate surely admitted requests counts as open. Closed periods add up until the gate has been
open for `RECOVERY_MS` without a break, because a client that retransmits can miss a short opening.
"""

from __future__ import annotations

from dataclasses import dataclass

from nodewatch.config.timing import FIRST_OPEN_MS, REGRACE_MS

RECOVERY_MS = 2500
"""TCP doubles its retransmission interval, so a client that has waited less than `REGRACE_MS` retries within this."""


@dataclass(slots=True, kw_only=True)
class Closure:
    """The default is a gate whose past is unknown, which counts as closed for too long."""

    earlier_ms: int = REGRACE_MS
    """The closed time that had added up at `opened_ms`."""
    opened_ms: int = 0
    closes_ms: int = 0
    """The newest open period. Its end is in the future while the gate admits requests."""

    def closed_ms(self, now_ms: int) -> int:
        recovered = min(now_ms, self.closes_ms) - self.opened_ms >= RECOVERY_MS
        return (0 if recovered else self.earlier_ms) + max(0, now_ms - self.closes_ms)

    def expired(self, now_ms: int) -> bool:
        return self.closed_ms(now_ms) >= REGRACE_MS

    def grace_began(self, began_ms: int) -> None:
        """Lets the gate expire no earlier than `FIRST_OPEN_MS` after this time. Repeating the call changes nothing."""
        at_ms = began_ms + FIRST_OPEN_MS - REGRACE_MS
        self.earlier_ms = min(self.earlier_ms, max(0, self.opened_ms - at_ms))
        self.opened_ms, self.closes_ms = max(self.opened_ms, at_ms), max(self.closes_ms, at_ms)

    def admit(self, now_ms: int, until_ms: int) -> None:
        if now_ms > self.closes_ms:
            self.earlier_ms, self.opened_ms = self.closed_ms(now_ms), now_ms
        self.closes_ms = max(now_ms, until_ms)

    def cut(self, now_ms: int) -> None:
        self.closes_ms = max(self.opened_ms, min(self.closes_ms, now_ms))

    def expire(self, now_ms: int) -> None:
        self.earlier_ms, self.opened_ms, self.closes_ms = REGRACE_MS, now_ms, now_ms

    def interrupt(self, from_ms: int, to_ms: int) -> None:
        """Counts this period as closed, whatever the kernel's deadline was."""
        until_ms = self.closes_ms
        self.cut(from_ms)
        if until_ms > to_ms:
            self.admit(to_ms, until_ms)
