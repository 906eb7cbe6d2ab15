"""Storage that falls silent under who takes a volume, or lets it go: the next node gets it, and keeps it when the
silence ends and everything that waited goes on.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest

from fencing.acquisition.in_flight import SETTLE_S
from hactl.cluster.messages import Assign, Report
from hactl.cluster.updates import Updates
from hactl.protocol.phases import VolumePhase
from hactl.volume.state_machine.machine import Volume

from .cluster import Cluster, seams
from .disk import Command
from .host import Host
from .scenario import scenario
from .world import World

pytestmark = pytest.mark.sim

BOUND_MS = 15_000


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three nodes that have served one volume for a while. The parameter is the seed."""
    world = World(getattr(request, "param", 1))
    with seams(world):
        cluster = Cluster(world)
        cluster.start()
        world.run_until(8000)
        yield cluster
        cluster.bury()


def server(cluster: Cluster) -> Host:
    found = cluster.server("v1")
    assert found is not None
    return found


def machine(host: Host) -> Volume:
    assert host.daemon.node is not None
    return host.daemon.node.volumes.seen["v1"].runtime.machine


def revoked(cluster: Cluster) -> set[str]:
    leader = cluster.leader()
    assert leader is not None
    view = leader.watch.core.view(leader.clock_ms())
    return {name for name, node in view.nodes.items() if node.revoked}


def silence(host: Host) -> None:
    for path in host.paths.values():
        path.cut("silent", None)


def silence_at(monkeypatch: pytest.MonkeyPatch, host: Host, phase: VolumePhase, operation: str) -> None:
    """The first command of that kind that the host sends in that phase does not reach the disk, nor does any after
    it."""
    arrive = Command.arrive

    def hang(command: Command) -> None:
        if command.path.host is host and command.operation == operation and machine(host).phase is phase:
            monkeypatch.setattr(Command, "arrive", arrive)
            silence(host)
        arrive(command)

    monkeypatch.setattr(Command, "arrive", hang)


def served_by(cluster: Cluster, suits: Callable[[Host], bool], within_ms: float = BOUND_MS) -> Host:
    world = cluster.world
    deadline = world.now + within_ms
    while world.now < deadline:
        world.run_until(world.now + 100)
        found = cluster.server("v1")
        if found is not None and suits(found):
            return found
    raise AssertionError("\n".join(["not served in time", *world.story()[-40:]]))


@pytest.mark.parametrize("cluster", range(1, 5), indirect=True)
def test_the_third_node_serves_when_the_storage_of_the_first_two_falls_silent(cluster: Cluster) -> None:
    first = server(cluster)
    second, third = (host for host in cluster.hosts.values() if host is not first)
    silence(first)
    silence(second)
    assert served_by(cluster, lambda host: host not in (first, second)) is third


@pytest.mark.parametrize("failed_before", [False, True])
@pytest.mark.parametrize(
    ("phase", "operation"),
    [
        (VolumePhase.ACQUIRING, "read label"),
        (VolumePhase.ACQUIRING, "register"),
        (VolumePhase.ACQUIRING, "preempt"),
        (VolumePhase.ACQUIRING, "write label"),
        (VolumePhase.MOUNTING, "write"),
    ],
)
def test_what_a_hung_taker_still_sends_takes_nothing_from_its_successor(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, phase: VolumePhase, operation: str, failed_before: bool
) -> None:
    """The epochs of attempts that failed are known to the node alone that made them: its next one may be the
    highest."""
    world, dead = cluster.world, server(cluster)
    taker, successor = (host for host in cluster.hosts.values() if host is not dead)
    if failed_before:
        taker.files.present["/var/lib/hactl/record/v1.json"] = json.dumps({"epoch": 50})
    silence_at(monkeypatch, taker, phase, operation)
    dead.crash()
    served_by(cluster, lambda host: host is successor, BOUND_MS + SETTLE_S * 1000)
    assert machine(taker).phase is phase, "it hangs where it was meant to"
    assert revoked(cluster) == {dead.name}, "it may serve other volumes well"
    taker.paths["/dev/sda"].heal("silent")
    unit = cluster.units["/dev/sda"]
    holder = unit.state().holders
    for _ in range(100):
        world.run_until(world.now + 50)
        assert cluster.server("v1") is successor and unit.state().holders == holder
    assert machine(taker).phase is VolumePhase.STANDBY and unit.state().exclusive_to(holder[0])
    cluster.checker.nothing_unhandled()


def test_a_volume_whose_new_node_hangs_goes_on_to_another(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    source = server(cluster)
    target = next(host for host in cluster.hosts.values() if host is not source)
    silence_at(monkeypatch, target, VolumePhase.ACQUIRING, "register")
    cluster.command("move", volume="v1", node=target.name)
    cluster.world.run_until(cluster.world.now + 1000)
    assert cluster.server("v1") is None and machine(target).phase is VolumePhase.ACQUIRING
    served_by(cluster, lambda host: host is not target)
    assert revoked(cluster) == set()


@pytest.mark.parametrize("silent_ms", [0, 5, 100, 2000])
def test_a_node_that_cannot_let_go_of_its_volume_does_not_keep_it(cluster: Cluster, silent_ms: int) -> None:
    """Whatever it does when its storage falls silent: a check of its handle, or the unmount."""
    source = server(cluster)
    silence(source)
    cluster.world.run_until(cluster.world.now + silent_ms)
    cluster.command("move", volume="v1", node="")
    served_by(cluster, lambda host: host is not source)
    source.paths["/dev/sda"].heal("silent")
    cluster.world.run_until(cluster.world.now + 5000)
    assert machine(source).phase is VolumePhase.STANDBY and revoked(cluster) == set()
    cluster.checker.nothing_unhandled()


@pytest.mark.parametrize("cluster", range(1, 5), indirect=True)
def test_an_order_that_waited_in_a_frozen_node_takes_nothing_from_its_successor(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, publish = server(cluster), Updates.publish
    target = next(host for host in cluster.hosts.values() if host not in (source, cluster.leader()))

    def freeze_first(updates: Updates, whole: Report | Assign) -> None:
        if isinstance(whole, Assign) and whole.volumes["v1"].node == target.name and not target.frozen:
            target.freeze()
        publish(updates, whole)

    with monkeypatch.context() as patched:
        patched.setattr(Updates, "publish", freeze_first)
        cluster.command("move", volume="v1", node=target.name)
        successor = served_by(cluster, lambda _: bool(target.frozen))
    unit = cluster.units["/dev/sda"]
    holders = unit.state().holders
    target.thaw()
    cluster.world.run_until(cluster.world.now + 5000)
    assert cluster.server("v1") is successor and unit.state().holders == holders
    assert machine(target).phase is VolumePhase.STANDBY and revoked(cluster) == set()


def test_a_short_lease_is_enough_to_take_storage_without_reservations(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Node watch's last view is mostly older than the lease that it shows."""
    monkeypatch.setattr("hactl.cluster.levels.reservations_hold", lambda risk: False)
    for _ in range(4):
        target = next(host for host in cluster.hosts.values() if host is not server(cluster))
        assert target.watch.core.state.liveness.quick
        cluster.command("move", volume="v1", node=target.name)
        cluster.world.run_until(cluster.world.now + 3700)
        assert server(cluster) is target
        assert not any(machine(host).failure for host in cluster.hosts.values())


def test_a_node_that_loses_the_volume_stops_waiting_for_old_writes_and_the_next_one_waits_in_full():
    with scenario(aborts=False) as cluster:
        primary, backups = cluster.serve()
        primary.crash()
        taker = cluster.until(lambda: next((host for host in backups if machine(host).holding), None))
        cluster.run(2000)
        cluster.command("stop", volume="v1")
        stopped_at = cluster.world.now
        cluster.until(lambda: not machine(taker).holding)
        assert cluster.world.now - stopped_at < 2000
        cluster.command("start", volume="v1")
        started_at = cluster.world.now
        cluster.until(lambda: cluster.server("v1"))
        assert cluster.world.now - started_at >= SETTLE_S * 900
