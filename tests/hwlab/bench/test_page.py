"""Each part of the benchmark keeps its records, and docs/measurements.md and the README show the newest ones."""

import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from hwlab.bench import headline, page, parts
from hwlab.bench.local.outages import PRIMARY_DIES
from hwlab.bench.measurement import PAUSE, BenchRecord, Measurement
from hwlab.bench.pauses import cases
from hwlab.errors import LabError

RECORD = BenchRecord(
    part="first",
    date="2026-01-02",
    commit="abc1234",
    machine="2 cores",
    values={"kill": {PAUSE: [600, 800]}, "move": {PAUSE: [130, 140, 150]}},
    attempts={"kill": 3, "move": 3},
    details=[],
)
TABLE = partial(cases.table, rows=["kill", "move"], baselines={"move": "kill"})


@pytest.fixture
def scratch_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("RECORD", "README"):
        monkeypatch.setattr(page, name, Path(shutil.copy(getattr(page, name), tmp_path)))
    monkeypatch.setattr(page, "PAGE", tmp_path / "page.md")
    tables = "".join(f"{page.begin(part)}old {part}\n{page.END}" for part in ("headline", "first", "second"))
    page.PAGE.write_text(f"before\n{tables}after\n")


@pytest.mark.usefixtures("scratch_page")
def test_a_record_replaces_the_table_of_its_part_only() -> None:
    page.publish(RECORD, TABLE)
    lines = page.PAGE.read_text().splitlines()
    assert (lines[0], lines[-1], page.newest("first"), page.newest("second")) == ("before", "after", RECORD, None)
    assert [line for line in lines if line.startswith("old")] == ["old headline", "old second"]
    assert "| Kill | 700 (600 to 800) | 2 of 3 | - |" in lines
    assert "| Move | 140 (130 to 150) | 3 of 3 | 0.20 (kill) |" in lines


@pytest.mark.usefixtures("scratch_page")
def test_only_a_complete_record_changes_the_readme() -> None:
    before, newest = page.README.read_text(), page.newest("headline")
    pauses = {PRIMARY_DIES: {PAUSE: [900, 1000, 1400]}, headline.PEER_FAILOVER: {PAUSE: [4000]}}
    record = replace(newest, values={**newest.values, **pauses})
    page.publish(replace(record, error="interrupted"), headline.table)
    assert page.README.read_text() == before
    page.publish(record, headline.table)
    assert "physical hosts | 1.0 s | Pacemaker: 4.0 s | 0.25 |" in page.README.read_text()


@pytest.mark.usefixtures("scratch_page")
def test_a_part_that_fails_keeps_its_finished_runs_and_the_next_part_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def breaks(measurement: Measurement) -> None:
        measurement.add_run("kill", 900)
        measurement.add_run("kill", None)
        raise LabError("the lab broke")

    failing = parts.BenchPart(measure=breaks, table=TABLE)
    working = parts.BenchPart(measure=lambda measurement: measurement.add("a", "b", 1), table=TABLE)
    monkeypatch.setattr(parts, "PARTS", {"first": failing, "second": working})
    records = parts.run((), "unit", tmp_path, print, runs=9)
    assert [record.error for record in records] == ["LabError: the lab broke", None]
    assert [page.newest("first"), page.newest("second")] == records
    assert "ended early" in page.PAGE.read_text()
    assert "| Kill | 900 (900 to 900) | 1 of 2 | - |" in page.PAGE.read_text()
    assert [record.part for record in parts.run(["second"], "unit", tmp_path, print, runs=9)] == ["second"]


def test_an_unknown_part_is_refused(tmp_path: Path) -> None:
    with pytest.raises(LabError, match="no part 'sight'"):
        parts.run(["sight"], "unit", tmp_path, print, runs=1)


@pytest.mark.parametrize("part", parts.PARTS)
def test_the_page_shows_the_newest_record_of_each_part(part: str) -> None:
    text, record = page.PAGE.read_text(), page.newest(part)
    if record is None:
        assert page.begin(part) + page.END in text
    else:
        assert text == page.with_table(text, record, parts.PARTS[part].table)


def test_the_readme_shows_the_newest_records() -> None:
    assert page.README.read_text() == page.with_summary(page.README.read_text())
