"""A primary whose clocks were stopped, and announcements of its floating IP by other hosts."""

from __future__ import annotations

import pytest

from hactl.config.timing_profiles import PROFILES
from nodewatch.config.timing import Timing
from nodewatch.core.proof import CLAIM_BEATS
from nodewatch.liveness._pauses import LOOK_MS

from .kernel import SimVolumeService
from .process import WatchProcess
from .scenario import scenario

pytestmark = pytest.mark.sim

VIRTUAL = Timing(**PROFILES["virtual"])


def resume_after_failover(cluster):
    """The former primary hears nothing from the other nodes."""
    primary, others = cluster.serve()
    cluster.until(lambda: all(host.watch.core.state.liveness.quick for host in (primary, *others)))
    primary.freeze(clocks_stop=True)
    for other in others:
        cluster.network.cut((other.number, primary.number))
        cluster.network.cut((primary.number, other.number))
    cluster.until(lambda: any(other.kernel.admits("v1") for other in others))
    primary.thaw()
    assert primary.kernel.gate_open("v1")
    return primary


def prove(host, results, *, claimed=True):
    async def ask():
        results.append(await host.daemon.node.gate.proves_lease(claimed=claimed))

    host.daemon.when_running(lambda: host.daemon.loop.create_task(ask()))


def test_the_gate_closes_as_soon_as_the_real_time_clock_shows_the_pause():
    with scenario(timing=VIRTUAL) as cluster:
        primary = resume_after_failover(cluster)
        cluster.run(LOOK_MS + 1)
        assert not primary.kernel.gate_open("v1")


def test_without_that_clock_a_claim_closes_the_gate_and_is_not_answered(monkeypatch):
    monkeypatch.setattr(WatchProcess, "notice_pause", lambda self: None)
    with scenario(timing=VIRTUAL) as cluster:
        primary, results = resume_after_failover(cluster), []
        prove(primary, results)
        cluster.run(CLAIM_BEATS * VIRTUAL.quick_heartbeat_ms * 1.1)
        assert not primary.kernel.gate_open("v1")
        cluster.until(lambda: results)
        assert results == [False]


@pytest.mark.parametrize("timing", [Timing(), VIRTUAL], ids=["physical", "virtual"])
def test_a_flood_of_forged_claims_is_answered_and_never_interrupts_a_healthy_primary(timing):
    with scenario(timing=timing) as cluster:
        (primary, _), results = cluster.serve(), []
        for _ in range(200):
            prove(primary, results)
            for _ in range(10):
                cluster.run(5)
                assert primary.kernel.admits("v1")
        cluster.run(1000)
        assert results == [True] * 200


def test_a_pause_without_a_failover_costs_no_grace_period():
    with scenario(timing=VIRTUAL) as cluster:
        primary, _ = cluster.serve()
        cluster.run(5000)
        grace = dict(primary.kernel.grace_since)
        primary.freeze(clocks_stop=True)
        cluster.run(2100)
        primary.thaw()
        cluster.run(LOOK_MS + 200)
        assert cluster.has_logged("paused with its clocks") and primary.kernel.admits("v1")
        cluster.run(5000)
        assert primary.kernel.grace_since == grace


def test_the_successor_announces_the_floating_ip_again_when_the_former_primary_returns(monkeypatch):
    defended = []
    monkeypatch.setattr(SimVolumeService, "defend", lambda self: defended.append(self._host))
    with scenario() as cluster:
        primary, others = cluster.serve()
        primary.freeze(clocks_stop=True)
        cluster.until(lambda: any(other.kernel.admits("v1") for other in others))
        cluster.run(1000)
        defended.clear()
        primary.thaw()
        cluster.run(1000)
        assert cluster.server("v1") in defended
