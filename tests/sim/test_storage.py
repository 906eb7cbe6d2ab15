"""Storage that is not LIO: it pauses, cannot abort, or forgets a registration at a new login."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from fencing.acquisition.in_flight import SETTLE_S
from fencing.testing.fake import FakeLabels, seed_label
from hactl.cluster.placement.pause import RETURN_MS

from .cluster import Cluster, seams
from .host import Host
from .outages import complaints, status_on
from .test_hangs import machine, revoked, server
from .world import Violation, World

pytestmark = pytest.mark.sim


@contextmanager
def running(seed: int = 1, **setup) -> Iterator[Cluster]:
    world = World(seed)
    with seams(world):
        cluster = Cluster(world, **setup)
        cluster.start()
        world.run_until(8000 + world.random.uniform(0, 2000))
        try:
            yield cluster
        finally:
            cluster.bury()


def run(cluster: Cluster, for_ms: float) -> None:
    cluster.world.run_until(cluster.world.now + for_ms)


def cut(*hosts: Host, give_up_ms: float | None = None) -> None:
    for host in hosts:
        for path in host.paths.values():
            path.cut("pause", give_up_ms)


def heal(*hosts: Host) -> None:
    for host in hosts:
        for path in host.paths.values():
            path.heal("pause")


def backups(cluster: Cluster, primary: Host) -> list[Host]:
    return [host for host in cluster.hosts.values() if host is not primary]


def time_until_served_ms(cluster: Cluster, most_ms: float = 40_000) -> float:
    began = cluster.world.now
    while any(client.answered_at <= began for client in cluster.clients.all):
        assert cluster.world.now - began < most_ms
        run(cluster, 50)
    return cluster.world.now - began


def label(cluster: Cluster):
    return FakeLabels(cluster.units_of("v1")[0], b"test").read().label


@pytest.mark.parametrize(("seed", "pause_ms"), [(0, 5000), (1, 5000), (2, 15_000), (3, 45_000)])
def test_a_pause_keeps_the_volume_its_open_address_and_its_nfs_server(seed: int, pause_ms: int) -> None:
    with running(seed, queue_s=120) as cluster:
        primary, takeovers = server(cluster), cluster.checker.takeovers
        grace = dict(primary.kernel.grace_since)
        cut(*cluster.hosts.values())
        for _ in range(pause_ms // 250):
            run(cluster, 250)
            assert primary.kernel.gate_open("v1") and not revoked(cluster)
        heal(*cluster.hosts.values())
        assert time_until_served_ms(cluster) < 1500
        run(cluster, 2 * RETURN_MS)
        assert (server(cluster), cluster.checker.takeovers, primary.kernel.grace_since) == (primary, takeovers, grace)
        assert complaints(primary) == []


def test_the_status_says_that_no_node_reaches_the_storage() -> None:
    with running(queue_s=120) as cluster:
        cut(*cluster.hosts.values())
        run(cluster, 7000)
        [line] = [line for line in status_on(server(cluster)).volumes[0].problems if "reaches its storage" in line]
        assert "lost permanently, see docs/manual/luns.md" in line


@pytest.mark.parametrize(("queue_s", "pause_ms"), [(0, 15_000), (20, 20_000), (120, 66_000)])
def test_the_address_closes_before_io_fails_or_at_the_limit_and_the_volume_stays(queue_s: int, pause_ms: int) -> None:
    with running(queue_s=queue_s) as cluster:
        primary, takeovers = server(cluster), cluster.checker.takeovers
        cut(*cluster.hosts.values())
        run(cluster, pause_ms)
        assert not primary.kernel.gate_open("v1")
        back = cluster.world.now
        heal(*cluster.hosts.values())
        run(cluster, 2 * RETURN_MS)
        assert (server(cluster), cluster.checker.takeovers) == (primary, takeovers)
        assert primary.kernel.grace_since["v1"] > back, "NFS leases may have expired, so the clients must reclaim"


def test_a_pause_in_which_nfsd_has_no_free_thread_ends_with_a_grace_period() -> None:
    with running(queue_s=120) as cluster:
        primary = server(cluster)
        cut(*cluster.hosts.values())
        primary.kernel.mounts["v1"].overloaded = True
        run(cluster, 6000)
        assert not primary.kernel.gate_open("v1")
        primary.kernel.mounts["v1"].overloaded, back = False, cluster.world.now
        heal(*cluster.hosts.values())
        run(cluster, 5000)
        assert server(cluster) is primary and primary.kernel.grace_since["v1"] > back


@pytest.mark.parametrize(("later_ms", "stays"), [(RETURN_MS - 2000, True), (RETURN_MS + 8000, False)])
def test_a_primary_whose_path_returns_last_gets_time_but_not_without_end(later_ms: int, stays: bool) -> None:
    with running(queue_s=120) as cluster:
        primary = server(cluster)
        cut(*cluster.hosts.values())
        run(cluster, 15_000)
        heal(*backups(cluster, primary))
        run(cluster, later_ms)
        heal(primary)
        run(cluster, 10_000)
        assert (server(cluster) is primary) == stays


@pytest.mark.parametrize(("seed", "queue_s"), [(0, 0), (1, 120), (2, 120)])
def test_a_primary_that_loses_the_storage_alone_is_replaced_without_that_wait(seed: int, queue_s: int) -> None:
    with running(seed, queue_s=queue_s) as cluster:
        primary = server(cluster)
        cut(primary)
        run(cluster, 8500)
        assert server(cluster) is not primary and not machine(primary).paused


def test_a_failover_without_abort_waits_for_writes_in_flight_and_a_planned_move_does_not() -> None:
    with running(aborts=False) as cluster:
        first = server(cluster)
        cluster.command("move", volume="v1", node="")
        run(cluster, 6000)
        second = server(cluster)
        assert second is not first and label(cluster).drained == label(cluster).epoch - 1
        second.crash()
        run(cluster, 500)
        assert SETTLE_S * 1000 - 500 < time_until_served_ms(cluster) < (SETTLE_S + 8) * 1000


def test_without_that_wait_a_late_write_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hactl.volume.storage.fenced_disk.SETTLE_S", 0)
    with pytest.raises(Violation, match="lands on"):
        for seed in range(40):
            with running(seed, aborts=False) as cluster:
                server(cluster).crash()
                run(cluster, 4000)


def test_a_volume_that_an_earlier_release_created_learns_that_its_storage_cannot_abort() -> None:
    with running(aborts=False) as cluster:
        server(cluster).crash()
        seed_label(cluster.units_of("v1")[0], replace(label(cluster), risk=""))
        run(cluster, 500)
        time_until_served_ms(cluster)
        assert label(cluster).risk == "abort"


def test_a_primary_that_lost_its_registration_with_a_new_login_acquires_again_before_a_write_fails() -> None:
    with running(writers=1) as cluster:
        primary, takeovers = server(cluster), cluster.checker.takeovers
        primary.kernel.refusing.add("v1")  # No client request arrives.
        run(cluster, 200)
        for path in primary.paths.values():
            path.log_in(new_nexus=True)
        run(cluster, 3000)
        assert cluster.checker.takeovers == takeovers + 1
