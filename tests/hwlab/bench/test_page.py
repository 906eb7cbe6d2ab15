"""Each part of the benchmark keeps its records, and docs/measurements.md shows the newest one."""

from pathlib import Path

import pytest

from hwlab.bench import page, parts, takeover
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.errors import LabError

RECORD = BenchRecord(
    part="release",
    date="2026-01-02",
    commit="abc1234",
    machine="2 cores",
    values={
        "idle node: this build": {"resident, MB": [100, 110, 120]},
        "idle node: last release": {"resident, MB": [100, 100, 100]},
        "kill-primary: this build": {"stall, ms": [600, 800]},
        "kill-primary: last release": {"stall, ms": [1300, 1400, 1500]},
        "hang-daemon: this build": {"stall, ms": [400]},
    },
    attempts={"kill-primary: this build": 3, "kill-primary: last release": 3, "hang-daemon: this build": 1},
    details=[],
)


@pytest.fixture
def scratch_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page, "RECORD", tmp_path / "bench.jsonl")
    monkeypatch.setattr(page, "PAGE", tmp_path / "page.md")
    monkeypatch.setattr(page, "UNLISTED", ())
    tables = "".join(f"{page.begin(part)}old {part}\n{page.END}" for part in ("release", "witness"))
    page.PAGE.write_text(f"before\n{tables}after\n")


@pytest.mark.usefixtures("scratch_page")
def test_a_record_replaces_the_table_of_its_part_only() -> None:
    page.publish(RECORD, takeover.release_table)
    lines = page.PAGE.read_text().splitlines()
    assert (lines[0], lines[-1], page.newest("release"), page.newest("witness")) == ("before", "after", RECORD, None)
    assert [line for line in lines if line.startswith("old")] == ["old witness"]
    assert "| `kill-primary` | 700 (600 to 800) | 1400 (1300 to 1500) | 0.50 | 2 of 3 and 3 of 3 |" in lines
    assert "| `hang-daemon` | 400 (400 to 400) | - | - | 1 of 1 |" in lines
    assert "| Memory of all hactl processes (PSS), MB | 110 (100 to 120) | 100 (100 to 100) | 1.10 |" in lines


@pytest.mark.usefixtures("scratch_page")
def test_a_part_that_fails_keeps_its_finished_runs_and_the_next_part_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def breaks(measurement: Measurement) -> None:
        measurement.add_run(takeover.WITH_WITNESS, 900)
        measurement.add_run(takeover.WITH_WITNESS, None)
        raise LabError("the lab broke")

    failing = parts.BenchPart(measure=breaks, table=takeover.witness_table)
    working = parts.BenchPart(measure=lambda measurement: measurement.add("a", "b", 1), table=takeover.release_table)
    monkeypatch.setattr(parts, "PARTS", {"witness": failing, "release": working})
    records = parts.run((), "unit", tmp_path, print, runs=9)
    assert [record.error for record in records] == ["LabError: the lab broke", None]
    assert [page.newest("witness"), page.newest("release")] == records
    assert "ended early" in page.PAGE.read_text()
    assert "| `kill-primary` | 900 (900 to 900) | 1 of 2 |" in page.PAGE.read_text()
    assert [record.part for record in parts.run(["release"], "unit", tmp_path, print, runs=9)] == ["release"]


def test_an_unknown_part_is_refused(tmp_path: Path) -> None:
    with pytest.raises(LabError, match="no part 'sight'"):
        parts.run(["sight"], "unit", tmp_path, print, runs=1)


@pytest.mark.parametrize("part", [part for part in parts.PARTS if part not in page.UNLISTED])
def test_the_page_shows_the_newest_record_of_each_part(part: str) -> None:
    text, record = page.PAGE.read_text(), page.newest(part)
    if record is None:
        assert page.begin(part) + page.END in text
    else:
        assert text == page.with_table(text, record, parts.PARTS[part].table)
