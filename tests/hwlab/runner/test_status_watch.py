"""The watch runs the real `hactl status --check`, and only while the client is stalled."""

import time
from pathlib import Path

import pytest

from hwlab.runner import status_watch
from hwlab.runner.feed import wait
from hwlab.runner.status_watch import StatusWatch
from tests.hwlab.world import World

COMMAND = """
import click
@click.command(context_settings={"ignore_unknown_options": True})
@click.argument("words", nargs=-1)
def main(words):
    click.echo(" ".join(words))
    raise SystemExit(5)
"""


def test_every_node_is_asked_during_a_stall_and_not_before(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "hactl/cli").mkdir(parents=True)
    (tmp_path / "hactl/__init__.py").touch()
    (tmp_path / "hactl/cli/main.py").write_text(COMMAND)
    monkeypatch.setattr(status_watch, "MODULES_DIR", str(tmp_path))
    monkeypatch.setattr(status_watch, "PAUSE_S", 0.01)
    monkeypatch.setattr(status_watch, "ANSWER_S", 60.0)
    stall_ms, looks = [0.0], []

    def stalled_ms() -> float:
        looks.append(stall_ms[0])
        return stall_ms[0]

    watch = StatusWatch(World(tmp_path), stalled_ms)
    try:
        watch.begin(60)
        assert wait(lambda: len(looks) > 10, 60)
        watch.renew("n2")
        began_ms, stall_ms[0] = time.monotonic() * 1000, 4000.0
        assert wait(lambda: {check.node for check in watch._checks} == {"n1", "n2"}, 60)
        checks = watch.end().checks
    finally:
        watch.close()
    assert {(check.status, check.output) for check in checks} == {(5, "status --check\n")}
    assert min(check.submit_ms for check in checks) >= began_ms
