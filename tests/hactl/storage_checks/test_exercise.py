"""The rules of the exercise: when it is due, whether a swap may begin, and what came of it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from hactl.cluster import placement
from hactl.storage_checks.exercise import (
    GOOD,
    SWAP_MS,
    ExerciseRecord,
    Swap,
    next_swap,
    occasion,
    outcome,
)
from nodewatch.config.cluster import ConfigError
from nodewatch.config.parser import parse_config
from tests.hactl.cluster.examples import Leading, facts, node, volume
from tests.hactl.storage_checks.examples import NOW, at, config, result, served
from tests.nodewatch.examples import GOOD as FILE


@pytest.mark.parametrize(
    ("window", "when", "expected"),
    [
        ("Sun 03:00-04:00", "2026-11-22T03:00", "2026-11-22"),
        ("Sun 03:00-04:00", "2026-11-22T03:59", "2026-11-22"),
        ("Sun 03:00-04:00", "2026-11-22T04:00", ""),
        ("Sun 03:00-04:00", "2026-11-22T02:59", ""),
        ("Sun 03:00-04:00", "2026-11-23T03:30", ""),
        ("Mon,Thu 22:30-00:30", "2026-11-23T22:30", "2026-11-23"),
        ("Mon,Thu 22:30-00:30", "2026-11-24T00:29", "2026-11-23"),
        ("Mon,Thu 22:30-00:30", "2026-11-23T00:10", ""),
        ("daily 02:00-02:20", "2026-11-24T02:10", "2026-11-24"),
    ],
)
def test_a_window_is_open_at_its_times_and_named_by_the_day_on_which_it_began(
    window: str, when: str, expected: str
) -> None:
    assert occasion(config(window).window, at(when)) == expected


def test_a_window_that_summer_time_passes_twice_is_one_occasion_and_one_that_it_jumps_over_is_none() -> None:
    berlin, window = ZoneInfo("Europe/Berlin"), config("Sun 02:10-02:50").window
    begin_s = int(datetime(2026, 10, 24, 22, 0, tzinfo=ZoneInfo("UTC")).timestamp())
    seen = [occasion(window, datetime.fromtimestamp(begin_s + 60 * minute, berlin)) for minute in range(300)]
    assert set(seen) == {"", "2026-10-25"} and sum(map(bool, seen)) == 80
    begin_s = int(datetime(2026, 3, 28, 22, 0, tzinfo=ZoneInfo("UTC")).timestamp())
    assert not any(occasion(window, datetime.fromtimestamp(begin_s + 60 * minute, berlin)) for minute in range(300))


@pytest.mark.parametrize(
    "text",
    [
        "",
        'window = "Sunday 3-4"',
        'window = "Sun 03:00-03:00"',
        'window = "Sun 24:00-25:00"',
        'window = "Sun,Sun 03:00-04:00"',
        'window = "Xyz 03:00-04:00"',
        "window = 3",
        'window = "daily 03:00-04:00"\nswap = 1',
        'window = "daily 03:00-04:00"\nread_mb = -1',
        'window = "daily 03:00-04:00"\nslow_ms = true',
        'window = "daily 03:00-04:00"\nzone = "../../etc/passwd"',
        'window = "daily 03:00-04:00"\nevery = 2',
    ],
)
def test_a_wrong_section_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="exercise"):
        parse_config(FILE + "[exercise]\n" + text)


def test_the_section_is_no_part_of_the_digest() -> None:
    text = FILE + '[exercise]\nwindow = "daily 03:00-04:00"\nswap = true\n'
    assert parse_config(text).digest() == parse_config(FILE).digest()


# --- swaps ---------------------------------------------------------------------------------------------------------


def test_a_volume_is_moved_once_in_an_occasion() -> None:
    seen, plan = served()
    assert next_swap(ExerciseRecord(), NOW, seen, plan, ()) == ("v1", "")
    assert next_swap(ExerciseRecord(), NOW, seen, plan, ("v1",)) == ("", "")
    assert next_swap(ExerciseRecord(swaps={"v1": result()}), NOW, seen, plan, ()) == ("", "")
    assert next_swap(ExerciseRecord(swaps={"v1": result("failed", "2026-11-15")}), NOW, seen, plan, ())[0] == "v1"


@pytest.mark.parametrize(
    "wrong",
    [
        {"n3": replace(node(), alive=False)},
        {"n3": replace(node(), revoked=True)},
        {"n3": replace(node(), daemon="hung")},
        {"n3": node(volume(ready=False, why="its disk is not seen"))},
        {"n3": replace(node(), report=None)},
    ],
    ids=["silent", "revoked", "hung", "not ready", "no report"],
)
def test_no_swap_begins_if_any_node_is_not_ready(wrong: Mapping[str, Any]) -> None:
    seen, plan = served()
    name, why = next_swap(ExerciseRecord(), NOW, replace(seen, nodes={**seen.nodes, **wrong}), plan, ())
    assert name == "" and "n3 is not ready" in why


def test_no_swap_begins_after_a_fault_or_while_anything_is_under_way() -> None:
    seen, plan = served()
    for record in (
        ExerciseRecord(reads={"v1": result("a short read")}),
        ExerciseRecord(swaps={"v9": result("n2 could not take it")}),
    ):
        assert next_swap(record, NOW, seen, plan, ())[0] == ""
        assert "fault" in next_swap(record, NOW, seen, plan, ())[1]
    moving = Leading(seen).command("move", volume="v1", node="n2")
    assert next_swap(ExerciseRecord(), NOW, seen, moving, ()) == ("", "")


def test_a_swap_is_good_when_the_target_serves_and_failed_when_another_does_or_nobody() -> None:
    seen, plan = served()
    begun = plan.table["v1"].order
    swap = Swap(volume="v1", source="n1", target="n2", order=begun, begun_ms=seen.now_ms, occasion=NOW)
    assert outcome(swap, seen, plan) is None, "the source serves still"
    moved = placement.assign(replace(plan, prefer={}), "v1", "n2", cause="exercise")
    taken = facts(n1=node(), n2=node(volume("serving", order=moved.table["v1"].order)), n3=node())
    assert outcome(swap, taken, moved) == GOOD
    back = placement.assign(plan, "v1", "n1", cause="exercise")
    home = facts(n1=node(volume("serving", order=back.table["v1"].order)), n2=node(), n3=node())
    assert outcome(swap, home, back) == "n2 could not take it; n1 serves it"
    late = replace(facts(n1=node(), n2=node(), n3=node()), now_ms=seen.now_ms + SWAP_MS)
    assert "does not serve it after 180 s" in (outcome(swap, late, moved) or "")
