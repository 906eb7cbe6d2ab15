"""`hactl volume snapshot`."""

from __future__ import annotations

import re
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from fencing.label import ADAPTIVE, FORMAT
from hactl.snapshots.commands.layer import first_protect_days
from tests.hactl.cli.examples import STATE as BY_NODES
from tests.hactl.cli.examples import run

STATE = {**BY_NODES, "nodes": [{**node, "label_format": FORMAT} for node in BY_NODES["nodes"]]}
ROWS = [
    {"name": "20261222T000000Z", "size_bytes": 1 << 30, "used_percent": None, "mounted": False},
    {"name": "20261223T000000Z", "size_bytes": 1 << 30, "used_percent": 12.4, "mounted": True},
]


@pytest.fixture
def answers(daemon: dict[str, Any]) -> dict[str, Any]:
    daemon["status"] = {"ok": True, "result": STATE}
    return daemon


def test_what_a_new_one_replaced_is_named(answers: dict[str, Any]) -> None:
    answers["snapshot"] = {"ok": True, "result": {"name": "new", "removed": ["old"]}}
    assert run("volume", "snapshot", "create", "v1").output.splitlines() == [
        "snapshot old of volume v1 is removed",
        "snapshot new of volume v1 is created",
    ]


def test_one_that_ran_full_is_listed_as_lost(answers: dict[str, Any]) -> None:
    answers["snapshot"] = {"ok": True, "result": {"snapshots": ROWS}}
    _, lost, good = run("volume", "snapshot", "list", "v1").output.splitlines()
    assert "LOST" in lost and "12 %" in good and good.endswith("yes")


def test_a_snapshot_is_mounted_only_where_its_volume_is_served(answers: dict[str, Any]) -> None:
    """A backup tool there would find nothing."""
    for server, why in (("n2", "run this there"), (None, "not served now")):
        volume = {**STATE["volumes"][0], "server": server}
        answers["status"] = {"ok": True, "result": {**STATE, "me": "n1", "volumes": [volume]}}
        result = run("volume", "snapshot", "mount", "v1")
        assert result.exit_code == 1 and why in result.output


@pytest.mark.parametrize(("name", "exit_code"), [("20261221T000000Z", 0), ("20261223", 1), ("data", 1)])
def test_a_removal_can_be_repeated_but_a_mistyped_name_is_refused(answers, name, exit_code):
    answers["snapshot"] = {"ok": True, "result": {"snapshots": ROWS}}
    result = run("volume", "snapshot", "remove", "v1", name)
    assert result.exit_code == exit_code
    assert f"there is no snapshot {name}" in result.output and ROWS[1]["name"] in result.output


def test_a_removal_from_a_stopped_volume_reads_the_label_again_after_the_listing(answers, monkeypatch):
    answers["status"] = {"ok": True, "result": {**STATE, "volumes": [{**STATE["volumes"][0], "state": "stopped"}]}}
    outdated, current = Mock(list_snapshots=lambda: [SimpleNamespace(**ROWS[0], holds=())]), Mock()
    outdated.luns.label.thin = False
    monkeypatch.setattr("hactl.snapshots.commands.change.find_stopped", Mock(side_effect=[outdated, current]))
    assert run("volume", "snapshot", "remove", "v1", ROWS[0]["name"]).exit_code == 0
    current.remove_snapshot.assert_called_once_with(ROWS[0]["name"])


@pytest.fixture
def layered(answers):
    """Five scheduled snapshots of one day and five manual ones, all young. The first of each kind is held."""
    rows = [
        {**ROWS[1], "name": f"202601{day}T0{hour}0000Z", "scheduled": day == 10, "protected": ["age"]}
        | ({} if hour else {"holds": ["admin"], "protected": ["held", "age"]})
        for day in (10, 11)
        for hour in range(5)
    ]
    volume = {**STATE["volumes"][0], "snapshot_schedule": "hourly=24"}
    answers["status"] = {"ok": True, "result": {**STATE, "volumes": [volume]}}
    answers["snapshot"] = {"ok": True, "result": {"name": "new", "snapshots": rows}}


@pytest.mark.parametrize(
    ("words", "doomed"),
    [
        ("create v1", []),
        ("create v1 --keep 3", ["20260111T010000Z", "20260111T020000Z"]),
        ("schedule v1 hourly=3", ["20260110T010000Z", "20260110T020000Z"]),
        ("schedule v1 none", []),
    ],
)
def test_a_plan_names_the_snapshots_that_would_go_and_a_terminal_is_asked(layered, monkeypatch, words, doomed):
    assert re.findall(r"\d{8}T\d{6}Z", run("volume", "snapshot", *words.split(), "--plan").output) == doomed
    if doomed:
        monkeypatch.setattr("hactl.snapshots.commands.calls._is_terminal", lambda: True)
        monkeypatch.setattr("click.confirm", lambda _: False)
        result = run("volume", "snapshot", *words.split())
        assert result.exit_code == 1 and doomed[0] in result.output and "nothing was changed" in result.output


@pytest.mark.parametrize(
    ("words", "exit_code", "said"),
    [
        ("hold v1 20260110T000000Z", 0, "has the hold admin"),
        ("hold v1 20260110T010000Z --tag $(x)", 2, "a tag begins"),
        ("release v1 20250110T000000Z", 1, "there is no snapshot"),
        ("remove v1 20260110T000000Z", 1, "is held (admin)"),
        ("remove v1 20260110T020000Z --and-older", 1, "20260110T000000Z is held (admin)"),
        ("protect v1 --days -1", 2, "not in the range"),
        ("protect v1", 2, "either --days or --adaptive"),
        ("protect v1 --days 0 --adaptive", 2, "either --days or --adaptive"),
    ],
)
def test_holds_and_protection_refuse_bad_input(layered, words, exit_code, said):
    result = run("volume", "snapshot", *words.split())
    assert result.exit_code == exit_code and said in result.output


def test_a_removal_with_the_older_ones_begins_with_the_oldest(layered):
    result = run("volume", "snapshot", "remove", "v1", "20260110T010000Z", "--and-older", "--force")
    assert re.findall(r"(\w+) of volume v1 is removed", result.output) == ["20260110T000000Z", "20260110T010000Z"]


def test_a_new_snapshot_replaces_no_unprotected_one_unless_a_number_is_given(layered, answers):
    for row in answers["snapshot"]["result"]["snapshots"]:
        row.update(holds=[], protected=[])
    assert "removes" not in run("volume", "snapshot", "create", "v1", "--plan").output
    assert "removes 3 of" in run("volume", "snapshot", "create", "v1", "--keep", "3", "--plan").output


@pytest.mark.parametrize(("others", "days"), [({"n3": "0.5.0"}, 7), ({"n3": ""}, 7), ({}, ADAPTIVE)])
def test_a_new_volume_gets_the_best_protection_that_all_nodes_know(answers, others, days):
    answers["other-releases"] = {"ok": True, "result": others}
    assert first_protect_days() == days
