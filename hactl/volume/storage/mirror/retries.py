"""Decides when a leg that was dropped is tried again. Pure.

Failures of a disk are counted in the label's annex, so they follow the volume. A lost connection is no failure of the
disk. It delays the next attempt if it recurs at once, but never keeps a leg out.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from fencing.acquisition.in_flight import SETTLE_S
from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.annex import LegFault

DELAYS_S = (SETTLE_S, 60, 240, 900)
"""Each begins when the leg takes labels again. After one more failure, the leg stays out."""
FORGIVEN_S = 3600
"""A leg that has been complete for this long starts again with the first delay."""
_FLAP_S, _FREE_FLAPS = 30.0, 3
_FLAP_DELAY_S, _FLAP_DELAY_MAX_S = 5, 300
FLAPPING = "its connection keeps failing"


def failed(label: Label, wwid: str, reason: str, unix_s: float, *, counts: bool = True) -> Label:
    before = label.annex.faults[wwid].failures if wwid in label.annex.faults else 0
    fault = LegFault(max(before + counts, 1), reason, int(unix_s), out=True)
    return members.noted(label, faults={**label.annex.faults, wwid: fault})


def reviewed(label: Label, unix_s: float) -> Label:
    """Notes the legs that are complete again, and forgets old failures. Without news, it returns the same label."""
    faults = {}
    for wwid, fault in label.annex.faults.items():
        if fault.out and wwid in members.having(label, members.COMPLETE):
            faults[wwid] = fault._replace(unix_s=int(unix_s), out=False)
        elif wwid in label.wwids and (fault.out or abs(unix_s - fault.unix_s) < FORGIVEN_S):
            faults[wwid] = fault
    return label if faults == label.annex.faults else members.noted(label, faults=faults)


def pardoned(label: Label, wwid: str) -> Label:
    return members.noted(label, faults={other: fault for other, fault in label.annex.faults.items() if other != wwid})


def stays_out(fault: LegFault) -> bool:
    return fault.out and fault.failures > len(DELAYS_S)


@dataclass(slots=True)
class LegRetries:
    """The delays that are running under this owner."""

    _back_s: dict[str, float] = field(default_factory=dict)
    _attached_s: dict[str, float] = field(default_factory=dict)
    _flaps: dict[str, int] = field(default_factory=dict)

    def attached(self, wwid: str, now_s: float) -> None:
        self._attached_s[wwid] = now_s
        self._back_s.pop(wwid, None)

    def disconnected(self, wwid: str, now_s: float) -> None:
        recent = wwid in self._attached_s and now_s - self._attached_s.pop(wwid) < _FLAP_S
        self._flaps[wwid] = self._flaps.get(wwid, 0) + 1 if recent else 0

    def pardon(self, wwid: str) -> None:
        self._flaps.pop(wwid, None)

    def is_flapping(self, wwid: str) -> bool:
        return self._flaps.get(wwid, 0) >= _FREE_FLAPS

    def due(self, label: Label, answering: Collection[str], now_s: float) -> list[str]:
        """Returns those of these detached legs whose delay has passed."""
        waited_s = {wwid: now_s - self._back_s.setdefault(wwid, now_s) for wwid in sorted(answering)}
        return [wwid for wwid, seconds in waited_s.items() if seconds >= self._delay_s(label, wwid)]

    def _delay_s(self, label: Label, wwid: str) -> float:
        fault = label.annex.faults.get(wwid)
        if fault and fault.out:
            return float("inf") if stays_out(fault) else DELAYS_S[fault.failures - 1]
        excess = self._flaps.get(wwid, 0) - _FREE_FLAPS
        return min(_FLAP_DELAY_S << excess, _FLAP_DELAY_MAX_S) if excess >= 0 else 0
