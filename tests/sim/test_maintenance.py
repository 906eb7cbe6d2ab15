"""Drained nodes and maintenance mode, through crashes and changes of the leader."""

from dataclasses import replace

import pytest

from .faults import Faults, draw_faults
from .outages import complaints
from .test_hangs import revoked, server
from .test_storage import backups, run, running, time_until_served_ms

pytestmark = pytest.mark.sim


def order(cluster, verb, **args):
    cluster.command(verb, **args)
    run(cluster, 2500)


def restart(cluster, *hosts):
    for host in hosts:
        host.crash()
    run(cluster, 3000)
    for host in hosts:
        host.boot()
    run(cluster, 15_000)


def test_a_drained_node_stays_drained_until_it_is_resumed():
    with running() as cluster:
        drained = server(cluster)
        order(cluster, "set-drained", node=drained.name, on="yes")
        for hosts in ([drained], [cluster.leader()], list(cluster.hosts.values())):
            restart(cluster, *hosts)
            assert server(cluster) is not drained
            assert all(complaints(host) == [f"node {drained.name}: drained"] for host in cluster.hosts.values())
        absent = next(host for host in cluster.hosts.values() if host not in (cluster.leader(), drained))
        absent.crash()
        run(cluster, 3000)
        order(cluster, "set-drained", node=drained.name, on="no")
        restart(cluster, *cluster.hosts.values())
        assert [complaints(host) for host in cluster.hosts.values()] == [[], [], []]


@pytest.mark.parametrize(("seed", "way_out"), [(0, "it returns"), (1, "start"), (2, "off"), (0, "time")])
def test_a_volume_waits_for_its_crashed_primary(seed, way_out):
    with running(seed) as cluster:
        primary = server(cluster)
        order(cluster, "maintenance", on="yes", for_s="30" if way_out == "time" else "0")
        primary.crash()
        run(cluster, 12_000)
        assert cluster.server("v1") is None
        assert all("maintenance mode is on" in complaints(host)[0] for host in backups(cluster, primary))
        if way_out == "it returns":
            primary.boot()
        elif way_out == "start":
            order(cluster, "start", volume="v1")
        elif way_out == "off":
            order(cluster, "maintenance", on="no")
        time_until_served_ms(cluster)
        assert (server(cluster) is primary) == (way_out == "it returns")


@pytest.mark.parametrize("step_ms", [10**10, -(10**10)])
def test_maintenance_mode_lasts_its_time_whatever_the_wall_clocks_say(step_ms):
    def modes():
        return [host.daemon.node.orders().maintenance for host in cluster.hosts.values()]

    with running() as cluster:
        order(cluster, "maintenance", on="yes", for_s="60")
        for number, host in enumerate(cluster.hosts.values(), start=1):
            host.wall_error_ms = number * step_ms
        restart(cluster, *cluster.hosts.values())
        run(cluster, 25_000)
        assert modes() == [True] * 3
        run(cluster, 30_000)
        assert modes() == [False] * 3
        for host in cluster.hosts.values():
            host.wall_error_ms = -(10**10)
        restart(cluster, *cluster.hosts.values())
        assert modes() == [False] * 3


def test_an_administrator_can_still_move_and_drain():
    with running() as cluster:
        order(cluster, "maintenance", on="yes")
        for verb in ("move", "set-drained"):
            before = server(cluster)
            order(cluster, verb, **({"volume": "v1"} if verb == "move" else {"node": before.name, "on": "yes"}))
            assert server(cluster) is not before


@pytest.mark.parametrize("seed", range(6))
def test_no_storm_of_faults_moves_the_volume_or_breaks_a_promise(seed):
    drawn, whole = draw_faults(seed, 3, 3, "")
    commands = ("stop-nodewatch", "reinstall")
    with running(seed) as cluster:
        primary = server(cluster)
        order(cluster, "maintenance", on="yes")
        faults = Faults(cluster, [later(cluster, fault) for fault in drawn if fault.kind not in commands])
        for _ in range(round(whole / 100)):
            run(cluster, 100)
            assert cluster.server("v1") in (primary, None)
        faults.heal()
        faults.heal_lasting()
        time_until_served_ms(cluster, 60_000)
        assert cluster.server("v1") is primary
        cluster.checker.nothing_unhandled()


def later(cluster, fault):
    return replace(fault, at=fault.at + cluster.world.now)


@pytest.mark.parametrize("maintenance", ["yes", "no"])
def test_a_lost_lun_leaves_the_other_volumes_of_its_primary_alone(maintenance):
    with running(volumes=2, queue_s=120) as cluster:
        primary = server(cluster)
        order(cluster, "move", volume="v2", node=primary.name)
        order(cluster, "maintenance", on=maintenance)
        primary.paths["/dev/sda"].cut("cut", None)
        for _ in range(200):
            run(cluster, 100)
            assert primary.kernel.admits("v2")
        assert (server(cluster) is primary) == (maintenance == "yes")


def test_a_node_with_one_silent_lun_takes_other_volumes():
    with running(volumes=2, queue_s=120) as cluster:
        n1, n2, _ = cluster.hosts.values()
        order(cluster, "set-drained", node="n3", on="yes")
        n1.paths["/dev/sda"].cut("cut", None)
        run(cluster, 10_000)
        assert cluster.server("v1") is cluster.server("v2") is n2
        n1.freeze()
        run(cluster, 4000)
        n1.thaw()
        run(cluster, 6000)
        n2.crash()
        run(cluster, 10_000)
        assert cluster.server("v2") is n1


def test_a_fence_holds_through_every_restart_until_it_is_withdrawn():
    with running() as cluster:
        fenced = next(host for host in cluster.hosts.values() if host is not cluster.leader())
        order(cluster, "fence", node=fenced.name)
        cluster.leader().daemon.kill(restart=True)
        run(cluster, 8000)
        assert revoked(cluster) == {fenced.name}
        restart(cluster, *cluster.hosts.values())
        assert revoked(cluster) == {fenced.name} and server(cluster) is not fenced
        order(cluster, "unfence", node=fenced.name)
        assert not revoked(cluster)
