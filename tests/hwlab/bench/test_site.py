"""The ordinary site: its programs notice lost files, and its rules reject a run for each kind of harm."""

import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from hwlab.bench.measurement import PAUSE, BenchRecord
from hwlab.bench.site import results, workload
from hwlab.bench.site.results import SiteEvent, SiteRun

APPLICATION = {"errors": [], "repeated_renames": 0, "longest_ms": 812.4, "calls_ms": {"open": 800}}
IDLE = {"errors": [], "took_lock": False}
NOTHING_LOST = {"lost": 0, "examples": []}
STEPS = [
    {"name": "fence", "start_unix_ms": 1000, "end_unix_ms": 1010},
    {"name": "replay", "start_unix_ms": 1010, "end_unix_ms": 1210.4},
    {"name": "fence", "start_unix_ms": 1300, "end_unix_ms": 1305},
]
RUN = SiteRun(
    event=SiteEvent.FAILOVER,
    old_primary="n1",
    switched_off="10.77.4.100",
    known_clients=[{"address": "10.77.4.100"}],
    application=APPLICATION,
    small_files={"errors": []},
    idle=IDLE,
    takeovers=[{"to": "n2", "steps": STEPS}],
)


def test_a_run_without_harm_is_valid_and_keeps_its_steps() -> None:
    assert results.problems(RUN, NOTHING_LOST) == []
    details = results.details("XFS", RUN, [])
    assert (details["pause_ms"], details["steps_ms"]) == (812, [{"fence": 15, "replay": 200}])


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"application": APPLICATION | {"errors": ["EIO"]}}, "the application got an error: EIO"),
        ({"application": APPLICATION | {"repeated_renames": 2}}, "2 renames failed"),
        ({"small_files": {"errors": ["ESTALE"]}}, "small files got an error"),
        ({"idle": IDLE | {"errors": ["EIO"]}}, "an idle client cannot use its files"),
        ({"idle": IDLE | {"took_lock": True}}, "could take the application's lock"),
        ({"known_clients": [{"address": "10.77.4.101"}]}, "did not know the client that was switched off"),
        ({"takeovers": []}, "does not show that the volume left n1"),
    ],
)
def test_each_kind_of_harm_invalidates_a_run(change: dict[str, Any], problem: str) -> None:
    [found] = results.problems(replace(RUN, **change), NOTHING_LOST)
    assert problem in found


def test_one_false_enoent_is_expected_after_a_kill_but_not_after_a_planned_move() -> None:
    run = replace(RUN, application=APPLICATION | {"repeated_renames": 1})
    assert results.problems(run, NOTHING_LOST) == []
    assert results.problems(replace(run, event=SiteEvent.MOVE), NOTHING_LOST) == ["1 renames failed with ENOENT"]


@pytest.mark.parametrize("kind", [workload.FileMaker, workload.SiteApplication])
def test_a_missing_or_truncated_file_counts_as_lost(tmp_path: Path, kind: type[workload.FileMaker]) -> None:
    maker = kind(str(tmp_path))
    for _ in range(5):
        maker.play_round()
    assert (maker.acknowledged, workload.lost_files(maker.directory, 0, 5)) == (5, [])
    missing, truncated = (workload.path_of(maker.directory, number) for number in (1, 4))
    os.remove(missing)
    os.truncate(truncated, 0)
    lost = workload.lost_files(maker.directory, 0, 5)
    assert lost == [missing, truncated]
    assert "2 acknowledged files are lost" in results.problems(RUN, {"lost": len(lost), "examples": lost})[0]


def test_a_round_that_fails_is_reported_and_not_acknowledged(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    maker = workload.FileMaker(str(tmp_path / "file"))
    maker.play_round()
    assert (maker.acknowledged, len(maker.errors)) == (0, 1)


def test_the_table_compares_failovers_with_the_drill_and_shows_missing_rows() -> None:
    row = results.row_of("ext4", SiteEvent.FAILOVER)
    values = {row: {PAUSE: [800, 900, 2000], results.USUAL_ROUND: [20]}, results.DRILL_ROW: {PAUSE: [600]}}
    record = BenchRecord(part="site", date="", commit="", machine="", values=values, attempts={row: 4})
    lines = results.table(record)
    assert "| Failover on ext4 | 900 (800 to 2000) | 1.50 | 20.00 (20.00 to 20.00) | 3 of 4 |" in lines
    assert "| Planned move on XFS | - | - | - | 0 of 0 |" in lines
