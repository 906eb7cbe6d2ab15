"""A node is ready only while it could take a volume, and a restarted hactld waits for no disk.

Scenarios of whole clusters, in virtual time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from fencing.testing.fake import seed_label
from hactl.cluster.messages import VolumeReport
from hactl.protocol.phases import VolumePhase
from hactl.volume.inventory import Inventory
from hactl.volume.steps.executor import Executor

from .cluster import Cluster, seams
from .files import Refusal
from .host import FOREIGN_DEVICE, Host
from .outages import complaints, status_on
from .scenario import scenario
from .world import World

SETTLED_MS = 4000.0


@contextmanager
def cluster_of_three(*, volumes: int = 1) -> Iterator[Cluster]:
    world = World(1)
    with seams(world):
        cluster = Cluster(world, nodes=3, volumes=volumes)
        yield cluster
        cluster.checker.nothing_unhandled()
        cluster.bury()


def settled(cluster: Cluster) -> tuple[Host, list[Host]]:
    """The node that serves v1, and the others."""
    cluster.start()
    cluster.world.run_until(SETTLED_MS)
    server = cluster.server("v1")
    assert server is not None
    return server, [host for host in cluster.hosts.values() if host is not server]


def served_by(cluster: Cluster, lasts_ms: float) -> list[str]:
    """Who serves v1 at every moment, each once in a row; "" = nobody."""
    found: list[str] = []
    until = cluster.world.now + lasts_ms
    while cluster.world.now < until:
        cluster.world.run_until(cluster.world.now + 50)
        server = cluster.server("v1")
        name = server.name if server else ""
        if found[-1:] != [name]:
            found.append(name)
    return found


def reports(cluster: Cluster) -> dict[str, VolumeReport]:
    leader = cluster.leader()
    assert leader is not None and leader.daemon.node is not None
    nodes = leader.daemon.node.facts().nodes
    return {name: node.report.volumes["v1"] for name, node in nodes.items() if node.report is not None}


def test_a_restart_of_every_hactld_moves_nothing_though_a_foreign_disk_is_silent() -> None:
    """Its first scan waited for that disk, it sent no beat meanwhile, and node watch took it for hung."""
    with cluster_of_three() as cluster:
        server, _ = settled(cluster)
        for host in cluster.hosts.values():
            host.paths[FOREIGN_DEVICE].cut("silent", None)
        for host in cluster.hosts.values():
            host.daemon.kill(restart=True)
            assert served_by(cluster, 6000) == [server.name]


def test_a_restarted_hactld_whose_own_disk_is_silent_still_holds_the_volume_and_gives_it_up_in_time() -> None:
    with cluster_of_three() as cluster:
        server, others = settled(cluster)
        for path in server.paths.values():
            path.cut("silent", None)
        server.daemon.kill(restart=True)
        cluster.world.run_until(cluster.world.now + 2000)
        assert reports(cluster)[server.name].holding
        served = served_by(cluster, 10_000)
        assert served[-1] in [host.name for host in others], served


def test_a_backup_whose_disk_fell_silent_with_the_servers_is_not_sent_in() -> None:
    """Its last check was good, and it was called ready for ever: it hung in the takeover, and nobody else was asked."""
    with cluster_of_three() as cluster:
        server, (first, last) = settled(cluster)
        for host in (server, first):
            for path in host.paths.values():
                path.cut("switch", None)
        served = served_by(cluster, 8000)
        assert served == [server.name, "", last.name]
        seen = reports(cluster)[first.name]
        assert not seen.ready and "its disk has not answered for" in seen.why


def test_nodes_with_full_disks_elect_a_leader_and_take_the_volume() -> None:
    with cluster_of_three() as cluster:
        server, others = settled(cluster)
        cluster.world.run_until(cluster.world.now + 6000)
        for host in others:
            host.files.refuse(Refusal.FULL)
        others[0].watch.kill(restart_ms=300)
        cluster.world.run_until(cluster.world.now + 15_000)
        assert all(seen.ready for seen in reports(cluster).values())
        assert all(host.daemon.node.state_check.full for host in others)
        server.crash()
        assert served_by(cluster, 8000)[-1] in [host.name for host in others]


@pytest.mark.parametrize("refusal", [Refusal.READ_ONLY, Refusal.HUNG])
def test_a_node_that_can_write_no_epoch_down_is_not_ready_and_not_sent_in(refusal: Refusal) -> None:
    with cluster_of_three() as cluster:
        server, (full, other) = settled(cluster)
        full.files.refuse(refusal)
        cluster.world.run_until(cluster.world.now + 10_000)
        assert {name: seen.ready for name, seen in reports(cluster).items()} == {
            server.name: True, full.name: False, other.name: True
        }  # fmt: skip
        leader = cluster.leader()
        assert leader is not None and leader.daemon.node is not None
        said = leader.daemon.node.facts().nodes[full.name].report
        assert said is not None and "/var/lib/hactl" in said.unfit
        full.files.accept()
        cluster.world.run_until(cluster.world.now + 10_000)
        assert reports(cluster)[full.name].ready


def test_a_volume_is_not_taken_over_while_another_one_has_its_name() -> None:
    """A takeover went by the name alone: clients of the one volume got the other one's data."""
    with cluster_of_three(volumes=2) as cluster:
        server, others = settled(cluster)
        _, other = cluster.units.values()
        label = cluster._label("v1", other.name, "n1")
        seed_label(other, replace(label, volume_uuid="made-later"))
        assert served_by(cluster, 10_000) == [server.name], "who serves it goes on"
        assert not any(reports(cluster)[host.name].ready for host in others)
        server.crash()
        assert served_by(cluster, 10_000)[-1] == ""


def test_a_state_directory_that_hangs_takes_no_volume_from_its_node() -> None:
    """Every node records every takeover. A write on the event loop of hactld would keep it from sending heartbeats."""
    with cluster_of_three(volumes=2) as cluster:
        server, others = settled(cluster)
        source = cluster.server("v2")
        target = next(host for host in others if host is not source)
        assert source is not None and source is not server
        server.files.refuse(Refusal.HUNG)
        cluster.command("move", volume="v2", node=target.name)
        assert served_by(cluster, 20_000) == [server.name]
        assert cluster.server("v2") is target


def test_a_node_whose_helper_programs_cannot_start_is_not_ready_and_not_sent_in():
    with scenario() as cluster:
        primary, (broken, other) = cluster.serve()
        broken.python_error = "No module named 'fs'"
        cluster.until(lambda: any("helper programs cannot start" in line for line in complaints(other)))
        primary.crash()
        cluster.until(lambda: cluster.server("v1") is other)
        assert cluster.reports(broken)["v1"].epoch_meant == 0
        broken.python_error = ""
        cluster.until(lambda: cluster.is_ready(broken))


@pytest.mark.parametrize("silent_ms", [500, 2500], ids=["within the first scan", "after it"])
def test_a_restarted_node_is_not_shown_as_ready_before_it_has_found_its_volume(silent_ms):
    with scenario() as cluster:
        primary, (restarted, _) = cluster.serve()
        path = cluster.path_to(restarted, "v1")

        def shown_as_ready():
            return next(node.ready for node in status_on(primary).nodes if node.name == restarted.name)

        path.cut("slow", None)
        restarted.daemon.kill()
        cluster.until(lambda: not shown_as_ready())
        restarted.daemon.start()
        cluster.world.after(silent_ms, lambda: path.heal("slow"))
        cluster.until(shown_as_ready)
        assert cluster.is_ready(restarted)


def test_the_report_of_an_ended_hactld_does_not_show_the_next_one_as_ready(monkeypatch):
    adopt = Inventory.adopt

    async def slowly(inventory):
        await asyncio.sleep(1.5)
        await adopt(inventory)

    with scenario() as cluster:
        primary, (other, _) = cluster.serve()

        def shown():
            return next(node for node in status_on(other).nodes if node.name == primary.name)

        monkeypatch.setattr(Inventory, "adopt", slowly)
        primary.daemon.kill()
        cluster.until(lambda: shown().daemon == "gone")
        primary.daemon.start()
        cluster.until(lambda: shown().daemon == "ok")
        assert shown().reasons == ("its hactld has not reported yet",)
        cluster.until(lambda: shown().ready)
        assert "v1" in primary.daemon.node.volumes.seen


def test_a_silent_disk_that_is_no_volume_does_not_keep_a_restarted_node_from_being_ready():
    with scenario() as cluster:
        primary, (restarted, _) = cluster.serve()
        restarted.paths[FOREIGN_DEVICE].cut("silent", None)
        cluster.restart_hactld(restarted)
        cluster.until(lambda: all(node.ready for node in status_on(primary).nodes) and cluster.is_ready(restarted))


@pytest.mark.parametrize("prepare_s", [0.9, 2.5, 3.9])
def test_a_backup_stays_ready_after_a_slow_preparation(monkeypatch, prepare_s):
    prepare, delays = Executor.prepare, [prepare_s]

    async def slow_once(executor):
        if executor is volume.runtime.executor and delays:
            await asyncio.sleep(delays.pop())
        await prepare(executor)
        prepared.append(executor)

    with cluster_of_three() as cluster:
        _, (backup, _) = settled(cluster)
        volume, prepared, ready = backup.daemon.node.volumes.seen["v1"], [], []
        monkeypatch.setattr(Executor, "prepare", slow_once)
        for _ in range(180):
            was_prepared = volume.runtime.executor in prepared
            cluster.world.run_until(cluster.world.now + 50)
            if was_prepared:
                ready.append(not volume.unready())
        assert set(ready) == {True}


@pytest.mark.parametrize("late_ms", range(0, 2000, 250))
def test_a_primary_that_lost_its_disk_for_a_moment_stays_ready_once_it_is_ready_again(late_ms):
    """The result from before the fault must not count for a moment and then expire before the next check."""
    with scenario() as cluster:
        primary, others = cluster.serve()
        cluster.world.run_until(cluster.world.now + late_ms)
        path = cluster.path_to(primary, "v1")
        path.cut("silent", None)
        cluster.until(lambda: cluster.server("v1") in others)
        cluster.world.run_until(cluster.world.now + 1500)
        path.heal("silent")
        volume = primary.daemon.node.volumes.seen["v1"]
        cluster.until(lambda: volume.runtime.machine.phase is VolumePhase.STANDBY and not volume.unready())
        for _ in range(60):
            cluster.world.run_until(cluster.world.now + 50)
            assert volume.unready() == ""
