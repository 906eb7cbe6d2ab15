"""The simulation's own models: NFS locks, the quorum witness, the fence agent and the administrator."""

import math

import pytest

from nodewatch.config.options import POWER, RESERVATION

from .faults import Faults
from .host import WITNESS_DEVICE
from .locks import GRACE_S, LEASE_MS
from .orders import Kind
from .test_hangs import server
from .test_storage import backups, run, running, time_until_served_ms
from .world import Violation

pytestmark = pytest.mark.sim


def test_the_owner_reclaims_its_lock_after_a_failover():
    with running(locks=True) as cluster:
        lock = cluster.locks["v1"]
        owner = lock.owner
        server(cluster).crash()
        run(cluster, LEASE_MS)
        assert not lock.undecided(cluster.world.now - 1000)
        assert (lock.owner, lock.grants, lock.reclaims) == (owner, 1, 1)


def test_the_contender_gets_the_lock_of_a_dead_owner_when_its_nfs_lease_has_expired():
    with running(locks=True) as cluster:
        lock = cluster.locks["v1"]
        expires_at = lock.owner.heard_at + LEASE_MS
        lock.kill_owner()
        cluster.world.run_until(expires_at - 600)
        assert lock.owner is None
        run(cluster, 1500)
        assert lock.owner is not None


def test_a_dead_owner_is_awaited_for_the_whole_grace_period():
    with running(locks=True) as cluster:
        lock = cluster.locks["v1"]
        lock.kill_owner()
        server(cluster).crash()
        run(cluster, GRACE_S * 900)
        assert lock.owner is None
        run(cluster, 4000)
        assert lock.owner is not None


def test_an_nfs_lease_that_expires_unnoticed_gives_the_lock_to_the_contender(monkeypatch):
    with running(locks=True) as cluster:
        with monkeypatch.context() as unreachable:
            unreachable.setattr(server(cluster).kernel, "renews_leases", lambda volume: False)
            run(cluster, LEASE_MS * 1.1)
        with pytest.raises(Violation, match="began no grace period"):
            run(cluster, 500)


def test_a_grace_period_that_ends_early_gives_the_lock_to_the_contender():
    with running(locks=True) as cluster:
        lock, primary = cluster.locks["v1"], server(cluster)
        lock.nfsd_started(primary)
        lock.nfsd_on(primary).end_grace()
        with pytest.raises(Violation, match="nobody reclaimed it"):
            run(cluster, 500)


def test_one_of_two_nodes_serves_alone_with_the_quorum_witness():
    with running(nodes=2, witness=True) as cluster:
        primary = server(cluster)
        [backup] = backups(cluster, primary)
        primary.crash()
        run(cluster, 500)
        assert time_until_served_ms(cluster) < 3000
        assert server(cluster) is backup
        assert cluster.witness.holder == backup.paths[WITNESS_DEVICE].nexus


@pytest.mark.parametrize("failure_rate", [0.0, 1.0])
def test_a_volume_without_reservations_fails_over_only_if_the_agent_works(failure_rate):
    with running(levels=(RESERVATION, POWER), distrust=("v1",)) as cluster:
        cluster.agents.failure_rate = failure_rate
        primary = server(cluster)
        primary.freeze()
        run(cluster, 6000)
        if failure_rate:
            assert cluster.server("v1") is None
        else:
            assert primary.switched_off and server(cluster) is not primary


def test_a_node_that_is_fenced_by_power_stays_off_until_the_order_is_withdrawn():
    with running(levels=(RESERVATION, POWER)) as cluster:
        faults, victim = Faults(cluster, []), backups(cluster, cluster.leader())[0]
        faults.administrator.fence(victim, math.inf, power=True)
        run(cluster, 8000)
        assert victim.switched_off and faults.orders.in_force(Kind.POWER, victim.name)
        faults.administrator.withdraw_all()
        run(cluster, 2500)
        assert victim.up and not faults.orders.possible(Kind.POWER, victim.name)


def test_a_changed_timing_survives_a_reboot():
    with running() as cluster:
        Faults(cluster, []).administrator.change_timing()
        run(cluster, 8000)
        host = cluster.hosts[1]
        host.crash()
        host.boot()
        run(cluster, 3000)
        assert host.watch.core.state.timing == cluster.config_on(cluster.hosts[2]).timing != cluster.config.timing
