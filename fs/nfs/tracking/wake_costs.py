"""Keeps idle clients on the record where waking them would cost too much (pure)."""

from __future__ import annotations

from collections.abc import Collection

from fs.nfs.tracking.dormancy import AUDIT_S

_WAKES_PER_S = 20
"""A site whose clients wake up more often always has one that is about to fall asleep, and gains nothing from the
writes. No client becomes dormant while the allowance, which may be saved up for `AUDIT_S`, is used up."""
SLOW_WAKE_S, SPARED_S, SPARED_MAX_S = 0.025, 5.0, 120.0
"""A client that waited this long for the record stays on it until it pauses for `SPARED_S`. Otherwise each of its
occasional requests would queue for a saturated disk. After `SPARED_MAX_S` the disk is tried again."""


class WakeCosts:
    def __init__(self, now_s: float) -> None:
        self._spent_until_s = now_s
        self._spared: dict[bytes, tuple[float, float]] = {}
        """When each client had its slow wake, and when it last came to a barrier."""

    def seen(self, names: Collection[bytes], now_s: float) -> None:
        self._spared |= {name: (self._spared[name][0], now_s) for name in self._spared.keys() & names}

    def spend(self, now_s: float) -> None:
        """Counts one write that wakes clients."""
        self._spent_until_s = min(max(self._spent_until_s, now_s - AUDIT_S) + 1 / _WAKES_PER_S, now_s + AUDIT_S)

    def woke(self, names: Collection[bytes], now_s: float, waited_s: float) -> None:
        if waited_s > SLOW_WAKE_S:
            self._spared |= dict.fromkeys(names, (now_s, now_s))

    def affordable(self, idle: frozenset[bytes], dormant: Collection[bytes], now_s: float) -> frozenset[bytes]:
        """Returns those of the idle clients that may become or stay dormant."""
        self._spared = {
            name: (woke_s, seen_s)
            for name, (woke_s, seen_s) in self._spared.items()
            if now_s < min(woke_s + SPARED_MAX_S, seen_s + SPARED_S)
        }
        return (idle.intersection(dormant) if now_s < self._spent_until_s else idle).difference(self._spared)
