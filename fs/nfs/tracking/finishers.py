"""Lets the last few clients of a grace period finish together (pure).

A client that has reclaimed its state sends its next open at once. If another client is a millisecond behind, nfsd
refuses that open, and Linux waits 100 ms before it tries again. nfsd asks the recorder before it replies to
RECLAIM_COMPLETE, so a late answer keeps the early client waiting only for as long as the others need.
"""

from __future__ import annotations

from fs.nfs.tracking.recorded import Recorded

WAIT_S = 0.08
"""This is less than the client's own delay. It is spent once in a grace period, also if the others never come."""
GROUP_MAX = 4
"""Each client that waits occupies an nfsd thread, and the others need threads to reclaim."""


class Finishers:
    """The replies that are held back in one grace period."""

    def __init__(self) -> None:
        self._replies: list[bytes] = []
        self._names: set[bytes] = set()
        self._until_s: float | None = None

    def wait_s(self, now_s: float) -> float | None:
        """After that time `pass_on` is to be called, even without replies."""
        return max(0.0, self._until_s - now_s) if self._replies and self._until_s is not None else None

    def pass_on(
        self, replies: list[bytes], old: Recorded, new: Recorded, now_s: float
    ) -> tuple[list[bytes], set[bytes]]:
        """Takes the replies that changed the record from `old` to `new`. Returns the replies to send now, and the
        clients that finish together with them."""
        finished = new.done.keys() - old.done.keys()
        awaited = len((new.before or {}).keys() - new.done.keys())
        only_reclaims = len(finished) == len(replies) and finished <= (new.before or {}).keys()
        few = len(self._replies) + len(replies) + awaited <= GROUP_MAX
        if awaited and only_reclaims and few and (self._until_s is None or now_s < self._until_s):
            if replies and self._until_s is None:
                self._until_s = now_s + WAIT_S
            self._replies += replies
            self._names |= finished
            return [], set()
        replies, names = [*self._replies, *replies], self._names | finished
        self._replies, self._names = [], set()
        return replies, names if new.before and not awaited and len(names) > 1 else set()
