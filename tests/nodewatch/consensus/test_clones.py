"""A copy of a running host starts with the same address, and is switched off again (J6)."""

import os
from dataclasses import replace

import pytest

from nodewatch.consensus.rejoin import RIVAL_GONE_MS
from tests.nodewatch.cluster_sim import SimNode, Simulation, misfortune
from tests.sim.conftest import take_shortcuts  # noqa: F401

pytestmark = pytest.mark.sim

SEEDS = int(os.environ.get("NODEWATCH_SEEDS", "4"))
RECOVERY_MS = RIVAL_GONE_MS + 12_000


class CloneSimulation(Simulation):
    """Both hosts receive what is sent to their address, unless they are `unplugged`. The clone runs no hactld."""

    def __init__(self, seed, **options):
        self.original = self.clone = self.unplugged = None
        super().__init__(seed, **options)
        self.run_until(5000)

    def start_clone(self, number, clock_ahead=1):
        self.original = self.nodes[number]
        self.clone = SimNode(self, self.original.config)
        self.clone.stable = replace(self.original.stable, generation=self.original.stable.generation + clock_ahead)
        self.clone.start()

    def transmit(self, sender, receiver, datagram, link=0):
        for host in (receiver, self.clone) if receiver is self.original else (receiver,):
            if self.unplugged not in (sender, host):
                super().transmit(sender, host, datagram, link)

    def gate_opened(self, node):
        """While the clone runs and counts, the other nodes' leases rest on its acknowledgements."""
        nodes = self.nodes
        is_newer = self.clone and self.clone.watch and self.clone.stable.generation > self.original.stable.generation
        if is_newer and node is not self.original and not self.unplugged:
            self.nodes = nodes | {self.clone.number: self.clone}
            assert not self.original.gate_open()
        super().gate_opened(node)
        self.nodes = nodes

    def run_for(self, duration_ms):
        self.run_until(self.now + duration_ms)


def has_lease(node):
    return node.watch is not None and bool(node.watch.view(node.clock()).lease_left_ms)


def assert_rejoined_without_state(sim):
    sim.run_for(RECOVERY_MS)
    assert sim.settled() is None, sim.settled()
    assert any(f"{sim.original.config.name} this node now takes part" in line for line in sim.transcript)


@pytest.mark.parametrize(
    ("options", "number"),
    [({}, 1), ({}, 3), ({"nodes": 2}, 1), ({"nodes": 2, "witness": 1}, 2), ({"nodes": 5, "voters": (1, 2, 3)}, 4)],
)
def test_the_original_rejoins_when_its_clone_is_gone(options, number):
    sim = CloneSimulation(1, **options)
    sim.start_clone(number, clock_ahead=10**9)
    sim.run_for(5000)
    assert not has_lease(sim.original)
    sim.clone.power_off()
    assert_rejoined_without_state(sim)


def test_a_clone_that_sent_a_single_heartbeat_does_not_shut_the_original_out():
    sim = CloneSimulation(1)
    sim.start_clone(2)
    sim.clone.power_off()
    assert_rejoined_without_state(sim)


def test_a_node_whose_clock_and_state_went_back_rejoins():
    sim = CloneSimulation(1)
    sim.original = node = sim.nodes[2]
    sim.clone, generation = SimNode(sim, node.config), node.stable.generation
    for start in (generation + 1000, generation):
        node.kill()
        node.stable = replace(node.stable, generation=start)
        node.start()
        sim.run_for(3000)
    assert_rejoined_without_state(sim)


def test_a_running_clone_is_not_displaced_even_if_only_one_node_hears_it():
    sim = CloneSimulation(1)
    sim.start_clone(2)
    sim.run_for(2000)
    life, transmit = sim.original.life, sim.transmit
    sim.transmit = lambda *way: None if way[:2] == (sim.clone, sim.nodes[1]) else transmit(*way)
    sim.run_for(RECOVERY_MS)
    assert sim.original.life == life and not has_lease(sim.original)
    assert "another one has started as n2" in str(sim.original.watch.view(sim.original.clock()).conflict)


def test_the_original_waits_for_a_node_that_may_still_count_the_clone():
    sim = CloneSimulation(1)
    sim.start_clone(2)
    sim.run_for(2000)
    life = sim.original.life
    apart = ({sim.clone, sim.nodes[1]}, {sim.original, sim.nodes[3]})
    sim._arrive = lambda *way: None if set(way[:2]) in apart else Simulation._arrive(sim, *way)
    sim.run_for(RECOVERY_MS)
    assert sim.original.life == life and not has_lease(sim.original)


def test_a_clone_that_was_only_unplugged_does_not_count_when_it_returns():
    sim = CloneSimulation(1)
    sim.start_clone(2)
    sim.run_for(5000)
    sim.unplugged = sim.clone
    assert_rejoined_without_state(sim)
    sim.unplugged, life = None, sim.clone.life
    for _ in range(RECOVERY_MS // 200):
        sim.run_for(200)
        assert has_lease(sim.original) and not has_lease(sim.clone)
    assert sim.clone.life == life


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_promise_is_broken_if_other_faults_strike_while_the_original_returns(seed):
    sim = CloneSimulation(seed, nodes=3 + seed % 3)
    sim.start_clone(1 + seed % 2)
    sim.run_for(sim.random.uniform(0, 4000))
    sim.clone.power_off()
    sim.run_for(sim.random.uniform(0, RIVAL_GONE_MS))
    sim.run_until(misfortune(sim, storms=2) + RECOVERY_MS)
    assert sim.settled() is None, sim.settled()
