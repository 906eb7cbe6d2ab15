"""A node that cannot write its state says so before its vote is needed, and stays out of the way."""

import pytest

from nodewatch.consensus.storing import ANSWER_MS, PROBE_MS
from tests.nodewatch.cluster_sim import Simulation
from tests.nodewatch.core.test_core import leader, view
from tests.sim.conftest import take_shortcuts  # noqa: F401

NOTICED_MS = (PROBE_MS + ANSWER_MS) * 1.06 + 500


def quiet_cluster(nodes, **options):
    sim = Simulation(3, nodes=nodes, exact_kernels=0.0, **options)
    sim.slow_writes = 0.0
    sim.run_until(5000)
    assert sim.settled() is None
    return sim


def refuse_writes(node):
    """Returns the function that lets the disk work again."""
    node.write = lambda: None

    def accept():
        del node.write
        node.write()

    return accept


def unable(sim):
    """By observer, the nodes that it shows as unable to vote."""
    views = [view(node) for node in sim.nodes.values() if node.watch is not None]
    return {seen.me: [name for name, node in seen.nodes.items() if node.cannot_vote] for seen in views}


@pytest.mark.parametrize("options", [{}, {"voters": (1, 2, 3)}], ids=["whole heartbeats", "differences"])
def test_every_node_learns_that_one_cannot_vote_and_that_it_can_again(options):
    sim = quiet_cluster(4, **options)
    accept = refuse_writes(sim.nodes[2])
    sim.run_until(sim.now + NOTICED_MS)
    assert unable(sim) == {name: ["n2"] for name in ("n1", "n2", "n3", "n4")}
    assert all(view(node).lease_left_ms and view(node).waits_for is None for node in sim.nodes.values())
    accept()
    sim.run_until(sim.now + 500)
    assert not any(unable(sim).values())


def test_an_idle_node_writes_once_per_interval():
    sim, writes = quiet_cluster(3), []
    node = sim.nodes[2]
    persist, stored = node.persist, node.stable
    node.persist = lambda stable: (writes.append(stable), persist(stable))
    sim.run_until(sim.now + 3 * PROBE_MS / node.rate)
    assert writes == [stored] * 3
    assert not any(unable(sim).values())


def test_the_best_ranked_node_does_not_delay_an_election_if_it_cannot_vote():
    sim = quiet_cluster(5)
    old = leader(sim)
    first, second = [node for node in sim.nodes.values() if node is not old][:2]
    refuse_writes(first)
    sim.run_until(sim.now + NOTICED_MS)
    term = view(old).term
    old.power_off()
    sim.run_until(sim.now + 1000)
    assert (view(second).role, view(second).term) == ("leader", term + 1)


def test_a_node_that_cannot_vote_never_asks_to_be_elected():
    sim = quiet_cluster(3)
    old = leader(sim)
    survivors = [node for node in sim.nodes.values() if node is not old]
    for node in survivors:
        refuse_writes(node)
    sim.run_until(sim.now + NOTICED_MS)
    term = view(old).term
    old.power_off()
    sim.run_until(sim.now + 5000)
    assert [(view(node).role, view(node).term) for node in survivors] == [("follower", term)] * 2


def test_a_leader_that_cannot_vote_goes_on_because_a_successor_would_need_its_vote():
    sim = quiet_cluster(2)
    old = leader(sim)
    refuse_writes(old)
    sim.run_until(sim.now + 2 * NOTICED_MS)
    assert unable(sim) == {"n1": [old.config.name], "n2": [old.config.name]}
    assert leader(sim) is old
