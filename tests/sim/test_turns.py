"""A node starts only a few volumes at a time, and one that hangs does not keep the others waiting."""

import pytest

from hactl.volume.state_machine import VolumePhase

from .test_storage import run, running

pytestmark = pytest.mark.sim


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
            phases = [runtime.machine.phase for runtime in runtimes(other)]
            most = max(most, sum(phase in (VolumePhase.MOUNTING, VolumePhase.EXPORTING) for phase in phases))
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
