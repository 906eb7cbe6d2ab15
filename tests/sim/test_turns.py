"""A node starts only a few volumes at a time, and one that hangs does not keep the others waiting."""

import pytest

from hactl.protocol.phases import VolumePhase
from hactl.volume.inventory import Inventory
from hactl.volume.steps.turns import Turns

from .test_storage import run, running

pytestmark = pytest.mark.sim
STARTING = (VolumePhase.ACQUIRING, VolumePhase.MOUNTING, VolumePhase.EXPORTING)


def runtimes(host):
    return list(host.daemon.node.volumes.running())


def served(cluster):
    return [volume for volume in cluster.volumes if cluster.server(volume) is not None and cluster.server(volume).up]


def test_the_volumes_of_a_lost_node_start_two_at_a_time():
    with running(nodes=2, witness=True, volumes=8) as cluster:
        lost, most = cluster.server("v1"), 0
        [other] = (host for host in cluster.hosts.values() if host is not lost)
        assert sum(runtime.machine.holding for runtime in runtimes(lost)) > 2
        lost.crash()
        for _ in range(1500):
            run(cluster, 2)
            phases = [runtime.machine.phase for runtime in runtimes(other) if not runtime.queued]
            most = max(most, sum(phase in STARTING for phase in phases))
        assert most == 2 and served(cluster) == list(cluster.volumes)


def test_volumes_whose_disks_hang_delay_the_others_by_one_turn():
    with running(nodes=2, witness=True, volumes=8) as cluster:
        lost = cluster.server("v1")
        *hanging, last = (runtime.name for runtime in runtimes(lost) if runtime.machine.holding)
        units = [unit for volume in hanging for unit in cluster.units_of(volume)]
        for path in (path for host in cluster.hosts.values() for path in host.paths.values() if path.unit in units):
            path.cut("pause", None)
        lost.crash()
        run(cluster, 4000)
        assert last in served(cluster) and not set(hanging) & set(served(cluster))


def test_a_node_that_starts_volumes_checks_only_those_in_service_and_scans_only_on_demand(monkeypatch):
    with running(volumes=3) as cluster:
        host, done = cluster.server("v1"), set()
        inventory = host.daemon.node.volumes

        def note(owner, method, name):
            real = getattr(owner, method)
            monkeypatch.setattr(owner, method, lambda *arguments: done.add(name) or real(*arguments))

        def work_within(ms):
            done.clear()
            run(cluster, ms)
            return done

        for runtime in runtimes(host):
            note(runtime.executor, "check_service", runtime.name)
        scan = Inventory.scan
        monkeypatch.setattr(
            Inventory, "scan", lambda self, **how: (self is inventory and done.add("scan")) or scan(self, **how)
        )
        held = {runtime.name for runtime in runtimes(host) if runtime.machine.holding}
        assert held < set(cluster.volumes)
        with monkeypatch.context() as starting:
            starting.setattr(Turns, "busy", True)
            run(cluster, 100)
            assert work_within(6000) == held
            host.daemon.loop.call_soon(inventory.rescan)
            host.daemon.loop.call_soon(inventory.check_health)
            assert work_within(100) == {*cluster.volumes, "scan"}
        assert work_within(6000) == {*cluster.volumes, "scan"}
