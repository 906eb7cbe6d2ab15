"""Quick and patient nodes, alone and among each other."""

from __future__ import annotations

import pytest

from nodewatch import events as ev
from nodewatch.config.timing import Timing
from nodewatch.core import pace
from nodewatch.ipc.details import FallbackView
from nodewatch.ipc.view import FALLBACK_REASONS
from tests.nodewatch.cluster_sim import SimNode, Simulation, new_state
from tests.sim.conftest import take_shortcuts  # noqa: F401

TIMING = Timing()


def settled(seed: int = 1, *, exact_kernels: float = 1.0) -> Simulation:
    sim = Simulation(seed, exact_kernels=exact_kernels)
    sim.run_until(8000)
    assert sim.settled() is None, sim.settled()
    return sim


def quick(sim: Simulation) -> list[bool]:
    return [node.watch.state.liveness.quick for node in sim.nodes.values() if node.watch is not None]


def limits(sim: Simulation) -> set[int]:
    return {node.watch.state.liveness.overdue_ms for node in sim.nodes.values() if node.watch is not None}


def dead_for_ms(sim: Simulation, victim: SimNode) -> float:
    """Until another node may serve in its place."""
    victim.power_off()
    began = sim.now
    while sim.owner == victim.number:
        sim.run_until(sim.now + 5)
    return sim.now - began


@pytest.mark.parametrize("seed", range(6))
def test_a_quiet_cluster_is_quick_and_waits_for_no_lease(seed: int) -> None:
    sim = settled(seed)
    assert quick(sim) == [True] * 3
    assert limits(sim) == {TIMING.quick_overdue_ms}
    lead_ms, disk_ms = 110, 1600  # the simulation's hactld looks every 100 ms; a vote and a promise on slow disks
    assert dead_for_ms(sim, sim.nodes[sim.owner]) < TIMING.quick_overdue_ms / 0.95 + lead_ms + disk_ms


def test_it_sends_fewer_than_ten_heartbeats_a_second_to_each_peer() -> None:
    sim = settled()
    before = sim.packets
    sim.run_until(sim.now + 20_000)
    assert 8 < (sim.packets - before) / 3 / 2 / 20 < 10


def test_one_kernel_without_filters_makes_all_patient() -> None:
    sim = settled(exact_kernels=0.0)
    assert quick(sim) == [False] * 3
    sim = Simulation(1, exact_kernels=1.0)
    sim.nodes[2].exact = False
    sim.run_until(8000)
    assert quick(sim) == [True, False, True]
    assert limits(sim) == {TIMING.overdue_ms}
    sim.nodes[2].power_off()
    sim.run_until(sim.now + 2000)
    assert limits(sim) == {TIMING.quick_overdue_ms}


def test_a_node_that_stood_still_is_patient_until_it_had_peace() -> None:
    sim = settled()
    node = sim.nodes[2]
    node.paused = True
    sim.after(420, node.resume)
    sim.run_until(sim.now + 1000)
    assert quick(sim) == [True, False, True]
    assert limits(sim) == {TIMING.overdue_ms}
    sim.run_until(sim.now + pace.CALM_MS + 2000)
    assert quick(sim) == [True] * 3
    assert sim.takeovers == 0


def test_a_fallback_is_counted_once_with_its_duration() -> None:
    sim = settled()
    node = sim.nodes[2]
    assert node.watch.view(node.clock()).fallbacks == FallbackView(
        counts=dict.fromkeys(FALLBACK_REASONS, 0), total_ms=0, cause=""
    )
    node.paused = True
    sim.after(420, node.resume)
    sim.run_until(sim.now + 5420)
    assert 4500 < node.watch.view(node.clock()).fallbacks.total_ms < 5500
    while not node.watch.state.liveness.quick:
        sim.run_until(sim.now + 100)
    ended = node.watch.view(node.clock()).fallbacks
    sim.run_until(sim.now + 3000)
    assert node.watch.view(node.clock()).fallbacks == ended
    assert ended.counts == {"acknowledgement": 0, "stall": 1, "loss": 0}
    assert ended.cause.startswith("did not run")
    assert ended.total_ms > 5500


def test_values_that_leave_no_room_for_a_lost_packet_are_never_quick() -> None:
    assert TIMING.can_be_quick
    assert not Timing(overdue_ms=600).can_be_quick
    assert not Timing(drift_percent=20).can_be_quick


def test_a_heartbeat_promises_a_short_lease_only_when_the_longer_ones_are_over() -> None:
    state = new_state()
    state.serving.exact_gates, state.liveness.calm_from_ms = True, 1000
    state.now_ms = 999
    state.serving.lease.sent(1, state.now_ms, pace.lease_ms(state))
    assert state.serving.lease.latest_ms == 999 + TIMING.lease_ms
    state.now_ms = 999 + TIMING.lease_ms - TIMING.quick_lease_ms - 1
    assert pace.lease_ms(state) == TIMING.quick_lease_ms
    assert not pace.is_quick(state)
    state.now_ms += 1
    assert pace.is_quick(state)
    state.serving.gates.register("v1", now_ms=state.now_ms, latched=False, nfsd_started_ms=state.now_ms, exact=False)
    assert not pace.is_quick(state)


def test_a_process_disturbed_at_its_start_is_not_quick_sooner_than_the_last_one_may_serve() -> None:
    """R11: what the process before it left open may last for guard_ms."""
    sim = Simulation(1, exact_kernels=1.0)
    sim.run_until(8000)
    node = sim.nodes[2]
    node.kill()
    node.start()
    assert node.watch is not None
    state = node.watch.state
    pace.look(state, TIMING.overdue_ms)
    while not state.liveness.quick:
        sim.run_until(sim.now + 10)
        assert state.now_ms - state.start_ms < 60_000
    assert state.now_ms - state.start_ms >= state.guard_ms


@pytest.mark.parametrize("pause_ms", [330, 370])
def test_a_quick_node_that_stood_still_blames_nobody_for_the_silence(pause_ms: int) -> None:
    for phase_ms in range(0, 100, 20):
        sim = settled()
        node = sim.nodes[3]
        sim.run_until(sim.now + phase_ms)
        node.run_daemon()
        node.paused = True
        sim.run_until(sim.now + pause_ms)
        node.feed(ev.Tick(now_ms=node.clock()))  # before what waits in its sockets
        assert all(peer.alive for peer in node.watch.state.peers.values())
