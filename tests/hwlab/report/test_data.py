"""What a drill leaves behind: a documented format, a page, a timeline; reviewed as golden files."""

import json
from collections.abc import Callable
from html.parser import HTMLParser
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from xml.etree import ElementTree

import pytest

from hwlab.checker.history import ExpectedOutcome, RunVerdict, unknown
from hwlab.checker.judge import judge
from hwlab.checker.judgement import Judgement
from hwlab.report import data as report
from hwlab.report import page, timeline
from hwlab.report.data import DrillSeries, RunResult
from hwlab.runner.drillfile import Drill
from tests.hwlab.histories import found

DOCS = Path(__file__).parents[3] / "docs" / "testing" / "drill-formats.md"


def session(*runs: RunResult) -> DrillSeries:
    drill = Drill(
        name="pause-primary",
        title="The primary freezes, is replaced, and thaws",
        about="Late writes <must> be refused.",
        step=(),
        end=ExpectedOutcome(server="another"),
    )
    stage: Any = SimpleNamespace(driver="uml", transport="iscsi", share=SimpleNamespace(volume="v1"))
    return DrillSeries(drill=drill, stage=stage, began_s=1_800_000_000, runs=runs)


def played(number: int, history: Any) -> RunResult:
    return RunResult(number=number, history=history, judgement=judge(history))


def unplayed(number: int, why: str) -> RunResult:
    return RunResult(number=number, judgement=Judgement(reasons=(unknown(why),)))


def test_report_of_a_valid_and_an_invalid_run(history: Any, golden: Callable[[str, str], None]) -> None:
    bad = history(found=found((1, 800)))
    both = session(played(1, history()), played(2, bad), unplayed(3, "c1 does not answer"))
    golden("drills/report.json", json.dumps(report.as_dict(both), indent=1) + "\n")


def test_timeline_of_a_valid_and_an_invalid_run(history: Any, golden: Callable[[str, str], None]) -> None:
    bad = history(found=found((1, 800)))
    both = session(played(1, history()), played(2, bad))
    text = "\n".join([*(timeline.of_run(run, 2) for run in both.runs), timeline.of_session(both)])
    golden("drills/timeline.txt", text + "\n")


def test_the_verdict_of_a_session_is_its_worst_run(history: Any) -> None:
    good, bad = played(1, history()), played(2, history(found=found((2, 900))))
    lost = unplayed(3, "the lab broke")
    assert session(good, good).verdict is RunVerdict.VALID
    assert session(good, lost).verdict is RunVerdict.UNKNOWN
    assert session(good, lost, bad).verdict is RunVerdict.INVALID
    assert session().verdict is RunVerdict.UNKNOWN


def test_the_stall_of_a_session_is_the_median_of_its_runs(history: Any) -> None:
    table = report.as_dict(session(played(1, history()), played(2, history())))
    assert table["stall_ms_median"] == 2020.0


def test_keys_in_the_report_print_as_64_bit_hexadecimal(history: Any) -> None:
    run = report.run_as_dict(played(1, history()))
    assert run["reservations"][0]["holder"] == "0xabcde00100000004"


@pytest.mark.parametrize("kind", ["valid", "lost"])
def test_every_field_of_the_report_is_documented(history: Any, kind: str) -> None:
    run = played(1, history()) if kind == "valid" else unplayed(1, "x")
    table = report.as_dict(session(run))
    documented = DOCS.read_text()
    for name in (*table, *table["runs"][0]):
        assert f"`{name}`" in documented, f"{DOCS.name} does not explain {name}"


class Page(HTMLParser):
    """Notes what a page loads, and whether its elements close in order."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.links: list[str] = []
        self.words: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.links += [value or "" for name, value in attrs if name in ("src", "href")]
        if tag not in ("meta", "br"):
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.links += [value or "" for name, value in attrs if name in ("src", "href")]

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.words.append(data)


def test_the_page_is_whole_and_loads_nothing(history: Any) -> None:
    text = page.render(session(played(1, history()), unplayed(2, "n1 <silent>")))
    parsed = Page()
    parsed.feed(text)
    words = " ".join(parsed.words)
    assert parsed.open == [] and parsed.links == []
    assert "url(" not in text and "http" not in text
    assert "Late writes <must> be refused." in words and "n1 <silent>" in words
    for phase in ("detect", "fence", "replay", "address", "n1's key", "client's writes", "pause n1"):
        assert phase in words


def test_all_files_are_written_to_every_folder(tmp_path: Path, history: Any) -> None:
    one = session(played(1, history()))
    page.write(one, [tmp_path / "latest", tmp_path / "x"])
    picture = ElementTree.parse(tmp_path / "x" / "takeover.svg").getroot()
    assert picture.tag == "{http://www.w3.org/2000/svg}svg" and "stall" in " ".join(picture.itertext())
    assert json.loads((tmp_path / "latest" / "report.json").read_text())["verdict"] == "valid"
    assert (tmp_path / "x" / "report.html").read_text() == page.render(one)
