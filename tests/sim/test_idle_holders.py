"""A planned move waits until an idle lock holder can follow it, and that never costs the holder its lock."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from nodewatch.core.watch import NodeWatch
from nodewatch.lease.gates import Gates

from .test_hangs import server
from .test_storage import run, running
from .world import Violation

pytestmark = pytest.mark.sim


@contextmanager
def idle_holder():
    """Its next renewal is six seconds away."""
    with running(locks=True) as cluster:
        lock = cluster.locks["v1"]
        lock._busy = 0
        run(cluster, 4000)
        while cluster.world.now - lock.owner.heard_at > 500:
            run(cluster, 100)
        yield cluster, lock, server(cluster)


def pause_of_move(cluster, lock, **options):
    """Returns the longest time without an answer for the contender, and the clients that the status has named."""
    old, owner, pause_ms, named = server(cluster), lock.owner, 0, set()
    cluster.command("move", volume="v1", node="", **options)
    for _ in range(120):
        run(cluster, 100)
        pause_ms = max(pause_ms, cluster.world.now - lock._decided_at)
        named |= set(old.daemon.node.volumes.seen["v1"].report("").move_awaits)
    assert server(cluster) is not old and lock.owner is owner
    return pause_ms, named


def test_a_move_waits_for_an_idle_holder_while_other_clients_are_served():
    with idle_holder() as (cluster, lock, _):
        pause_ms, named = pause_of_move(cluster, lock)
        assert pause_ms < 1000 and named == {lock.owner.name}


def test_a_move_that_a_drain_began_is_completed_after_the_node_was_resumed():
    with idle_holder() as (cluster, lock, old):
        owner = lock.owner
        cluster.command("set-drained", node=old.name, on="yes")
        run(cluster, 1000)
        cluster.command("set-drained", node=old.name, on="no")
        run(cluster, 10_000)
        assert server(cluster) is not old and lock.owner is owner


def test_an_urgent_move_does_not_wait():
    with idle_holder() as (cluster, lock, _):
        pause_ms, named = pause_of_move(cluster, lock, now="yes")
        assert pause_ms > 4000 and not named and not lock.withheld


def test_nothing_is_withheld_unless_node_watch_confirms_the_limit(monkeypatch):
    view = NodeWatch.view
    monkeypatch.setattr(NodeWatch, "view", lambda watch, now_ms: replace(view(watch, now_ms), gates_limited=()))
    with idle_holder() as (cluster, lock, _):
        pause_of_move(cluster, lock)
        assert not lock.withheld


def kill_hactld_while_a_reply_is_withheld(monkeypatch):
    """A second holder, which renews later, keeps the move waiting."""
    monkeypatch.setattr("tests.sim.locks.Nfsd.awaited", lambda nfsd: ("another holder",))
    with idle_holder() as (cluster, lock, primary):
        owner = lock.owner
        run(cluster, 5000)
        cluster.command("move", volume="v1", node="")
        while not lock.withheld:
            run(cluster, 100)
        run(cluster, 4000)
        primary.daemon.kill(restart=True, restart_ms=25_000)
        run(cluster, 20_000)
        assert server(cluster) is not primary and lock.owner is owner


def test_the_holder_keeps_its_lock_if_hactld_is_killed_while_its_reply_is_withheld(monkeypatch):
    kill_hactld_while_a_reply_is_withheld(monkeypatch)


def test_it_would_lose_the_lock_if_node_watch_ignored_the_limit(monkeypatch):
    monkeypatch.setattr(Gates, "limit", lambda gates, volume, until_ms: gates.limits.update({volume: 1 << 40}))
    with pytest.raises(Violation, match="which was only waiting"):
        kill_hactld_while_a_reply_is_withheld(monkeypatch)
