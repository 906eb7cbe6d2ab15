"""A primary whose volume is withdrawn closes its gate, whatever hangs, and so keeps its other volumes."""

import pytest

from hactl.protocol.phases import VolumePhase
from hactl.reporter import Reporter

from .kernel import SimVolumeService
from .loop import pause
from .outages import status_on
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


def test_the_steps_of_a_start_cause_no_reports_and_the_last_one_still_arrives(monkeypatch):
    with running() as cluster:
        source, built, report = server(cluster), set(), Reporter.build

        def note(reporter):
            built.update(each.runtime.machine.phase for each in reporter._node.volumes.seen.values())
            return report(reporter)

        monkeypatch.setattr(Reporter, "build", note)
        cluster.command("move", volume="v1", node="")
        run(cluster, 2000)
        [shown] = status_on(source).volumes
        assert shown.state == "serving" and shown.server == server(cluster).name != source.name
        assert len(built & {VolumePhase.MOUNTING, VolumePhase.EXPORTING, VolumePhase.VERIFYING}) <= 1
