"""Hosts that are slow, or that pause briefly, keep their volumes."""

import pytest

from hactl.cli.hosts.timing_profiles import PROFILES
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
