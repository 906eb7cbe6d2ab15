"""When a scheduled snapshot is due, and which ones are kept. Pure. Periods begin in UTC, and weeks on Mondays."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime

from fs.mount.snapshots import made_unix_s

DEFAULT = "hourly=24,daily=14"
KEPT_MAX = 64
_SKEW_S = 3600
"""A snapshot that seems to be from a later time than this had a wrong clock, and does not hold up the next one."""


def _month(unix_s: int) -> int:
    day = datetime.fromtimestamp(unix_s, UTC)
    return day.year * 12 + day.month


_PERIODS: dict[str, Callable[[int], int]] = {
    "minutely": lambda unix_s: unix_s // 60,
    "hourly": lambda unix_s: unix_s // 3600,
    "daily": lambda unix_s: unix_s // 86400,
    "weekly": lambda unix_s: (unix_s // 86400 + 3) // 7,
    "monthly": _month,
}
_LENGTHS_S = {"minutely": 60, "hourly": 3600, "daily": 86400, "weekly": 7 * 86400, "monthly": 31 * 86400}


@dataclass(frozen=True, slots=True)
class SnapshotSchedule:
    counts: dict[str, int]

    @classmethod
    def parse(cls, text: str) -> SnapshotSchedule:
        """Raises ValueError."""
        counts: dict[str, int] = {}
        words = re.sub(r"\s*=\s*", "=", text.lower()).replace(",", " ").split()
        for word in words if words != ["none"] else ():
            found = re.fullmatch(rf"({'|'.join(_PERIODS)})=([0-9]{{1,6}})", word)
            if found is None:
                raise ValueError(f"{word!r:.60} is not PERIOD=NUMBER; the periods are {', '.join(_PERIODS)}")
            if found[1] in counts:
                raise ValueError(f"{found[1]} is given twice")
            counts[found[1]] = int(found[2])
        if sum(counts.values()) > KEPT_MAX:
            raise ValueError(f"a schedule can keep at most {KEPT_MAX} snapshots")
        return cls({period: counts[period] for period in _PERIODS if counts.get(period)})

    @property
    def stored(self) -> str:
        return ",".join(f"{period}={count}" for period, count in self.counts.items())

    @property
    def interval_s(self) -> int | None:
        """Returns the longest time between two snapshots, or None if there is no schedule."""
        return min((_LENGTHS_S[period] for period in self.counts), default=None)

    @property
    def reach_s(self) -> int:
        """Returns the age at which the oldest snapshot expires."""
        return max((count * _LENGTHS_S[period] for period, count in self.counts.items()), default=0)

    def is_due(self, last_unix_s: int, now_unix_s: int) -> bool:
        last = last_unix_s if last_unix_s < now_unix_s + _SKEW_S else 0
        return any(_PERIODS[period](now_unix_s) > _PERIODS[period](last) for period in self.counts)

    def expired(self, names: Iterable[str], resting_unix_s: int = 0) -> list[str]:
        """Takes the scheduled snapshots in the order of their creation. Each period keeps its first one. Only periods
        with a snapshot count, so neither an outage nor a wrong clock makes them all expire.

        While the schedule rests, the shortest of several periods expires by the clock, except for its newest one."""
        times, kept = {name: made_unix_s(name) for name in names}, set[str]()
        for period, count in self.counts.items():
            first: dict[int, str] = {}
            for name, unix_s in times.items():
                first.setdefault(_PERIODS[period](unix_s), name)
            last = list(first.values())[-count:]
            if len(self.counts) > 1 and _LENGTHS_S[period] == self.interval_s:
                last[:-1] = (name for name in last[:-1] if resting_unix_s - times[name] < count * _LENGTHS_S[period])
            kept.update(last)
        return [name for name in times if name not in kept] if self.counts else []
