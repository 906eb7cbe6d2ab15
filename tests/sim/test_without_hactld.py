"""The storage goes away while the primary serves without its hactld."""

from __future__ import annotations

import pytest

from .test_hangs import server
from .test_storage import cut, heal, run, running, time_until_served_ms

pytestmark = pytest.mark.sim

GIVE_UP_MS = 5000


def silence(host, how):
    host.daemon.pause() if how == "hangs" else host.daemon.kill()


def revive(host, how):
    host.daemon.resume() if how == "hangs" else host.daemon.start()


@pytest.mark.parametrize("how", ["hangs", "stops"])
@pytest.mark.parametrize("storage_later_ms", [-2500, -500, 0, 12_000])
@pytest.mark.parametrize("back_after_ms", [2500, 15_000])
def test_the_gate_closes_before_the_io_fails_and_the_service_resumes(how, storage_later_ms, back_after_ms):
    with running() as cluster:
        hosts, primary, world = list(cluster.hosts.values()), server(cluster), cluster.world
        lost_at = world.now + 3000 + storage_later_ms
        world.after(3000, lambda: [silence(host, how) for host in hosts])
        world.at(lost_at, lambda: cut(*hosts, give_up_ms=GIVE_UP_MS))
        world.at(max(lost_at, world.now + 3000) + back_after_ms, lambda: [revive(host, how) for host in hosts])
        world.run_until(lost_at + GIVE_UP_MS)
        for _ in range(150):
            assert not primary.kernel.gate_open("v1")
            run(cluster, 100)
        heal(*hosts)
        time_until_served_ms(cluster)


@pytest.mark.parametrize(("queue_s", "pause_ms"), [(0, 1500), (120, 30_000)])
def test_a_pause_that_the_kernel_bridges_does_not_end_the_service(queue_s, pause_ms):
    with running(queue_s=queue_s) as cluster:
        hosts, primary = list(cluster.hosts.values()), server(cluster)
        for host in hosts:
            host.daemon.pause()
        run(cluster, 10_000)
        cut(*hosts)
        run(cluster, pause_ms)
        heal(*hosts)
        run(cluster, 10_000)
        assert primary.kernel.admits("v1")
