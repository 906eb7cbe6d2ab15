"""The shipped cores on the corosync engine under simulated misfortune, with all the checks of `cluster_sim.py`."""

from __future__ import annotations

import os

import pytest

from nodewatch import events as ev
from nodewatch.config.timing import PatientTiming, Timing
from nodewatch.core.watch import NodeWatch
from nodewatch.wire.heartbeat import HeartbeatFlag
from tests.nodewatch.broken_cores import Altered
from tests.nodewatch.cluster_sim import Violation, misfortune
from tests.nodewatch.engines.ring_sim import TIMING, RingSimulation
from tests.sim.conftest import take_shortcuts  # noqa: F401

pytestmark = pytest.mark.sim

SEEDS = int(os.environ.get("NODEWATCH_SEEDS", "12"))


def run_seed(seed: int, *, storms: int = 5) -> RingSimulation:
    sim = RingSimulation(seed, nodes=3 if seed % 3 else 5)
    whole = misfortune(sim, storms=storms)
    sim.run_until(whole)
    while (missing := sim.settled()) is not None:
        if sim.now > whole + 20_000:
            sim.fail(f"no recovery within 20 s: {missing}")
        sim.run_until(sim.now + 100)
    return sim


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_promise_is_broken_and_the_cluster_recovers(seed: int) -> None:
    run_seed(seed)


def test_the_simulation_does_take_volumes_over() -> None:
    assert any(run_seed(seed, storms=3).takeovers for seed in range(1, 5))


def test_a_lost_node_costs_the_others_no_lease_while_corosync_forms_its_ring() -> None:
    for seed in range(20):
        sim = RingSimulation(seed)
        sim.owner = 3
        sim.run_until(6000 + 37 * seed)
        assert sim.settled() is None, sim.settled()
        told = len(sim.transcript)
        sim.nodes[1 + seed % 2].power_off()
        while sim.now < 9000 + 37 * seed:
            sim.run_until(sim.now + 5)
            assert sim.nodes[3].gate_open(), "\n".join(sim.transcript[told:])
        assert sim.takeovers == 0
        assert any("left corosync's group" in line for line in sim.transcript[told:])


@pytest.mark.parametrize("lost", [1, 2], ids=["leader", "follower"])
def test_a_quick_primary_refuses_no_request_while_corosync_forms_its_ring(lost: int) -> None:
    for later_ms in range(0, 120, 20):
        sim = quick_ring(owner=3, later_ms=later_ms)
        sim.nodes[lost].power_off()
        for _ in range(500):
            sim.run_until(sim.now + 5)
            assert sim.nodes[3].gate_open() and not sim.nodes[3].refusing, "\n".join(sim.transcript[-20:])


def quick_ring(*, owner: int, later_ms: int = 0, core: type[NodeWatch] = NodeWatch) -> RingSimulation:
    sim = RingSimulation(1, core=core, exact_kernels=1.0)
    sim.owner, sim.slow_writes, sim.daemon_notices = owner, 0.0, 0.0
    sim.run_until(9000 + later_ms)
    assert all(node.watch is not None and node.watch.state.liveness.quick for node in sim.nodes.values())
    return sim


def test_a_short_delay_of_the_ring_makes_no_node_patient() -> None:
    sim = quick_ring(owner=3)
    sim.totem._last_ms = sim.now + 300
    sim.run_until(sim.now + 2000)
    assert [node.watch.state.liveness.quick for node in sim.nodes.values()] == [True] * 3


def test_a_quick_primary_is_replaced_before_a_patient_lease_could_end() -> None:
    sim = quick_ring(owner=3)
    sim.nodes[3].power_off()
    sim.run_until(sim.now + TIMING.lease_ms - TIMING.heartbeat_ms)
    assert sim.takeovers == 1


def test_no_heartbeat_on_corosync_has_the_flag_of_the_shortest_lease() -> None:
    peers = quick_ring(owner=3).nodes[1].watch.state.peers.values()
    assert [(peer.quick, peer.status.flags & HeartbeatFlag.QUICK) for peer in peers] == [(True, 0)] * 2


class CountsTheLeaseOfTheBuiltinEngine(Altered):
    """R11 with another quick lease than the one that the peer has."""

    instead = ((PatientTiming, "quick_saves_ms", Timing(lease_ms=TIMING.lease_ms).quick_saves_ms),)


def test_a_node_that_counts_with_too_short_a_quick_lease_is_noticed() -> None:
    def cut_off_primary(core: type[NodeWatch]) -> None:
        sim = quick_ring(owner=3, core=core)
        sim.network.cuts |= {(3, 1), (3, 2), (1, 3), (2, 3)}
        sim.run_until(sim.now + 3000)
        assert sim.takeovers == 1

    cut_off_primary(NodeWatch)
    with pytest.raises(Violation):
        cut_off_primary(CountsTheLeaseOfTheBuiltinEngine)


def test_silence_shorter_than_a_lease_makes_no_member_overdue() -> None:
    sim = RingSimulation(1)
    sim.owner = 3
    sim.run_until(6000)
    told = len(sim.transcript)
    sim.nodes[3].paused = True
    sim.run_until(7400)
    sim.nodes[3].resume()
    sim.run_until(9000)
    assert not any("overdue" in line for line in sim.transcript[told:]), "\n".join(sim.transcript[told:])
    assert sim.takeovers == 0


def test_a_member_that_hangs_for_a_whole_lease_is_overdue() -> None:
    sim = RingSimulation(1)
    sim.owner = 3
    sim.run_until(6000)
    sim.nodes[3].paused = True
    sim.run_until(9000)
    assert any("cause=silence" in line for line in sim.transcript)
    assert sim.takeovers == 1


def test_after_a_change_of_the_group_a_node_beats_at_once_and_once_more_before_its_pace() -> None:
    sim = RingSimulation(1)
    sim.run_until(6000)
    watch, now = sim.nodes[2].watch, sim.nodes[2].clock()
    assert watch is not None

    def beats(event: ev.Event) -> bool:
        return any(isinstance(effect, ev.Transmit) and len(effect.to) == 2 for effect in watch.step(event))

    pace_ms = sim.config.timing.heartbeat_ms
    assert beats(ev.GroupChanged(now_ms=now, present=frozenset({1, 2, 3}), quorate=True))
    assert watch.deadline_ms() <= now + pace_ms // 4
    assert beats(ev.Tick(now_ms=now + pace_ms // 4))
    assert not beats(ev.Tick(now_ms=now + pace_ms // 2))
