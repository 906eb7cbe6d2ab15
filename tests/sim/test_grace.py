"""After its clients were cut off for long, an nfsd never gets requests again: a new one begins a grace period."""

from contextlib import nullcontext

import pytest

from .test_hangs import server
from .test_storage import run, running
from .world import Violation

pytestmark = pytest.mark.sim

AWAY_MS = 25_000


def hactld_stopped(cluster, primary):
    primary.daemon.kill(restart=True, restart_ms=AWAY_MS)


def all_hactlds_stopped(cluster, primary):
    for host in cluster.hosts.values():
        host.daemon.kill(restart=True, restart_ms=AWAY_MS - (200 if host is primary else 0))


def node_watch_killed(cluster, primary):
    primary.watch.kill(restart_ms=AWAY_MS)


def hactld_hangs(cluster, primary):
    primary.daemon.pause()
    cluster.world.after(AWAY_MS, primary.daemon.resume)


def host_freezes(cluster, primary):
    primary.freeze()
    cluster.world.after(AWAY_MS, primary.thaw)


def heartbeats_lost(cluster, primary):
    for way in [(source, target) for source in cluster.hosts for target in cluster.hosts if source != target]:
        cluster.network.cut(way)
        cluster.world.after(AWAY_MS, lambda way=way: cluster.network.heal(way))


@pytest.fixture
def without_successors(monkeypatch):
    """As on storage that cannot fence, a node stops serving whenever its hactld is silent."""
    monkeypatch.setattr("hactl.daemon.keepalive.Keepalive._awaits_successor", lambda keepalive: False)


def outage(cluster, fault):
    """Returns for how many milliseconds the old nfsd admitted requests after the outage."""
    primary = server(cluster)
    old_grace, exposed_ms = primary.kernel.grace_since["v1"], 0
    fault(cluster, primary)
    run(cluster, AWAY_MS - 1000)
    for _ in range(2000):
        run(cluster, 5)
        exposed_ms += 5 * (primary.kernel.admits("v1") and primary.kernel.grace_since.get("v1") == old_grace)
    serving = server(cluster)
    assert serving.kernel.admits("v1") and serving.kernel.grace_since["v1"] > old_grace + AWAY_MS - 1000
    cluster.checker.nothing_unhandled()
    return exposed_ms


@pytest.mark.parametrize("fault", [hactld_stopped, node_watch_killed, hactld_hangs, host_freezes, heartbeats_lost])
def test_a_long_outage_in_maintenance_mode_ends_with_a_new_grace_period(fault, without_successors):
    with running() as cluster:
        primary = server(cluster)
        cluster.command("maintenance", on="yes")
        run(cluster, 2500)
        assert outage(cluster, fault) == 0 and server(cluster) is primary


@pytest.mark.parametrize("fault", [all_hactlds_stopped, heartbeats_lost])
def test_a_long_outage_of_all_nodes_ends_with_a_new_grace_period(fault, without_successors):
    with running() as cluster:
        assert outage(cluster, fault) == 0


def test_a_quick_restart_of_hactld_restarts_nothing():
    with running() as cluster:
        primary = server(cluster)
        grace = dict(primary.kernel.grace_since)
        primary.daemon.kill(restart=True)
        for _ in range(100):
            run(cluster, 50)
            assert primary.kernel.admits("v1") and primary.kernel.grace_since == grace


@pytest.mark.parametrize("cut_ms", [1700, 2300])
def test_an_idle_owner_keeps_its_lock_through_a_short_outage_just_before_its_renewal(cut_ms):
    with running(locks=True) as cluster:
        lock, primary = cluster.locks["v1"], server(cluster)
        cluster.command("maintenance", on="yes")
        run(cluster, 500)
        lock._busy, owner = 0, lock.owner
        owner.waits = True
        lock.send_requests()
        owner.timer_at = cluster.world.now + 8300
        run(cluster, 7900)
        for other in cluster.hosts.keys() - {primary.number}:
            for way in ((primary.number, other), (other, primary.number)):
                cluster.network.cut(way)
                cluster.world.after(cut_ms, lambda way=way: cluster.network.heal(way))
        run(cluster, 6000)
        assert lock.owner is owner and primary.kernel.admits("v1")


def test_an_owner_that_misses_the_first_announcements_is_called_again_and_keeps_its_lock():
    with running(locks=True) as cluster:
        lock = cluster.locks["v1"]
        lock.misses_announcements, owner, reclaims = True, lock.owner, lock.reclaims
        server(cluster).freeze()
        run(cluster, 16_000)
        assert lock.owner is owner and lock.reclaims == reclaims + 1


@pytest.mark.parametrize("awaited", [True, False])
def test_an_owner_that_stalls_before_its_reclaim_keeps_its_lock_only_because_it_is_awaited(awaited, monkeypatch):
    if not awaited:
        monkeypatch.setattr("fs.nfs.grace.UNFINISHED_S", 3.0)
    with (
        running(locks=True) as cluster,
        nullcontext() if awaited else pytest.raises(Violation, match="nobody reclaimed"),
    ):
        lock = cluster.locks["v1"]
        lock.stalls, owner, reclaims = True, lock.owner, lock.reclaims
        server(cluster).freeze()
        run(cluster, 20_000)
        assert lock.owner is owner and lock.reclaims == reclaims + 1
