"""Clusters in which only some nodes vote."""

from __future__ import annotations

import os
from functools import partial
from typing import Any

import pytest

from nodewatch import events as ev
from nodewatch.config.cluster import ConfigError
from nodewatch.config.parser import NODES_MAX, parse_config
from nodewatch.core.watch import NodeWatch
from nodewatch.ipc.view import View
from tests.nodewatch.cluster_sim import UUID, Simulation, Violation, _install_anew, cluster, run_misfortune
from tests.nodewatch.consensus.change_sim import ChangingSimulation, run_changes
from tests.sim.conftest import take_shortcuts  # noqa: F401

SEEDS = int(os.environ.get("NODEWATCH_SEEDS", "4"))


@pytest.mark.sim
@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_promise_is_broken_and_the_cluster_recovers(seed: int) -> None:
    sim = Simulation(seed, nodes=6, voters=(2, 4, 5), links=1 + seed % 2)
    sim.at(9000, partial(_install_anew, sim, sim.nodes[1 + seed % 6], 500))
    run_misfortune(sim, storms=3)


@pytest.mark.sim
@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_promise_is_broken_while_both_kinds_come_and_go(seed: int) -> None:
    run_changes(ChangingSimulation(seed, voters=(1, 2, 3, 6)), storms=3)


def settled(core: type[NodeWatch] = NodeWatch) -> Simulation:
    """n1 serves; n5, n6 and n7 vote."""
    sim = Simulation(1, nodes=7, voters=(5, 6, 7), core=core, exact_kernels=1.0)
    sim.daemon_notices = sim.slow_writes = 0.0
    sim.run_until(5000)
    assert sim.settled() is None, sim.settled()
    return sim


def view(sim: Simulation, number: int) -> View:
    return sim.nodes[number].watch.view(sim.nodes[number].clock())


def split_off_two_voters(sim: Simulation) -> None:
    sim.network.cuts |= {(one, other) for one in sim.nodes for other in sim.nodes if (one > 5) != (other > 5)}
    sim.run_until(sim.now + 4000)


def test_two_voters_of_three_go_on_without_five_other_nodes() -> None:
    sim = settled()
    split_off_two_voters(sim)
    assert sim.owner in (6, 7) and sim.nodes[sim.owner].gate_open()
    for number in range(1, 6):
        seen = view(sim, number)
        assert (seen.quorum, seen.leader, seen.lease_left_ms) == (False, None, 0)


class CountsItself(NodeWatch):
    def __init__(self, **rest: Any) -> None:
        super().__init__(**rest)
        self.state.serving.lease.configure(self.state.needed, ())


def test_a_non_voter_that_counts_itself_is_noticed() -> None:
    sim = settled(CountsItself)
    with pytest.raises(Violation):
        split_off_two_voters(sim)


def test_a_non_voter_learns_of_a_dead_one_from_the_voters() -> None:
    sim = settled()
    sim.nodes[1].power_off()
    sim.run_until(sim.now + 800)
    seen = view(sim, 2).nodes["n1"]
    assert (sim.takeovers, seen.state, seen.revoked) == (1, "overdue", True)


def test_two_non_voters_stay_alive_for_each_other_and_exchange_messages() -> None:
    sim = settled()
    sim.run_until(30_000)
    assert not [line for line in sim.transcript if "->overdue" in line]
    sender = sim.nodes[2]
    sender.feed(ev.MessageWanted(now_ms=sender.clock(), to="n3", message=b"{}"))
    assert sender.watch.state.peers[3].outbox.queue
    sim.run_until(sim.now + 200)
    assert not sender.watch.state.peers[3].outbox.queue
    sim.network.cuts.add((3, 2))
    sim.run_until(sim.now + 23_000)
    assert view(sim, 2).nodes["n3"].state == "overdue"
    assert sim.settled() is None


def test_a_voter_that_was_late_answers_everybody_with_few_heartbeats() -> None:
    sim = Simulation(1, nodes=20, voters=(1, 2, 3), exact_kernels=0.0)
    sim.run_until(3000)
    late = sim.nodes[3]
    late.paused, before = True, len(late.watch.state.serving.lease._sent)
    sim.run_until(3500)
    late.resume()
    sim.run_until(3550)
    assert len(late.watch.state.serving.lease._sent) - before < 10
    sim.run_until(4000)
    assert not [line for line in sim.transcript if "->overdue" in line]


def text(nodes: int, voters: int) -> str:
    return f'[cluster]\nname = "c"\nuuid = "{UUID}"\nkey_file = "/k"\n' + "".join(
        f'[[node]]\nname = "n{n}"\nnumber = {n}\naddress = "10.0.0.{n}"\nvoter = {str(n <= voters).lower()}\n'
        for n in range(1, nodes + 1)
    )


def test_the_largest_cluster_has_seven_votes_and_who_votes_is_in_the_digest() -> None:
    config = parse_config(text(NODES_MAX, 7))
    assert (config.votes, config.warnings()) == (7, [])
    assert len({cluster(4, voters=some).digest() for some in ((1, 2, 3), (2, 3, 4), (1, 2, 3, 4))}) == 3


@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        (text(NODES_MAX + 1, 7), "at most 64"),
        (text(17, 17), "17 nodes vote"),
        (text(3, 0), "0 nodes vote"),
        (text(4, 3) + "votes_only = true\n", "cannot be combined with votes_only"),
        (text(3, 2) + '[witness]\nwwids = ["naa.1"]\n', "cannot be combined with .witness"),
    ],
    ids=lambda each: each[:20],
)
def test_what_cannot_work_is_refused(wrong: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        parse_config(wrong)
