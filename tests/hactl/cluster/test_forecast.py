"""How long clients will stand still, from what is on record."""

from __future__ import annotations

from typing import Any

import pytest

from fs.mount.superblock import SuperBlock
from hactl.cluster.forecast import forecast, reclaimed
from hactl.cluster.messages import ClientCounts


def takeover(clients: int, states: int, reclaim_ms: float, *, opened_ms: float = 2000, back: int | None = None) -> Any:
    counts = ClientCounts(known=clients, back=clients if back is None else back, states=states)
    steps = [
        {"name": "detect", "start_unix_ms": 86_400e3, "end_unix_ms": 86_401e3, "detail": ""},  # the leader's clock
        {"name": "address", "start_unix_ms": opened_ms - 10, "end_unix_ms": opened_ms, "detail": ""},
        {
            "name": "reclaim",
            "start_unix_ms": opened_ms + 10,
            "end_unix_ms": opened_ms + reclaim_ms,
            "detail": reclaimed(counts),
        },
    ]
    return {"volume": "v1", "verdict": "serving", "stall_ms": opened_ms, "steps": steps}


def test_more_clients_take_longer_and_the_way_to_them_does_not() -> None:
    few = [takeover(10, 500, 300)]
    same, more = forecast(few, "v1", 10, 500), forecast(few, "v1", 100, 5000)
    assert same is not None and more is not None
    assert same.back_ms == pytest.approx(2300)
    assert more.opened_ms == 2000 and 4000 < more.back_ms < 5000


def test_the_takeovers_most_like_it_count() -> None:
    small, large = [takeover(1, 2, 900) for _ in range(9)], [takeover(200, 10_000, 3000) for _ in range(2)]
    found = forecast([*large, *small], "v1", 200, 10_000)
    assert found is not None and found.back_ms == pytest.approx(5000) and found.takeovers == 2


def test_nothing_is_forecast_from_other_volumes_planned_moves_and_takeovers_that_somebody_was_missing_from() -> None:
    missing, planned = takeover(3, 5, 10_000, back=2), takeover(3, 5, 30)
    del planned["steps"][0]
    assert forecast([missing, planned, {**takeover(3, 5, 30), "volume": "v2"}], "v1", 3, 5) is None


def test_a_full_journal_is_replayed_at_the_speed_of_the_largest_replay() -> None:
    block = SuperBlock(fstype="ext4", dirty=True, had_errors=False, journal_bytes=64 << 20)
    known = [takeover(3, 5, 30) for _ in range(3)]
    for each, (read_mib, took_ms) in zip(known, ((0, 40), (16, 200), (1, 50)), strict=True):
        detail = block.describe(read_mib << 20)
        each["steps"].append({"name": "replay", "start_unix_ms": 0, "end_unix_ms": took_ms, "detail": detail})
    found = forecast(known, "v1", 3, 5)
    assert found is not None and found.full_journal_ms == 800
