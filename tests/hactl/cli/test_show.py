"""Commands that show what hactld reports."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import pytest

from tests.hactl.api.examples import status
from tests.hactl.cli.examples import STATE, run
from tests.hactl.cluster.examples import SERVED, gone, node, volume


def test_status_shows_the_cluster_and_checks_it_when_asked(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": STATE}
    assert "Nothing is wrong." in run("status").output
    assert json.loads(run("status", "--json").output) == STATE
    assert run("status", "--check").exit_code == 0
    daemon["status"] = {"ok": True, "result": status(**SERVED | {"n3": gone()})}
    assert run("status").exit_code == 0
    assert run("status", "--check").exit_code == 5


EXPLAINED: dict[str, Any] = {
    "volumes": [
        {
            "volume": "v1",
            "server": "n1",
            "others": [
                {"node": "n2", "cannot": "", "before": "its volumes have a lower total weight"},
                {"node": "n3", "cannot": "it is unreachable", "before": ""},
            ],
        }
    ],
    "after_loss": [{"volume": "v1", "from": "n1", "to": "n2", "waits": ""}],
    "votes_left": 2,
    "votes_needed": 2,
}


def test_explain_says_who_is_next_and_what_would_happen(daemon: dict[str, Any]) -> None:
    daemon["status"], daemon["history"] = {"ok": True, "result": STATE}, {"ok": True, "result": []}
    daemon["explain"] = {"ok": True, "result": EXPLAINED}
    text = run("explain", "v1").output
    assert "v1 is served by n1" in text and "n3 cannot take it: it is unreachable" in text and "would" not in text
    assert "v1 would go to n2" in run("explain", "n1").output
    assert "v1 would go to n2" in run("explain", "--if-down", "n1").output
    assert run("explain", "v9").exit_code == 2
    daemon["explain"]["result"] = {**EXPLAINED, "votes_left": 1}
    assert "NO VOLUME would be served" in run("explain", "--if-down", "n1", "--if-down", "n2").output


# -- history -----------------------------------------------------------------------------------------------------------

DAY_MS = 86_400_000
NOW_MS = int(time.time() * 1000)


def step(name: str, node: str, start_ms: float, end_ms: float) -> dict[str, Any]:
    return {"name": name, "node": node, "start_unix_ms": start_ms, "end_unix_ms": end_ms, "detail": ""}


TAKEOVER = {
    "id": "3fa2b1c0d9",
    "kind": "takeover",
    "unix_ms": NOW_MS,
    "volume": "v1",
    "from": "n1",
    "to": "n2",
    "epoch": 5,
    "key": "0x1",
    "verdict": "serving",
    "cause": "n1 is overdue and revoked",
    "leader": "n3",
    "stall_ms": 1900,
    "steps": [
        step("detect", "n3", 1000, 1800),
        step("decide", "n3", 1800, 1900),
        step("assigned", "n2", DAY_MS, DAY_MS),
        step("mount", "n2", DAY_MS + 10, DAY_MS + 40),
    ],
}
"""The clock of n2 is a day ahead of the one of n3."""
OTHERS = [
    {"kind": "node", "node": "n1", "state": "lost", "cause": "silent for 900 ms"},
    {"kind": "leader", "node": "n3", "cause": "elected in term 5"},
    {"kind": "command", "command": "move v1 n2", "by": "alice on n1", "cause": ""},
    {"kind": "of a newer release", "cause": "?"},
]


@pytest.fixture
def recorded(daemon: dict[str, Any]) -> None:
    others = [{"id": f"{number}a", "unix_ms": DAY_MS, "stall_ms": None, **each} for number, each in enumerate(OTHERS)]
    daemon["history"] = {"ok": True, "result": [*others, TAKEOVER]}


@pytest.mark.usefixtures("recorded")
def test_each_entry_is_a_line() -> None:
    heading, *lines = run("history", "--verbose").output.splitlines()
    assert heading.split() == ["WHEN", "ID", "WHAT", "PAUSE", "DECIDED", "BY", "WHY"]
    assert [" ".join(line.split()[3:]) for line in lines] == [
        "n1 lost - - silent for 900 ms",
        "n3 leads - - elected in term 5",
        "command move v1 n2 - alice on n1 -",
        "of a newer release - - ?",
        "v1: n1 -> n2 1.9 s n3 n1 stopped responding",
    ]


def brief(daemon: dict[str, Any], *entries: dict[str, Any], options: tuple[str, ...] = ()) -> list[str]:
    numbered = [{"unix_ms": NOW_MS, "cause": "", **each, "id": f"{number:010}"} for number, each in enumerate(entries)]
    daemon["history"] = {"ok": True, "result": numbered}
    lines = run("history", *options).output.splitlines()
    assert max(map(len, lines)) <= 100
    return [" ".join(line.split()[3:] if line[0].isdigit() else line.split()) for line in lines[1:]]


def test_the_history_fits_on_one_screen_and_leaves_out_what_is_routine(daemon: dict[str, Any]) -> None:
    revoked, back = ({"kind": "node", "node": "n1", "state": state} for state in ("revoked", "back"))
    long = {"kind": "command", "command": f"set-volume v1 change={'x' * 200}", "by": "root on n1"}
    assert brief(daemon, OTHERS[1], revoked, back, TAKEOVER, revoked, back, long) == [
        "v1: n1 -> n2 1.9 s n1 stopped responding",
        "n1 revoked - -",
        "n1 back - -",
        "set-volume v1 change=xxxxxx... - command by root on n1",
        "--verbose lists 3 more",
    ]
    assert len(brief(daemon, *[TAKEOVER] * 50)) == 21
    assert len(brief(daemon, *[TAKEOVER] * 50, options=("--since", "1h"))) == 50


@pytest.mark.parametrize(
    ("command", "by", "ago_ms", "why"),
    [
        ("set-drained n1 on=yes", "alice on n3", 900, "n1 is drained by alice on n3"),
        ("drain", "bob on n1", -900, "n1 is drained by bob on n1"),
        ("stop-node", "a systemd unit on n1", 0, "n1 is shutting down"),
        ("drain", "bob on n2", 0, "n1 is drained"),
        ("set-drained n1 on=yes", "alice on n3", DAY_MS, "n1 is drained"),
    ],
)
def test_a_drain_names_its_user(daemon: dict[str, Any], command: str, by: str, ago_ms: int, why: str) -> None:
    order = {"kind": "command", "command": command, "by": by, "unix_ms": NOW_MS - ago_ms}
    move = TAKEOVER | {"cause": "n1 is on standby"}
    assert brief(daemon, order, move, options=("--volume", "v1")) == [f"v1: n1 -> n2 1.9 s {why}"]
    shown = json.loads(run("history", "--json").output)[-1]
    assert (shown["cause"], shown["why"]) == (move["cause"], why)


def test_the_client_pause_is_placed_among_the_steps(daemon: dict[str, Any], tmp_path: Path) -> None:
    steps = [*TAKEOVER["steps"], step("address", "n2", DAY_MS + 40, DAY_MS + 100)]
    daemon["history"] = {"ok": True, "result": [TAKEOVER | {"steps": steps, "stall_ms": 300}]}
    assert "clients paused from 700 to 1000 ms" in run("history", "show", "3", "--html", str(tmp_path / "p")).output
    assert "client pause, 300 ms" in (tmp_path / "p").read_text()


@pytest.mark.usefixtures("recorded")
def test_since_takes_a_duration_or_a_date() -> None:
    for since, count in (("2h", 1), ("1970-01-01", 5), ("1970-01-03 10:00", 1)):
        assert len(json.loads(run("history", "--since", since, "--json").output)) == count
    assert run("history", "--since", "soon").exit_code == 2


@pytest.mark.usefixtures("recorded")
def test_the_steps_of_a_takeover_follow_each_other_though_clocks_differ() -> None:
    rows = [line.split()[:4] for line in run("history", "show", "3fa").output.splitlines()[-4:]]
    assert rows == [
        ["detect", "0", "800", "n3"],
        ["decide", "800", "100", "n3"],
        ["assigned", "900", "0", "n2"],
        ["mount", "910", "30", "n2"],
    ]
    assert run("history", "show", "9").exit_code == 2


@pytest.mark.usefixtures("recorded")
def test_a_page_has_a_picture_of_each_takeover(tmp_path: Path) -> None:
    assert run("history", "--html", str(tmp_path / "page.html")).exit_code == 0
    page = (tmp_path / "page.html").read_text()
    assert page.count("<svg") == 1 and "mount, 30 ms" in page and "n1 -&gt; n2" in page


def test_an_accepted_risk_is_shown_and_is_no_problem(daemon: dict[str, Any]) -> None:
    shown = status(**{**SERVED, "n1": node(volume("serving", risk="abort"))})
    said = "its storage fails requirements (abort); for the risk, see docs/manual/checks.md"
    daemon["status"] = {"ok": True, "result": shown}
    done = run("status", "--check")
    assert done.exit_code == 0
    assert done.output.endswith(f"Accepted risks:\n  volume v1: {said}\n\nNothing is wrong.\n")
    assert json.loads(run("status", "--check", "--json").output) == shown
    assert shown["volumes"][0]["risk"] == "abort"
