"""How long clients will stand still, from what is on record."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fs.mount.superblock import SuperBlock
from hactl.cluster.history.forecast import RecentReplays, forecast, reclaimed
from hactl.cluster.messages import ClientCounts
from hactl.protocol.history import HistoryEntry, TimedStep


def step(name: str, start_ms: float, end_ms: float, detail: str = "") -> TimedStep:
    return TimedStep(name=name, node="n2", start_unix_ms=start_ms, end_unix_ms=end_ms, detail=detail)


def takeover(clients: int, states: int, reclaim_ms: float, *, back: int | None = None) -> HistoryEntry:
    counts = ClientCounts(known=clients, back=clients if back is None else back, states=states)
    steps = (
        step("detect", 86_400e3, 86_401e3),  # the leader's clock
        step("address", 1990, 2000),
        step("reclaim", 2010, 2000 + reclaim_ms, reclaimed(counts)),
    )
    return HistoryEntry(
        id="1", kind="takeover", unix_ms=0, cause="", volume="v1", verdict="serving", stall_ms=2000, steps=steps
    )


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


def test_the_backup_nodes_own_takeovers_count_if_it_has_similar_ones() -> None:
    slow, fast = replace(takeover(200, 10_000, 5000), to="n2"), replace(takeover(200, 10_000, 3000), to="n1")
    known = [slow, fast, fast, replace(takeover(1, 2, 900), to="n3")]
    found = {node: forecast(known, "v1", 200, 10_000, backup=node).back_ms for node in ("n1", "n2", "n3")}
    assert found == pytest.approx({"n1": 5000, "n2": 7000, "n3": 5000})


def test_nothing_is_forecast_from_other_volumes_planned_moves_and_takeovers_that_somebody_was_missing_from() -> None:
    missing, planned = takeover(3, 5, 10_000, back=2), takeover(3, 5, 30)
    planned = replace(planned, steps=planned.steps[1:])
    assert forecast([missing, planned, replace(takeover(3, 5, 30), volume="v2")], "v1", 3, 5) is None


def test_a_full_journal_is_replayed_at_the_speed_of_the_largest_replay() -> None:
    block = SuperBlock(fstype="ext4", dirty=True, had_errors=False, journal_bytes=64 << 20)
    one = takeover(3, 5, 30)
    known = [
        replace(one, steps=(*one.steps, step("replay", 0, took_ms, block.describe(read_mib << 20))))
        for read_mib, took_ms in ((0, 40), (16, 200), (1, 50))
    ]
    found = forecast(known, "v1", 3, 5)
    assert found is not None and found.full_journal_ms == 800


def test_the_primarys_estimate_replaces_the_replays_on_record() -> None:
    one = takeover(3, 5, 30)
    crashed = replace(one, steps=(*one.steps, step("replay", 0, 900, "journal replayed (4096 of 65536 KiB)")))
    moved = replace(one, steps=(step("mount", 0, 40, "clean"),))
    found = forecast([crashed, moved], "v1", 3, 5, replay_ms=100)
    assert found is not None and (found.opened_ms, found.full_journal_ms) == (2000 - 900 + 40 + 100, 0)


def test_the_expected_replay_follows_the_recent_load() -> None:
    recent = RecentReplays().add(0).add(204)
    assert (RecentReplays().expected_ms, recent.expected_ms, recent.add(None).expected_ms) == (None, 100, None)
    for _ in range(15):
        recent = recent.add(0)
    assert recent.expected_ms == 0
