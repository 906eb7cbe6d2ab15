"""The watch runs `hactl status --check`, and only while the client is stalled."""

import time
from pathlib import Path

import pytest

from hwlab.runner import status_watch
from hwlab.runner.feed import wait
from hwlab.runner.status_watch import StatusWatch
from tests.hwlab.world import World


def test_every_node_is_asked_during_a_stall_and_not_before(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status_watch, "PAUSE_S", 0.01)
    stall_ms, looks = [0.0], []

    def stalled_ms() -> float:
        looks.append(stall_ms[0])
        return stall_ms[0]

    watch = StatusWatch(World(tmp_path), stalled_ms)
    try:
        watch.begin()
        assert wait(lambda: len(looks) > 10, 60)
        began_ms, stall_ms[0] = time.monotonic() * 1000, 4000.0
        assert wait(lambda: {check.node for check in watch._checks} == {"n1", "n2"}, 60)
        checks = watch.end().checks
    finally:
        watch.close()
    assert {(check.status, check.output) for check in checks} == {(5, "hactl status --check")}
    assert min(check.submit_ms for check in checks) >= began_ms
