"""Addresses, heartbeat links and settings change on all nodes while a volume is served."""

import pytest

from hactl.daemon import parts
from hactl.errors import RequestRefused
from hactl.protocol.nodes import RotateKey, SetAddresses, SetSettings

from .outages import complaints, status_on
from .scenario import scenario

pytestmark = pytest.mark.sim


def on_wires(*wires, subnet=0):
    return {f"n{number}": tuple(f"10.{wire}.{subnet}.{number}" for wire in wires) for number in (1, 2, 3)}


def settled(cluster, version):
    hosts = cluster.hosts.values()
    cluster.until(lambda: all(cluster.config_on(host).version == version for host in hosts))
    cluster.until(lambda: all(status_on(host) and not complaints(host) for host in hosts))
    assert len({cluster.config_on(host).digest() for host in hosts}) == 1
    return cluster.config_on(cluster.n1)


def test_links_and_addresses_change_without_the_loss_of_a_lease():
    with scenario(links=2) as cluster:
        cluster.serve()
        takeovers = cluster.checker.takeovers
        changes = (on_wires(1), {"n2": ("10.1.7.2",)}, on_wires(0, subnet=5), on_wires(1, 0, subnet=5))
        for count, addresses in enumerate(changes, start=1):
            cluster.call(cluster.n1, SetAddresses(addresses=addresses))
            assert settled(cluster, 1 + 2 * count).addresses.items() >= addresses.items()
        assert cluster.checker.takeovers == takeovers
        assert not (cluster.has_logged("lease lost") or cluster.has_logged("two nodes use this number"))


@pytest.mark.parametrize("addresses", [{"n2": ("10.9.0.2", "10.1.0.2")}, on_wires(1)], ids=["mistyped", "broken"])
def test_the_cluster_keeps_its_links_if_the_wanted_ones_do_not_work(addresses):
    with scenario(links=2) as cluster:
        cluster.serve()
        cluster.network.cut((2, 3, 1))
        cluster.call(cluster.n1, SetAddresses(addresses=addresses))
        cluster.until(lambda: "on n3, no heartbeats of n2 arrive" in cluster.problems(cluster.n1))
        cluster.until(lambda: not status_on(cluster.leader()).config.behind)
        with pytest.raises(RequestRefused, match="must finish first"):
            cluster.call(cluster.n1, RotateKey())
        cluster.until(lambda: cluster.config_on(cluster.n1).version == 3)
        cluster.network.heal((2, 3, 1))
        assert settled(cluster, 3).addresses == on_wires(0, 1) and not cluster.has_logged("lease lost")


@pytest.mark.parametrize("delay_ms", [500, 2300, 3500])
@pytest.mark.parametrize("leads", [True, False])
def test_a_node_that_is_off_during_the_change_returns(delay_ms, leads):
    with scenario() as cluster:
        cluster.serve()
        victim = next(host for host in cluster.hosts.values() if (host is cluster.leader()) == leads)
        cluster.call(cluster.n1, SetAddresses(addresses=on_wires(0, subnet=5)))
        cluster.run(delay_ms)
        victim.crash()
        cluster.run(30_000)
        assert cluster.server("v1")
        victim.boot()
        assert settled(cluster, 3).addresses in (on_wires(0), on_wires(0, subnet=5))


def test_settings_take_effect_without_a_restart(monkeypatch):
    restarted = []

    async def systemctl(*words):
        restarted.append(words)

    monkeypatch.setattr(parts, "systemctl", systemctl)
    agents = {f"fencing.agent.n{number}.agent": '"fence_sim"' for number in (1, 2, 3)}
    settings = {"metrics.listen": '":9747"', "exercise.window": '"Sun 03:00-03:01"', **agents}
    with scenario() as cluster:
        primary, (backup, _) = cluster.serve()
        cluster.call(backup, SetSettings(settings={**settings, "fencing.levels": '["power", "reservation"]'}))
        settled(cluster, 2)
        assert restarted == [("restart", "hactl-metrics.service")] * 3 and status_on(backup).exercise
        cluster.call(backup, SetSettings(settings={"exercise": "null"}))
        assert settled(cluster, 3).exercise is None and status_on(backup).exercise is None
        primary.watch.pause()
        cluster.until(lambda: primary.switched_off)
        with pytest.raises(RequestRefused, match="is unreachable"):
            cluster.call(backup, SetSettings(settings=settings))
