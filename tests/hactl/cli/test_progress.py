"""Commands that wait print their steps in order, and then the result."""

from __future__ import annotations

import re
from itertools import count
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from hactl.cli import client
from hactl.cli.options import json_option
from hactl.cli.volume import change, show, start_stop
from hactl.protocol.codec import decode
from hactl.protocol.status import ClusterStatus, GetStatus
from tests.hactl.cli.examples import STATE, run


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Each reading is 0.1 s later than the one before."""
    fake = SimpleNamespace(monotonic=count(0, 0.1).__next__, sleep=lambda seconds: None)
    monkeypatch.setattr(client, "time", fake)
    monkeypatch.setattr(change, "time", fake)


def hactld_reports(monkeypatch, *steps):
    """Each status request gets the next (state, server, in_transit), and the last one repeats."""
    pending = list(steps)

    def call(request):
        if not isinstance(request, GetStatus):
            return SimpleNamespace(target="n2")
        state, server, in_transit = pending.pop(0) if len(pending) > 1 else pending[0]
        volume = {**STATE["volumes"][0], "state": state, "server": server, "in_transit": in_transit}
        return decode(ClusterStatus, {**STATE, "volumes": [volume]})

    monkeypatch.setattr(change, "call", call)
    monkeypatch.setattr(show, "call", call)
    monkeypatch.setattr(start_stop, "call", call)


def seconds(text):
    return [float(number) for number in re.findall(r"(\d+\.\d) s", text)]


def without_times(text):
    return re.sub(r" +\d+\.\d s *", "", text).splitlines()


def test_a_move_prints_its_steps_in_order_and_ends_with_the_result(monkeypatch):
    hactld_reports(
        monkeypatch,
        ("serving", "n1", False),
        ("leaving", "n1", True),
        ("down", None, False),
        ("starting", "n2", True),
        ("reclaiming", "n2", False),
    )
    result = run("volume", "move", "v1", "n2")
    assert without_times(result.output) == [
        "moving volume v1 from n1 to n2",
        "n1 is releasing the volume",
        "waiting for a node to take the volume",
        "n2 is taking over the volume",
        "volume v1 is served by n2 after; `hactl history` has the client pause",
    ]
    assert "releasing" not in result.stdout
    assert seconds(result.output) == sorted(set(seconds(result.output)))


def test_a_start_ends_with_the_result(monkeypatch):
    hactld_reports(monkeypatch, *[("down", None, False)] * 3, ("serving", "n2", False))
    assert without_times(run("volume", "start", "v1").output) == [
        "waiting for a node to take the volume",
        "volume v1 is served by n2",
    ]


@click.command()
@json_option
def wait_twice(json_wanted):
    for _ in range(2):
        client.wait_until(lambda number: number == 2, count().__next__, str, what="it", timeout_s=60)


def test_the_time_does_not_restart_within_a_command():
    times = seconds(CliRunner().invoke(wait_twice).output)
    assert len(times) == 4 and times == sorted(set(times))


@pytest.mark.parametrize(("reply_s", "rest_s"), [(0.001, 0.1), (0.02, 0.4), (3, 1)])
def test_a_slow_reply_is_asked_for_less_often(monkeypatch, reply_s, rest_s):
    rests = []
    monkeypatch.setattr(client, "time", SimpleNamespace(monotonic=count(0, reply_s).__next__, sleep=rests.append))
    assert CliRunner().invoke(wait_twice).exit_code == 0
    assert rests == pytest.approx([rest_s] * 4)


def test_steps_stay_out_of_json_output(capsys):
    wait_twice(["--json"], standalone_mode=False)
    printed = capsys.readouterr()
    assert printed.out == "" and len(seconds(printed.err)) == 4
