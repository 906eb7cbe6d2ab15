"""How long the space of a pool will last. Pure."""

from __future__ import annotations

import math
from dataclasses import dataclass
from itertools import islice, pairwise
from statistics import median, median_low

from fs.mount.thin.changes import DAY_S, HOUR_S, WINDOW_S, ChangeLog
from fs.mount.thin.space.rules import Space


@dataclass(frozen=True, slots=True, kw_only=True)
class SpaceForecast:
    """All count days, and may be infinite."""

    history: float
    """How far back the snapshots can reach."""
    until_removal: float
    until_full: float


def forecast(space: Space, log: ChangeLog, unix_s: int, *, reach: float, pinned: float) -> SpaceForecast | None:
    """The oldest snapshot is `reach` days old, and those that are protected now stay so for `pinned` days. Returns
    None until most of a day has been measured."""
    if not log.entries or (known_s := unix_s - log.entries[0].unix_s) < WINDOW_S:
        return None
    days = list(islice(log.days_before(unix_s - unix_s % HOUR_S), min(7, max(1, known_s // DAY_S))))
    change = median([*map(sum, days)] or [0])
    # A block that is rewritten every hour costs less once only daily snapshots are left.
    cost = min(change, space.held / (int(reach) - 1)) if reach >= 2 else change
    rates = [(new.blocks - old.blocks) * DAY_S / (new.unix_s - old.unix_s or 1) for old, new in pairwise(log.sizes)]
    growth = max(0.0, median_low(rates)) if len(rates) > 1 else 0.0  # The first copy of the data is no trend.
    spare = max(0, -space.shortfall)
    room = max(0, space.removable - space.shortfall)
    until_full = _days(room, growth + cost)
    return SpaceForecast(
        history=reach + _days(spare, cost),
        until_removal=_days(spare, growth + cost),
        until_full=until_full if until_full < pinned else max(pinned, _days(room, growth)),
    )


def _days(blocks: int, daily_blocks: float) -> float:
    return blocks / daily_blocks if daily_blocks > 0 else math.inf
