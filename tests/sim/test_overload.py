"""A node whose hactld is slow or silent stops serving only for a healthier successor."""

import random
from dataclasses import replace

import pytest

from hactl.cluster.placement.succession import OBSERVED_MS
from hactl.daemon.keepalive import Keepalive
from hactl.protocol.nodes import SetMaintenance
from hactl.protocol.phases import VolumePhase
from hactl.protocol.placement import MoveVolume
from hactl.volume.state_machine.state import SERVED

from .faults import starve
from .files import Refusal
from .kernel import SimVolumeService
from .outages import status_on
from .scenario import scenario

pytestmark = pytest.mark.sim


def epochs(cluster):
    return {volume: cluster.label(cluster.units_of(volume)[0]).epoch for volume in cluster.volumes}


def serve_all(cluster):
    primary, backups = cluster.serve()
    hosts = cluster.hosts.values()
    cluster.until(lambda: all(cluster.server(v) and cluster.is_ready(h, v) for v in cluster.volumes for h in hosts))
    cluster.run(2000)
    return primary, backups


def keeps_serving(cluster, ms):
    """No gate closes for a moment, and no node fences another."""
    servers, before = {volume: cluster.server(volume) for volume in cluster.volumes}, epochs(cluster)
    for _ in range(int(ms // 20)):
        cluster.run(20)
        serving = all(host.kernel.gate_open(v) and host.kernel.takes_writes(v) for v, host in servers.items())
        assert serving, "\n".join(cluster.world.story()[-40:])
    assert epochs(cluster) == before


def set_maintenance(cluster):
    cluster.call(cluster.leader(), SetMaintenance(on=True))
    cluster.until(lambda: all(host.daemon.node.orders().maintenance for host in cluster.hosts.values()))


@pytest.mark.parametrize("first", ["primary", "backup"])
@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_volumes_are_served_while_hactld_is_stopped_on_all_nodes(fault, first):
    """The nodes stop a second apart, and the primary returns three seconds after the others."""
    with scenario(volumes=3) as cluster:
        primary, backups = serve_all(cluster)
        for host in [primary, *backups] if first == "primary" else [*backups, primary]:
            if host is primary or host is backups[0]:
                keeps_serving(cluster, 400)
            getattr(host.daemon, fault)()
        keeps_serving(cluster, 20_000)
        for host in (*backups, primary):
            host.daemon.resume()
            host.daemon.start()
            keeps_serving(cluster, 1500)
        keeps_serving(cluster, OBSERVED_MS + 2000)
        assert status_on(primary).problems == ()


@pytest.mark.parametrize("seed", range(4))
def test_volumes_are_served_while_hactld_is_starved_on_all_nodes(seed):
    with scenario(volumes=3) as cluster:
        serve_all(cluster)
        for host in cluster.hosts.values():
            starve(host, 20_000, random.Random(f"{seed} {host.name}"))
        keeps_serving(cluster, 20_000 + OBSERVED_MS + 2000)


def test_the_volumes_of_a_node_that_is_starved_for_ten_minutes_move_once():
    with scenario(volumes=2, together=True) as cluster:
        primary, _ = serve_all(cluster)
        before = epochs(cluster)
        starve(primary, 600_000, random.Random(1))
        cluster.until(lambda: all(cluster.server(volume) not in (None, primary) for volume in cluster.volumes))
        cluster.run(3000)
        keeps_serving(cluster, 600_000)
        assert epochs(cluster) == {volume: epoch + 1 for volume, epoch in before.items()}


def test_a_load_that_makes_every_primary_hang_moves_the_volume_a_limited_number_of_times():
    with scenario() as cluster:
        serve_all(cluster)
        before = epochs(cluster)["v1"]
        for _ in range(12):
            primary = cluster.until(lambda: cluster.server("v1"))
            primary.daemon.pause()
            cluster.run(4000)
            primary.daemon.resume()
            cluster.run(OBSERVED_MS + 2000)
        assert epochs(cluster)["v1"] - before <= 2 * len(cluster.hosts) - 1


@pytest.mark.parametrize("leads", [True, False])
def test_a_healthy_backup_node_takes_over_without_a_further_wait(leads):
    with scenario() as cluster:
        primary, backups = serve_all(cluster)
        if (cluster.leader() is primary) != leads:
            cluster.call(primary, MoveVolume(volume="v1", node=(cluster.leader() if leads else backups[0]).name))
            cluster.until(lambda: cluster.server("v1") not in (None, primary))
            primary = cluster.server("v1")
            cluster.run(3000)
        primary.daemon.pause()
        cluster.until(lambda: primary.watch.core.state.daemon.status.name == "HUNG")
        hung_at, timing = cluster.world.now, cluster.config.timing
        cluster.until(lambda: not primary.kernel.gate_open("v1"))
        assert cluster.world.now - hung_at <= timing.finish_ms + 40
        cluster.until(lambda: cluster.server("v1"))


def test_a_slow_backup_node_takes_over_from_a_hactld_that_stays_silent():
    with scenario() as cluster:
        primary, backups = serve_all(cluster)
        for host in backups:
            host.daemon.pause()
        cluster.run(1500)
        for host in backups:
            host.daemon.resume()
        primary.daemon.pause()
        keeps_serving(cluster, 5000)
        cluster.until(lambda: cluster.server("v1") in backups)


def test_a_hung_hactld_keeps_its_volume_in_maintenance_mode():
    with scenario() as cluster:
        primary, backups = serve_all(cluster)
        set_maintenance(cluster)
        primary.daemon.pause()
        keeps_serving(cluster, 20_000)
        [volume] = status_on(backups[0]).volumes
        assert {each.code for each in status_on(backups[0]).problem_details} >= {"volume-unknown", "daemon-down"}
        assert volume.server == primary.name or volume.awaits_reports
        cluster.call(backups[0], MoveVolume(volume="v1", node=backups[0].name))
        cluster.until(lambda: cluster.server("v1") is backups[0])


def test_a_hung_hactld_keeps_its_volume_until_another_node_reaches_the_disk():
    with scenario() as cluster:
        primary, backups = serve_all(cluster)
        paths = [cluster.path_to(host, "v1") for host in backups]
        for path in paths:
            path.cut("silent", None)
        cluster.until(lambda: not any(map(cluster.is_ready, backups)))
        primary.daemon.pause()
        keeps_serving(cluster, 20_000)
        paths[0].heal("silent")
        cluster.until(lambda: cluster.server("v1") is backups[0])


def test_a_node_whose_system_disk_stalls_is_no_successor():
    with scenario() as cluster:
        primary, _ = serve_all(cluster)
        for host in cluster.hosts.values():
            host.files.refuse(Refusal.HUNG)
        primary.daemon.pause()
        keeps_serving(cluster, 25_000)
        for host in cluster.hosts.values():
            host.files.accept()
        keeps_serving(cluster, 2000)
        primary.daemon.resume()
        keeps_serving(cluster, OBSERVED_MS + 2000)


@pytest.mark.parametrize("cause", ["unreliable reservations", "snapshots at risk"])
def test_a_node_that_no_successor_would_or_could_relieve_gives_up(cause, monkeypatch):
    options = {"distrust": ("v1",), "levels": ("reservation", "power")} if cause == "unreliable reservations" else {}
    monkeypatch.setattr(SimVolumeService, "needs_daemon", lambda _: cause == "snapshots at risk")
    with scenario(**options) as cluster:
        serve_all(cluster)
        for host in cluster.hosts.values():
            host.daemon.pause()
        cluster.until(lambda: cluster.server("v1") is None)


@pytest.mark.parametrize(
    ("moment", "thin", "serves"),
    [("connected", False, False), ("adopting", False, True), ("adopting", True, False), ("adopted", True, True)],
)
def test_a_hactld_that_falls_silent_while_it_starts_serves_only_what_it_knows_to_be_safe(
    moment, thin, serves, monkeypatch
):
    with scenario() as cluster:
        primary, _ = serve_all(cluster)
        set_maintenance(cluster)
        send = Keepalive.send

        def send_and_stop(keepalive):
            node = keepalive._node
            with monkeypatch.context() as patch:  # The simulation has no snapshot layer.
                for volume in node.volumes.seen.values():
                    patch.setattr(volume, "label", replace(volume.label, thin=thin))
                send(keepalive)
            phase = node.volumes.seen["v1"].runtime.machine.phase if keepalive._reporter.last else None
            reached = {"connected": True, "adopting": phase is VolumePhase.MOUNTING, "adopted": phase in SERVED}
            if node.config.me == primary.name and reached[moment]:
                primary.daemon.pause()

        monkeypatch.setattr(Keepalive, "send", send_and_stop)
        monkeypatch.setattr(Keepalive, "before_step", send_and_stop)
        primary.daemon.kill()
        primary.daemon.start()
        cluster.until(lambda: primary.daemon.paused)
        cluster.run(10_000)
        assert primary.kernel.gate_open("v1") is serves


def test_a_volume_without_a_backup_node_is_given_up_only_for_another_one_that_is_down():
    """n1 is the only node for v1, and is silent when the leader restarts. v2 can fail over from n2 to n3."""
    with scenario(nodes=5, volumes=2) as cluster:
        n1, n2, n3, *_ = cluster.hosts.values()
        cluster.relabel(cluster.units_of("v1")[0], nodes=("n1",))
        cluster.relabel(cluster.units_of("v2")[0], nodes=("n2", "n3"), owner="n2")
        serve_all(cluster)
        n1.daemon.pause()
        keeps_serving(cluster, 3000)
        cluster.restart_hactld(cluster.leader())
        keeps_serving(cluster, OBSERVED_MS + 2000)
        status = status_on(cluster.leader())
        assert {each.code for each in status.problem_details if each.volume == "v1"} == {"volume-unknown"}
        n2.crash()
        cluster.until(lambda: cluster.server("v2") is n3)


def test_a_leader_that_was_stopped_revokes_no_node_for_what_it_reads_in_old_views():
    with scenario() as cluster:
        serve_all(cluster)
        leader = cluster.leader()
        other = next(host for host in cluster.hosts.values() if host not in (leader, cluster.server("v1")))
        node, revoked = leader.daemon.node, []
        node.leader.revoke = revoked.append
        old = replace(node.view.nodes[other.name], daemon="hung", gave_up=True)
        view = replace(node.view, nodes={**node.view.nodes, other.name: old})
        for age_ms, expected in ((3000, []), (0, [other.name])):
            node.nodewatch.view = replace(view, made_ms=leader.clock_ms() - age_ms)
            leader.daemon.run(node.react)
            assert revoked == expected


def test_a_hactld_whose_timers_are_late_but_whose_jobs_run_is_slow_and_keeps_its_volume(monkeypatch):
    with scenario() as cluster:
        primary, _ = serve_all(cluster)
        node, beat = primary.daemon.node, Keepalive.beat
        monkeypatch.setattr(Keepalive, "beat", lambda other: None if other._node is node else beat(other))
        keeps_serving(cluster, 6000)
        assert cluster.leader().daemon.node.facts().nodes[primary.name].slow
