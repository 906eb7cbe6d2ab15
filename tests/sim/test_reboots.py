"""hactld reboots the hosts in turn, or shuts them down together, and each host obeys once."""

import pytest

from hactl.api.directives import issue_order
from hactl.config.reboot_order import TURN_MS
from hactl.daemon import parts
from hactl.protocol.rolling import GetReboot, RebootHosts

from .administrator import announce_shutdown
from .scenario import scenario

pytestmark = pytest.mark.sim
NODES = ("n3", "n1", "n2")


@pytest.fixture(params=[0, 120_000, -120_000, 10**10], ids="skew {} ms".format)
def cluster(monkeypatch, request):
    """The wall clocks of the other hosts are this far ahead of the leader's."""
    with scenario() as cluster:
        cluster.asked = []

        async def systemctl(action):
            cluster.asked.append((cluster.world.current.host, action))

        monkeypatch.setattr(parts, "systemctl", systemctl)
        cluster.serve()
        for host in cluster.hosts.values():
            host.wall_error_ms = 0 if host is cluster.leader() else request.param
        yield cluster


def go_down(cluster, host):
    announce_shutdown(host)
    cluster.run(3000)
    host.crash()


def test_the_next_host_waits_until_the_last_one_is_ready(cluster):
    cluster.call(cluster.n1, RebootHosts(nodes=NODES))
    for name in NODES:
        [(host, action)] = cluster.until(lambda: cluster.asked)
        assert (host.name, action) == (name, "reboot")
        go_down(cluster, cluster.asked.pop()[0])
        cluster.run(5000)
        host.boot()
        host.paths["/dev/sda"].cut("silent", None)
        cluster.run(10_000)
        assert not cluster.asked and cluster.server("v1")
        host.paths["/dev/sda"].heal("silent")
    cluster.until(lambda: cluster.call(cluster.n1, GetReboot()).done)


def test_a_cancelled_order_reboots_no_further_host(cluster):
    cluster.call(cluster.n1, RebootHosts(nodes=NODES))
    go_down(cluster, host := cluster.until(lambda: cluster.asked).pop()[0])
    cluster.run(3000)
    cluster.call(cluster.n1, RebootHosts())
    host.boot()
    cluster.run(20_000)
    assert not cluster.asked and not cluster.call(cluster.n1, GetReboot()).done


def test_hosts_that_were_shut_down_stay_up_after_their_next_boot(cluster):
    cluster.call(cluster.n1, RebootHosts(nodes=NODES, power_off=True))
    cluster.until(lambda: len(cluster.asked) == 3)
    for host, _ in cluster.asked:
        host.crash()
        host.boot()
    cluster.run(15_000)
    assert [action for _, action in cluster.asked] == ["poweroff"] * 3
    assert cluster.server("v1") and not cluster.problems(cluster.n1)


@pytest.mark.parametrize("step_ms", [10**10, -(10**10)])
def test_a_host_that_ignores_its_turn_gets_another_one_although_the_clocks_are_set(cluster, step_ms):
    cluster.call(cluster.n1, RebootHosts(nodes=NODES))
    cluster.until(lambda: cluster.asked)
    for host in cluster.hosts.values():
        host.wall_error_ms += step_ms
    cluster.run(TURN_MS - 5000)
    assert len(cluster.asked) == 1
    cluster.run(20_000)
    assert [host.name for host, _ in cluster.asked] == ["n3", "n3"]


def test_a_host_that_was_frozen_does_not_obey_a_shutdown_that_has_expired(cluster):
    late = next(host for host in cluster.hosts.values() if host not in (cluster.leader(), cluster.server("v1")))
    leader = cluster.leader()
    late.freeze()
    node = leader.daemon.node
    leader.daemon.run(lambda: issue_order(node, RebootHosts(nodes=(late.name,), power_off=True)))
    cluster.run(TURN_MS + 10_000)
    late.thaw()
    cluster.run(20_000)
    assert not cluster.asked
