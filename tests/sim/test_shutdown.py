"""A node whose host shuts down releases its volumes without the help of others, and they return without an order."""

import pytest

from hactl import node
from hactl.cluster.placement.copies import Copies
from hactl.protocol.phases import VolumePhase

from .administrator import announce_shutdown
from .test_hangs import machine, server
from .test_storage import backups, cut, run, running

pytestmark = pytest.mark.sim


def assert_released(cluster, host):
    run(cluster, 5000)
    assert machine(host).phase is VolumePhase.STANDBY and cluster.server("v1") is None


def assert_served_after_boot(cluster, *hosts):
    for host in hosts:
        host.crash()
    run(cluster, 5000)
    for host in hosts:
        host.boot()
    run(cluster, 30_000)
    assert machine(server(cluster)).phase is VolumePhase.SERVING
    cluster.checker.nothing_unhandled()


def test_a_volume_that_no_other_node_can_take_is_released():
    with running() as cluster:
        primary = server(cluster)
        cut(*backups(cluster, primary))
        run(cluster, 6000)
        announce_shutdown(primary)
        assert_released(cluster, primary)
        assert_served_after_boot(cluster, primary)


def test_a_volume_is_released_without_a_quorum():
    with running() as cluster:
        primary = server(cluster)
        for host in backups(cluster, primary):
            host.crash()
        run(cluster, 3000)
        announce_shutdown(primary)
        assert_released(cluster, primary)
        assert_served_after_boot(cluster, *cluster.hosts.values())


@pytest.mark.parametrize("apart_ms", [0, 30, 300])
def test_all_hosts_shut_down_together(apart_ms):
    with running() as cluster:
        hosts = [server(cluster), *backups(cluster, server(cluster))]
        for host in hosts:
            announce_shutdown(host)
            run(cluster, apart_ms)
        for host in hosts:
            assert_released(cluster, host)
        assert_served_after_boot(cluster, *hosts)


def test_the_primary_releases_a_volume_only_if_it_needs_the_disk_of_the_stopping_host(monkeypatch):
    with running() as cluster:
        primary = server(cluster)
        needed, other = backups(cluster, primary)
        monkeypatch.setattr(node, "copies_of", lambda *_: Copies(needed=(needed.name,)))
        announce_shutdown(other)
        run(cluster, 5000)
        assert server(cluster) is primary
        announce_shutdown(needed)
        assert_released(cluster, primary)
        assert_served_after_boot(cluster, needed)
