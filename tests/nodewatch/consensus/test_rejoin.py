"""Nodes without state: the first start, a replaced disk, a restored backup."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import Any

import pytest

from nodewatch import events as ev
from nodewatch.consensus.stable import Stable
from nodewatch.core.watch import NodeWatch
from tests.nodewatch.cluster_sim import SimNode, Simulation, Violation, run_lost_state_seed
from tests.sim.conftest import take_shortcuts  # noqa: F401

pytestmark = pytest.mark.sim

SEEDS = int(os.environ.get("NODEWATCH_SEEDS", "18"))


@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_promise_is_broken_and_the_cluster_recovers_when_nodes_lose_their_state(seed: int) -> None:
    run_lost_state_seed(seed)


def first_start(nodes: int, *, witness: int = 0, missing: int = 0) -> Simulation:
    sim = Simulation(1, nodes=nodes, witness=witness)
    sim.slow_writes = 0.0
    for node in sim.nodes.values():
        node.stable = Stable()
    for number in sim.nodes:
        if missing not in (0, number):
            sim.network.cuts.update({(number, missing), (missing, number)})
    return sim


def install_anew(node: SimNode, stable: Stable | None = None) -> None:
    generation = node.stable.generation + 1000
    node.power_off()
    node.stable = replace(stable or Stable(), generation=generation)


def power_on(node: SimNode) -> None:
    node.daemon_up = True
    node.start()


def waits_for(node: SimNode) -> tuple[str, ...] | None:
    assert node.watch is not None
    return node.watch.view(node.clock()).waits_for


@pytest.mark.parametrize(("nodes", "witness"), [(1, 0), (2, 0), (2, 1), (3, 0), (5, 0)])
def test_a_new_cluster_comes_up_by_itself_as_fast_as_an_old_one(nodes: int, witness: int) -> None:
    new, old = first_start(nodes, witness=witness), Simulation(1, nodes=nodes, witness=witness)
    old.slow_writes = 0.0
    for sim in (new, old):
        while sim.settled() is not None:
            sim.run_until(sim.now + 10)
            assert sim.now < 5000, sim.settled()
    assert new.now <= old.now + 250


def test_a_new_cluster_of_two_waits_for_its_second_host_or_for_the_operator() -> None:
    sim = first_start(2, witness=1, missing=2)
    sim.run_until(60_000)
    node = sim.nodes[1]
    assert (waits_for(node), node.gate_open()) == (("n2",), False)
    node.feed(ev.NodesOff(now_ms=node.clock(), nodes=("n2",)))
    sim.run_until(sim.now + 5000)
    assert (waits_for(node), node.gate_open()) == (None, True)
    sim.network.cuts.clear()
    sim.run_until(sim.now + 8000)
    assert sim.settled() is None, sim.settled()
    assert node.gate_open()


def test_the_operator_says_it_on_one_node_for_all() -> None:
    sim = first_start(3, missing=3)
    sim.run_until(5000)
    assert [waits_for(sim.nodes[number]) for number in (1, 2)] == [("n3",), ("n3",)]
    sim.nodes[2].feed(ev.NodesOff(now_ms=sim.nodes[2].clock(), nodes=("n3",)))
    sim.run_until(sim.now + 4000)
    assert [waits_for(sim.nodes[number]) for number in (1, 2)] == [None, None]
    assert sim.nodes[1].gate_open()


def test_a_node_that_somebody_hears_cannot_be_called_off() -> None:
    sim = first_start(3)
    sim.network.cuts.update({(1, 3), (3, 1)})
    sim.run_until(5000)
    assert waits_for(sim.nodes[1]) == ("n3",)
    sim.nodes[1].feed(ev.NodesOff(now_ms=sim.nodes[1].clock(), nodes=("n3",)))
    sim.run_until(sim.now + 2000)
    assert waits_for(sim.nodes[1]) == ("n3",)


def test_a_backup_whose_disk_was_replaced_joins_again_and_the_server_goes_on() -> None:
    sim = Simulation(1)
    sim.run_until(5000)
    assert sim.settled() is None, sim.settled()
    for number in (2, 3):
        install_anew(sim.nodes[number])
        power_on(sim.nodes[number])
        for _ in range(500):
            sim.run_until(sim.now + 10)
            assert sim.nodes[1].gate_open()
        assert sim.settled() is None, sim.settled()
    assert sim.takeovers == 0


@pytest.mark.parametrize("restarted", [(), (1, 3)])
def test_a_node_restored_from_an_old_backup_is_noticed_by_the_others(restarted) -> None:
    sim = Simulation(1)
    sim.run_until(2000)
    backup = sim.nodes[2].stable
    sim.nodes[3].feed(ev.RevokeRequested(now_ms=sim.nodes[3].clock(), node="n1"))
    sim.nodes[1].power_off()
    sim.run_until(8000)
    power_on(sim.nodes[1])
    sim.run_until(14_000)
    assert sim.settled() is None, sim.settled()
    assert backup.writes < sim.nodes[2].stable.writes
    install_anew(sim.nodes[2], backup)
    for number in restarted:
        sim.nodes[number].power_off()
        power_on(sim.nodes[number])
    power_on(sim.nodes[2])
    sim.run_until(sim.now + 6000)
    assert sim.settled() is None, sim.settled()
    assert any("n2 this node's state is older than what it reported to" in line for line in sim.transcript)


def test_a_process_that_went_back_with_its_whole_machine_starts_anew() -> None:
    sim = Simulation(1)
    sim.run_until(10_000)
    node = sim.nodes[2]
    assert node.watch is not None
    life = node.life
    node.watch.state.sending.seq = node.watch.state.sending.beat_seq = node.watch.state.sending.beat_seq - 20
    sim.run_until(sim.now + 6000)
    assert node.life > life
    assert sim.settled() is None, sim.settled()


# --- taken out --------------------------------------------------------------------------------------------------------


class ForgetsThatItForgot(NodeWatch):
    """J1 to J5 left out: an empty state is taken for a state, and for the newest one."""

    def __init__(self, *, stored: Stable, **rest: Any) -> None:
        super().__init__(stored=replace(stored, joined=True, writes=stored.generation << 20), **rest)


def a_successor_of_two_is_installed_anew(core: type[NodeWatch]) -> Simulation:
    """n2 took over with the witness's vote. Only n2 knew that n1 is revoked; n1's hactld has not seen the disk yet."""
    sim = Simulation(1, nodes=2, witness=1, core=core)
    sim.daemon_notices = sim.slow_writes = 0.0
    sim.run_until(6000)
    sim.nodes[1].witness.cut = True
    sim.network.cuts.update({(1, 2), (2, 1)})
    sim.run_until(sim.now + 5000)
    assert (sim.takeovers, sim.nodes[2].gate_open()) == (1, True)
    install_anew(sim.nodes[2])
    sim.network.cuts.clear()
    sim.nodes[1].witness.cut = False
    power_on(sim.nodes[2])
    sim.run_until(sim.now + 12_000)
    return sim


def test_a_successor_of_two_that_lost_its_state_does_not_let_the_old_server_in() -> None:
    sim = a_successor_of_two_is_installed_anew(NodeWatch)
    assert sim.settled() is None, sim.settled()
    with pytest.raises(Violation):
        a_successor_of_two_is_installed_anew(ForgetsThatItForgot)
