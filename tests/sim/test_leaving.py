"""A primary whose volume is withdrawn closes its gate, whatever hangs, and so keeps its other volumes."""

import pytest

from hactl.protocol.phases import VolumePhase

from .kernel import SimVolumeService
from .loop import pause
from .test_hangs import machine, revoked, server
from .test_storage import cut, run, running

pytestmark = pytest.mark.sim


def moves_without_a_revocation(cluster, source):
    cluster.command("move", volume="v1", node="")
    for _ in range(120):
        run(cluster, 100)
        assert revoked(cluster) == set()
    assert server(cluster) is not source and not source.kernel.gate_open("v1")
    cluster.checker.nothing_unhandled()


@pytest.mark.parametrize("silent_ms", [0, 1100, 2500])
def test_a_check_that_hangs_on_a_silent_disk_does_not_keep_the_gate(silent_ms):
    with running(queue_s=120) as cluster:
        source = server(cluster)
        cut(source)
        run(cluster, silent_ms)
        moves_without_a_revocation(cluster, source)


@pytest.mark.parametrize("call", ["thaw", "finish_requests", "remove_address"])
def test_a_planned_move_whose_service_thread_hangs_closes_the_gate(monkeypatch, call):
    with running() as cluster:
        source = server(cluster)
        monkeypatch.setattr(SimVolumeService, call, lambda *_: pause(cluster.world.current, 60_000))
        moves_without_a_revocation(cluster, source)
        assert machine(source).phase is VolumePhase.LEAVING
