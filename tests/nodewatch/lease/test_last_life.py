"""`last_life` stays the same through restarts and new leaders, but never across a node lease."""

import os

import pytest

from nodewatch.core import revocation
from tests.nodewatch.cluster_sim import Simulation, run_misfortune
from tests.nodewatch.consensus.test_storing import quiet_cluster, refuse_writes
from tests.nodewatch.core.test_core import leader, view
from tests.sim.conftest import take_shortcuts  # noqa: F401

SEEDS = int(os.environ.get("NODEWATCH_SEEDS", "2"))


def last_life(sim, node):
    return view(leader(sim)).nodes[node.config.name].last_life


def run(sim, duration_ms=6000):
    sim.run_until(sim.now + duration_ms)


def switch_off(sim, node):
    node.power_off()
    run(sim)
    life = last_life(sim, node)
    assert life is not None
    return life


def restart(sim, *nodes):
    for node in nodes:
        node.kill()
    run(sim, 2000)
    for node in nodes:
        node.start()
    run(sim)


@pytest.mark.parametrize(("nodes", "voters"), [(3, 3), (5, 5), (4, 3)])
def test_it_outlives_the_leader_and_a_restart_of_every_node(nodes, voters):
    sim = quiet_cluster(nodes, voters=range(1, voters + 1))
    *others, dead = sim.nodes.values()
    assert last_life(sim, dead) is None
    life, term = switch_off(sim, dead), view(leader(sim)).term
    assert [view(node).nodes[dead.config.name].last_life for node in others].count(None) == len(others) - 1
    restart(sim, leader(sim))
    assert last_life(sim, dead) == life
    restart(sim, *others)
    assert last_life(sim, dead) == life
    assert view(leader(sim)).term >= term + 2


@pytest.mark.parametrize("disk", ["works", "refuses writes"])
def test_it_changes_if_the_node_had_a_lease_while_one_voter_was_away(disk):
    sim = quiet_cluster(3)
    restorer, away, node = sim.nodes.values()
    life = switch_off(sim, node)
    assert leader(sim) is restorer
    node.daemon_up = True
    node.start()
    if disk == "refuses writes":
        accept = refuse_writes(restorer)
    sim.network.cuts.update({(2, 1), (2, 3), (1, 2), (3, 2)})
    run(sim)
    had_lease = view(node).lease_left_ms > 0
    assert had_lease == (disk == "works")
    node.power_off()
    restorer.kill()
    if disk == "refuses writes":
        accept()
    sim.network.cuts.clear()
    restart(sim, restorer, away)
    run(sim, 10_000)
    assert last_life(sim, node) is not None
    assert (last_life(sim, node) != life) == had_lease


def test_with_a_quorum_witness_it_lasts_as_long_as_the_claim():
    sim = quiet_cluster(2, witness=1)
    survivor, dead = sim.nodes.values()
    life = switch_off(sim, dead)
    run(sim)
    assert last_life(sim, dead) == life
    restart(sim, survivor)
    run(sim, 12_000)
    assert last_life(sim, dead) not in (None, life)


def test_it_changes_when_other_voters_make_the_majority():
    """Their promises prove nothing about the first occasion: one of them may have obeyed a delayed order since."""
    sim = quiet_cluster(5)
    life = switch_off(sim, sim.nodes[5])
    sim.nodes[1].power_off()
    run(sim)
    assert last_life(sim, sim.nodes[5]) not in (None, life)


class Watched(Simulation):
    """Fails if the newest leader shows a number again after a heartbeat of that node has earned a lease."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.shown, self.leased = {}, {}

    def check(self, node):
        super().check(node)
        if node.watch is None:
            return
        state = node.watch.state
        if state.serving.lease.left_ms(state.now_ms):
            self.leased[node.number] = node.true_time(state.serving.lease.proven_ms)
        if state.leads and state.revocation.table.term == max(self._leaders):
            for number in self.nodes:
                if (life := revocation.last_life(state, number)) is not None:
                    first_shown = self.shown.setdefault((number, life), self.now)
                    if self.leased.get(number, 0) > first_shown:
                        self.fail(f"n{number} had a lease since {first_shown}, but its last life is still {life}")


@pytest.mark.sim
@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize(("nodes", "witness"), [(3, 0), (5, 0), (2, 1)])
def test_no_number_is_shown_again_after_a_lease_under_random_faults(seed, nodes, witness):
    assert run_misfortune(Watched(seed, nodes=nodes, witness=witness), storms=5).leased
