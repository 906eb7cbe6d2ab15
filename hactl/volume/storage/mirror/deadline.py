"""Finds the legs that miss their deadline, from samples of their I/O counters. Pure.

A leg is late if, for a whole deadline, it completes no read or no write that it has in flight, or if it is slow. Long
latencies alone prove nothing, because a healthy disk has them under a deep queue. A slow leg therefore also gets less
done than a rotating disk would. The whole queue waits at the slower of two legs, however small the difference is, so
the other leg must also need much less time for its work.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import NamedTuple

from fs.mount.mirror.model import LegIo

BUSY_SAMPLE_S, IDLE_SAMPLE_S = 0.15, 0.45
_GAP_S = 1.0
"""A longer gap between two samples counts as this much, because the whole host may have been paused."""
_REQUEST_S, _BYTES_PER_S = 0.025, 10e6
"""A healthy rotating disk is faster than this under any load."""
_BUSY_SHARE = 0.8
_LATENCY_SHARE = 0.2
"""Of the deadline. A slow leg needs more than this for the average request."""
FACTOR = 10
_EFFORT_FACTOR = 3
_REPORT_S = 2.5
"""A leg that delays clients is reported after this time, even though its deadline has not passed."""


class _Interval(NamedTuple):
    seconds: float
    before: LegIo
    after: LegIo

    def is_stuck(self, direction: int) -> bool:
        waiting = self.before.in_flight[direction] and self.after.in_flight[direction]
        return bool(waiting) and self.before.waited_ms[direction] == self.after.waited_ms[direction]

    @property
    def answered(self) -> bool:
        has_changed = self.before._replace(errors=self.after.errors) != self.after
        return self.before.waited_ms != self.after.waited_ms or (has_changed and not self.after.busy)


class _Pace(NamedTuple):
    stuck: bool
    lags: bool
    slow: bool
    """It lags, but still completes requests."""
    latency_s: float
    effort: float
    """The time for which it was busy, divided by the time that a rotating disk needs for the same requests."""
    answers: bool


class Lateness(NamedTuple):
    reason: str
    droppable: bool
    """Another complete leg has just shown that it is healthy."""


_LAGGING = Lateness("its requests take very long", droppable=False)


@dataclass(slots=True)
class LegDeadlines:
    late: dict[str, Lateness] = field(default_factory=dict)
    _windows: dict[str, deque[_Interval]] = field(default_factory=dict)
    _last: Mapping[str, LegIo] = field(default_factory=dict)
    _last_s: float = 0.0

    def is_due(self, now_s: float) -> bool:
        return now_s - self._last_s >= (BUSY_SAMPLE_S if any(io.busy for io in self._last.values()) else IDLE_SAMPLE_S)

    @property
    def is_idle(self) -> bool:
        """No leg can become late before it has requests in flight again."""
        recent = (window[-1].before for window in self._windows.values() if window)
        return not self.late and not any(io.busy for io in (*self._last.values(), *recent))

    def add(self, now_s: float, sample: Mapping[str, LegIo], complete: Collection[str], deadline_s: float) -> None:
        """`sample` has the legs that are attached and have not failed."""
        self._windows = {wwid: self._windows.get(wwid, deque()) for wwid in sample if wwid in self._last}
        for wwid, window in self._windows.items():
            window.append(_Interval(min(now_s - self._last_s, _GAP_S), self._last[wwid], sample[wwid]))
            while sum(interval.seconds for interval in window) - window[0].seconds >= deadline_s:
                window.popleft()
        self._last, self._last_s = sample, now_s
        self.late = self._judge(complete, deadline_s) if self._is_suspicious(deadline_s) else {}

    @property
    def erring(self) -> set[str]:
        """The legs that have just had an error while a read hangs at another one. That may be md's second attempt, and
        md reports the first leg as failed only after it."""
        windows = {wwid: window for wwid, window in self._windows.items() if window}
        hanging = {wwid for wwid, window in windows.items() if window[-1].is_stuck(0)}
        failed = (wwid for wwid, window in windows.items() if window[0].before.errors != window[-1].after.errors)
        return {wwid for wwid in failed if hanging - {wwid}}

    def to_probe(self, deadline_s: float) -> set[str]:
        """Returns the idle legs that must show whether they work, because another one is about to be late."""
        return {wwid for wwid, io in self._last.items() if not io.busy} if self._is_suspicious(deadline_s) else set()

    def _is_suspicious(self, deadline_s: float) -> bool:
        return any(_busy_s(window) >= min(deadline_s / 2, _REPORT_S) for window in self._windows.values())

    def _judge(self, complete: Collection[str], deadline_s: float) -> dict[str, Lateness]:
        paces = {wwid: _pace(list(window), deadline_s) for wwid, window in self._windows.items()}
        sick = {wwid: pace for wwid, pace in paces.items() if pace.stuck or pace.slow}
        others = {wwid: paces[wwid] for wwid in sorted(paces.keys() - sick) if wwid in complete and paces[wwid].answers}
        lagging = (wwid for wwid, window in self._windows.items() if _pace(_last(window, _REPORT_S), _REPORT_S).lags)
        late = dict.fromkeys(lagging, _LAGGING)
        for wwid, pace in sick.items():
            faster = [other for other in others if others[other].latency_s * FACTOR <= pace.latency_s]
            if pace.stuck:
                healthy = bool(faster) or any(other.effort <= 1 for other in others.values())
                late[wwid] = Lateness(f"no answer for {deadline_s:g} s", healthy)
            elif faster := [other for other in faster if others[other].effort * _EFFORT_FACTOR <= pace.effort]:
                factor = float(f"{pace.latency_s / others[faster[0]].latency_s:.2g}")
                late[wwid] = Lateness(f"{factor:.0f} times slower than leg {faster[0]}", True)
            else:
                late[wwid] = _LAGGING
        return late


def _last(window: Sequence[_Interval], seconds: float) -> list[_Interval]:
    totals = accumulate((interval.seconds for interval in reversed(window)), initial=0.0)
    return list(window)[-sum(total < seconds for total in totals) :]


def _busy_s(window: Sequence[_Interval]) -> float:
    return sum(interval.seconds for interval in window if interval.after.busy)


def _pace(window: Sequence[_Interval], deadline_s: float) -> _Pace:
    """Linux before 6.3 counts a request of device-mapper when it starts, so only its time shows a completion."""
    first, last, seconds = window[0].before, window[-1].after, sum(interval.seconds for interval in window)
    requests, busy_s = last.requests - first.requests, _busy_s(window)
    stuck = seconds >= deadline_s and any(all(each.is_stuck(direction) for each in window) for direction in (0, 1))
    sampled_s = sum(interval.seconds * sum(interval.after.in_flight) for interval in window)
    waited_s = max(sampled_s, (sum(last.waited_ms) - sum(first.waited_ms)) / 1000)
    latency_s = deadline_s if stuck else min(max(waited_s / max(requests, 1), 0.001), deadline_s)
    effort = busy_s / (max(requests, 1) * _REQUEST_S + (last.bytes - first.bytes) / _BYTES_PER_S)
    loaded = seconds >= deadline_s and first.busy and last.busy and busy_s >= seconds * _BUSY_SHARE
    recent = any(interval.answered for interval in window[len(window) // 2 :])
    lags = loaded and latency_s >= deadline_s * _LATENCY_SHARE and effort > 1
    # A leg that has shared most of the other one's stall proves nothing by the requests that it completed since.
    stalled_s = sum(interval.seconds for interval in window if interval.is_stuck(0) or interval.is_stuck(1))
    return _Pace(stuck, lags, lags and recent, latency_s, effort, answers=recent and stalled_s < seconds / 2)
