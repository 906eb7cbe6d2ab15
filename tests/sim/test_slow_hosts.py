"""Hosts that are slow, or that pause briefly, keep their volumes."""

import math

import pytest

from hactl.config.timing_profiles import PROFILES
from hactl.volume.steps import activity
from nodewatch.config.timing import Timing

from .scenario import scenario

pytestmark = pytest.mark.sim


@pytest.mark.parametrize("clocks_stop", [False, True])
@pytest.mark.parametrize(
    ("profile", "pause_ms", "stays"),
    [("physical", 200, True), ("physical", 2000, False), ("virtual", 2000, True), ("slow", 1500, True)],
)
def test_each_timing_profile_tolerates_its_pause(profile, pause_ms, stays, clocks_stop):
    with scenario(timing=Timing(**PROFILES[profile])) as cluster:
        primary, backups = cluster.serve()
        cluster.until(lambda: profile == "slow" or all(h.watch.core.state.liveness.quick for h in (primary, *backups)))
        epoch = cluster.label(cluster.unit).epoch
        for host in (primary, *backups):
            host.freeze(clocks_stop=clocks_stop)
            cluster.run(pause_ms)
            host.thaw()
            cluster.run(3000)
        cluster.until(lambda: cluster.server("v1"))
        assert (cluster.label(cluster.unit).epoch == epoch) is stays


def test_a_slow_first_start_and_a_slow_failover_need_one_attempt_each():
    with scenario() as cluster:
        for host in cluster.hosts.values():
            host.kernel.slow_ms = 7000
        primary, backups = cluster.serve()
        primary.crash()
        cluster.until(lambda: cluster.server("v1") in backups)
        assert not cluster.has_logged("makes no progress")


def test_a_start_that_computes_for_ever_is_withdrawn(monkeypatch):
    monkeypatch.setattr(activity, "WATCH_UNTIL_S", 8.0)
    with scenario() as cluster:
        primary, (looping, healthy) = cluster.serve()
        looping.kernel.slow_ms = math.inf
        primary.crash()
        cluster.until(lambda: cluster.server("v1") is healthy)
        assert cluster.has_logged(f"{looping.name} makes no progress (mounting)")
