"""Counts takeovers and the durations of their steps. hactl-metrics turns the counts into metrics. Pure."""

from __future__ import annotations

import math
from collections import Counter, defaultdict

from hactl.protocol.history import HistoryEntry
from hactl.protocol.metrics import PlainMetric

BUCKETS_S = (0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 3.0, 5.0, 10.0, 30.0, 120.0)
OUTCOME = ("volume", "cause", "result")
_BOUNDS_S = {str(bound_s): bound_s for bound_s in BUCKETS_S} | {"+Inf": math.inf}


class TakeoverCounts:
    """Every takeover that this hactld learns of when it ends, on whichever node."""

    def __init__(self) -> None:
        self._ended = Counter[tuple[str, str, str]]()
        self._steps = defaultdict[tuple[str, str], Counter[str]](Counter)
        self._sums_s = defaultdict[tuple[str, str], float](float)

    def add(self, takeover: HistoryEntry) -> None:
        self._ended[takeover.volume, cause_of(takeover), takeover.verdict] += 1
        for step in takeover.steps:
            took_s = max(step.end_unix_ms - step.start_unix_ms, 0) / 1000
            self._steps[takeover.volume, step.name].update(le for le, bound_s in _BOUNDS_S.items() if took_s <= bound_s)
            self._sums_s[takeover.volume, step.name] += took_s

    def families(self) -> tuple[PlainMetric, PlainMetric]:
        ended = [(dict(zip(OUTCOME, key, strict=True)), float(count), "") for key, count in self._ended.items()]
        steps = []
        for (volume, step), buckets in self._steps.items():
            labels = {"volume": volume, "step": step}
            steps += [({**labels, "le": le}, float(buckets[le]), "_bucket") for le in _BOUNDS_S]
            steps += [(labels, float(buckets["+Inf"]), "_count"), (labels, self._sums_s[volume, step], "_sum")]
        what = "failovers and planned moves"
        return (
            ("hactl_takeovers_total", "counter", f"Number of {what} that ended since hactld started", ended),
            ("hactl_takeover_step_seconds", "histogram", f"Duration of each step of {what}", steps),
        )


def cause_of(takeover: HistoryEntry) -> str:
    """Why another node was to take the volume. "start": it had no server, or was stopped; "move": an administrator or
    an exercise wanted it elsewhere."""
    steps = {step.name for step in takeover.steps}
    if not takeover.from_:
        return "start"
    if "leave" in steps and not takeover.after_fault:
        return "move"
    return "failure" if takeover.after_fault or "detect" in steps else "start"
