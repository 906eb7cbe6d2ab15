"""Even clusters with a witness under simulated misfortune; and proof that a broken rule would be noticed.

NODEWATCH_SEEDS=N runs N seeds instead of the default; a failing seed replays exactly.
"""

from __future__ import annotations

import os
from itertools import combinations
from typing import Any

import pytest

from nodewatch import events as ev
from nodewatch.config.timing import Timing
from nodewatch.core import revocation, sender, vote
from nodewatch.core.state import State
from nodewatch.core.watch import NodeWatch
from nodewatch.wire.heartbeat import HeartbeatFlag, LunClaim
from nodewatch.witness.rules import WITNESS, Arbitration
from tests.nodewatch.broken_cores import Altered
from tests.nodewatch.cluster_sim import Simulation, Violation, run_misfortune, run_witness_seed
from tests.nodewatch.witness.sim_witness import WitnessAgent
from tests.sim.conftest import take_shortcuts  # noqa: F401

pytestmark = pytest.mark.sim

SEEDS = int(os.environ.get("NODEWATCH_SEEDS", "16"))


FOUND = (9036,)
"""Seeds that found faults. 9036: a claimant read its own new epoch before it heard that it had won, and told it without
saying that it might use it."""


@pytest.mark.parametrize("seed", [*range(SEEDS), *FOUND])
def test_no_promise_is_broken_and_an_even_cluster_recovers(seed: int) -> None:
    run_witness_seed(seed)


@pytest.mark.parametrize("seed", range(SEEDS // 2))
def test_no_promise_is_broken_when_faults_strike_quick_nodes(seed: int) -> None:
    """Each storm waits until all nodes are quick again, which those of the other seeds seldom are after the first."""
    sim = Simulation(seed, nodes=2 if seed % 3 else 4, witness=1 if seed % 2 else 3, exact_kernels=1.0)
    for _ in range(2):
        until_quick(sim)
        run_misfortune(sim, storms=1)


def until_quick(sim: Simulation) -> None:
    limit = sim.now + 60_000
    while not all(node.watch is not None and node.watch.state.liveness.quick for node in sim.nodes.values()):
        assert sim.now < limit
        sim.run_until(sim.now + 100)
    sim.run_until(sim.now + 500)


def test_a_seed_with_a_witness_replays_exactly() -> None:
    assert run_witness_seed(5, storms=2).transcript == run_witness_seed(5, storms=2).transcript


class SlowChecks(WitnessAgent):
    """A check's answer is long on its way: 300 ms to the disk, 900 ms back."""

    def _later(self, action: Any) -> None:
        self.node.sim.after(300 if self._checking else 5, action)

    def _answer(self, make: Any) -> None:
        node, life = self.node, self.node.life
        if isinstance(make(node.clock()), ev.WitnessChecked):
            node.sim.after(900, lambda: life == node.life and node.feed(make(node.clock())))
        else:
            super()._answer(make)


class ClaimsWithoutCompare(WitnessAgent):
    compare = False


class CountsChecksFromTheirEnd(NodeWatch):
    """W3 with the lease counted from the answer."""

    def step(self, event: ev.Event) -> tuple[ev.Effect, ...]:
        if isinstance(event, ev.WitnessChecked):
            event = ev.WitnessChecked(now_ms=event.now_ms, epoch=event.epoch, at_ms=event.now_ms, good=event.good)
        return super().step(event)


class DoublesWhateverItReceived(Altered):
    """W3 without "received before the check began"."""

    instead = (
        (
            vote,
            "acknowledges",
            lambda state, peer: (
                state.consensus.arbitration.uses and state.consensus.arbitration.checked_ms is not None and state.leads
            ),
        ),
    )


class RacesThoughRevoked(Altered):
    """W6 without its first sentence. W2 makes up for that; so this core alone does no harm in the story below."""

    instead: tuple[tuple[Any, str, Any], ...] = ((vote, "_hindrance", lambda *_: ""),)


_heard = Arbitration.heard


def _hear_no_use(self: Arbitration, peer: int, *, uses: bool, claims: tuple[LunClaim, ...], now_ms: int) -> None:
    _heard(self, peer, uses=False, claims=claims, now_ms=now_ms)


class IgnoresThatItIsUsed(RacesThoughRevoked):
    """... and W2 without the owner's report that it uses the witness no more."""

    instead = (*RacesThoughRevoked.instead, (Arbitration, "heard", _hear_no_use))


_count = revocation._count


def _count_witness_as_quick(state: State, number: int, by: int, mark: int, end_ms: int, first: int) -> None:
    saved_ms = state.timing.quick_saves_ms if by == WITNESS and state.peers[number].quick else 0
    _count(state, number, by, mark, end_ms - saved_ms, first)


class ShortensTheWaitOfTheWitness(Altered):
    """W4 with the greater age of R11."""

    instead = ((revocation, "_count", _count_witness_as_quick),)


class PromptDisks(WitnessAgent):
    """Each way to the disk and back takes 10 ms."""

    def _later(self, action: Any) -> None:
        self.node.sim.after(10, action)


# Scenes. n1 leads and serves (of four: n2 serves); its clock is slow, the judges' are fast.


def scene(
    core: type[NodeWatch], agent: type[WitnessAgent] = WitnessAgent, *, nodes: int = 2, owner: int = 1
) -> Simulation:
    # Gates with a lifetime stay open for longer, which shows what a broken rule does.
    sim = Simulation(1, nodes=nodes, core=core, witness=1, agent=agent, exact_kernels=0.0)
    sim.owner = owner
    sim.daemon_notices = sim.slow_writes = 0.0
    for number, node in sim.nodes.items():
        node.rate = 0.95 if number == owner else 1.05
    sim.run_until(6000)
    assert sim.settled() is None, sim.settled()
    return sim


def quick_scene(
    core: type[NodeWatch] = NodeWatch,
    agent: type[WitnessAgent] = PromptDisks,
    *,
    owner: int = 1,
    later_ms: int = 0,
    patient: int = 0,
) -> Simulation:
    """Two nodes, of which n1 leads. The node `patient` is never quick, like release 8e4190b with a witness."""
    sim = Simulation(1, nodes=2, core=core, witness=1, agent=agent, exact_kernels=1.0)
    sim.owner = owner
    sim.daemon_notices = sim.slow_writes = 0.0
    for number, node in sim.nodes.items():
        node.rate, node.exact = 0.95 if number == owner else 1.05, number != patient
    sim.nodes[1].start()
    sim.run_until(8000 + later_ms)
    assert (sim.settled(), leader(sim)) == (None, 1)
    return sim


def split(sim: Simulation, *side: int) -> None:
    for one in side:
        for other in sim.nodes:
            if other not in side:
                sim.network.cuts |= {(one, other), (other, one)}


BLINK_MS = 300
"""R9 shuts a gate 1000 ms after the last acknowledged heartbeat left. A leader that serves claims the witness before,
and stays leader. Another claimant must be elected first, after 800 to 1030 ms, with disks that take 20 ms; and a node
that is not the claimant needs one heartbeat of it more."""


def shut_for_ms(sim: Simulation, number: int, during_ms: int) -> int:
    """How long a gate was shut."""
    shut = 0
    for _ in range(during_ms // 10):
        sim.run_until(sim.now + 10)
        shut += 0 if sim.nodes[number].gate_open() else 10
    return shut


def phase(sim: Simulation, number: int) -> str:
    watch = sim.nodes[number].watch
    assert watch is not None
    return str(watch.view(sim.nodes[number].clock()).witness["state"])


def test_of_two_nodes_cut_apart_the_one_that_serves_goes_on_and_the_other_stays_out_until_the_heal() -> None:
    sim = scene(NodeWatch)
    split(sim, 1)
    assert shut_for_ms(sim, 1, 10_000) <= BLINK_MS
    assert (phase(sim, 1), phase(sim, 2), sim.takeovers) == ("using", "lost", 0)
    assert sim.nodes[2].watch is not None
    assert sim.nodes[2].watch.view(sim.nodes[2].clock()).lease_left_ms == 0
    sim.network.cuts.clear()
    sim.run_until(sim.now + 5000)
    assert sim.settled() is None, sim.settled()
    assert (phase(sim, 1), phase(sim, 2)) == ("idle", "idle")


def test_of_two_nodes_the_backup_takes_over_when_the_primary_dies_no_later_than_the_guard() -> None:
    sim = scene(NodeWatch)
    sim.nodes[1].power_off()
    died = sim.now
    while not sim.takeovers:
        sim.run_until(sim.now + 5)
        assert sim.now - died <= sim.config.timing.guard_ms + 200
    sim.run_until(sim.now + 500)
    assert sim.nodes[2].gate_open()


def failover_ms(sim: Simulation) -> float:
    """From the loss of the primary's power until the gate of the other node is open."""
    sim.nodes[sim.owner].power_off()
    died = sim.now
    while not any(node.gate_open() for node in sim.nodes.values()):
        assert sim.now - died < 10_000
        sim.run_until(sim.now + 5)
    return sim.now - died


@pytest.mark.parametrize("owner", [1, 2], ids=["leader", "follower"])
def test_of_two_quick_nodes_the_backup_serves_before_a_patient_one_could_claim(owner: int) -> None:
    timing = Timing()
    earliest_claim_ms = timing.overdue_ms - timing.heartbeat_ms + timing.head_start_ms
    for later_ms in range(0, 120, 30):
        assert failover_ms(quick_scene(owner=owner, later_ms=later_ms)) < earliest_claim_ms


@pytest.mark.parametrize("owner", [1, 2], ids=["leader", "follower"])
def test_of_two_quick_nodes_cut_apart_the_one_that_serves_wins_and_is_patient_from_then_on(owner: int) -> None:
    for later_ms in range(0, 120, 30):
        sim = quick_scene(owner=owner, later_ms=later_ms)
        split(sim, 1)
        assert shut_for_ms(sim, owner, 2000) <= BLINK_MS
        assert (phase(sim, owner), phase(sim, 3 - owner), sim.takeovers) == ("using", "lost", 0)
    assert shut_for_ms(sim, owner, 30_000) == 0
    assert not sim.nodes[owner].watch.state.liveness.quick


def test_a_quick_primary_wins_although_its_claim_is_slower() -> None:
    """By the head start, less the one heartbeat by which the other node may notice the split sooner."""
    slower_ms = Timing().head_start_ms - Timing().quick_heartbeat_ms
    sim = quick_scene(owner=2)
    agent = sim.nodes[2].witness
    race = agent.race
    agent.race = lambda call: sim.after(slower_ms, lambda: race(call))  # type: ignore[method-assign]
    split(sim, 1)
    sim.run_until(sim.now + 3000)
    assert (phase(sim, 2), sim.takeovers) == ("using", 0)


@pytest.mark.parametrize("patient", [1, 2])
@pytest.mark.parametrize("owner", [1, 2])
def test_beside_a_node_that_is_never_quick_the_one_that_serves_still_wins(owner: int, patient: int) -> None:
    sim = quick_scene(owner=owner, patient=patient)
    split(sim, 1)
    sim.run_until(sim.now + 3000)
    assert (phase(sim, owner), sim.takeovers, sim.nodes[owner].gate_open()) == ("using", 0, True)


def test_the_lease_of_a_primary_that_is_never_quick_is_waited_for() -> None:
    timing = Timing()
    assert failover_ms(quick_scene(owner=1, patient=1)) > timing.lease_ms - timing.heartbeat_ms


def test_a_quick_primary_that_cannot_reach_the_witness_has_stopped_when_the_backup_serves() -> None:
    sim = quick_scene()
    sim.nodes[1].witness.cut = True
    split(sim, 1)
    sim.run_until(sim.now + Timing().overdue_ms + Timing().head_start_ms)
    assert [node.gate_open() for node in sim.nodes.values()] == [False, True]


def test_a_primary_that_comes_back_alone_does_not_claim_what_the_other_won_meanwhile() -> None:
    sim = scene(NodeWatch)
    sim.nodes[1].power_off()
    sim.run_until(sim.now + 6000)
    sim.nodes[2].power_off()
    sim.nodes[1].daemon_up = True
    sim.nodes[1].start()
    sim.run_until(sim.now + 30_000)
    assert phase(sim, 1) == "lost"
    assert not any(node.gate_open() for node in sim.nodes.values())
    sim.nodes[2].daemon_up = True
    sim.nodes[2].start()
    sim.run_until(sim.now + 8000)
    assert sim.settled() is None, sim.settled()


def test_a_node_that_starts_alone_claims_after_a_while_when_nobody_else_did() -> None:
    sim = scene(NodeWatch)
    for node in sim.nodes.values():
        node.power_off()
    sim.run_until(sim.now + 3000)
    sim.nodes[2].daemon_up = True
    sim.nodes[2].start()
    sim.run_until(sim.now + 9000)
    assert phase(sim, 2) == "idle"
    sim.run_until(sim.now + 8000)
    assert (phase(sim, 2), sim.takeovers) == ("using", 1)


def test_the_operator_may_force_a_node_that_waits() -> None:
    sim = scene(NodeWatch)
    split(sim, 1)
    sim.run_until(sim.now + 3000)
    assert phase(sim, 2) == "lost"
    sim.nodes[1].power_off()
    sim.nodes[2].feed(ev.WitnessForced(now_ms=sim.nodes[2].clock()))
    sim.run_until(sim.now + 4000)
    assert (phase(sim, 2), sim.takeovers) == ("using", 1)
    sim.network.cuts.clear()
    sim.nodes[1].daemon_up = True
    sim.nodes[1].start()
    sim.run_until(sim.now + 8000)
    assert sim.settled() is None, sim.settled()


def test_without_answers_from_the_disk_a_lease_that_rests_on_the_witness_ends() -> None:
    sim = scene(NodeWatch)
    split(sim, 1)
    sim.run_until(sim.now + 3000)
    sim.nodes[1].witness.cut = True
    sim.run_until(sim.now + 2000)
    assert not sim.nodes[1].gate_open()


def test_of_four_nodes_one_half_goes_on() -> None:
    sim = scene(NodeWatch, nodes=4, owner=2)
    split(sim, 1, 2)
    assert shut_for_ms(sim, 2, 5000) <= BLINK_MS
    assert [phase(sim, number) for number in (1, 2, 3, 4)] == ["using", "idle", "lost", "idle"]
    sim.network.cuts.clear()
    sim.run_until(sim.now + 5000)
    assert sim.settled() is None, sim.settled()


def four_nodes_led_by_the_second() -> Simulation:
    sim = scene(NodeWatch, nodes=4, owner=2)
    while not sim.nodes[2].watch.state.leads:
        assert sim.now < 60_000
        [leader] = [node for node in sim.nodes.values() if node.watch.state.leads]
        leader.power_off()
        sim.run_until(sim.now + 3000)
        leader.daemon_up = True
        leader.start()
        sim.run_until(sim.now + 5000)
    assert sim.settled() is None, sim.settled()
    return sim


def only_these_survive(sim: Simulation, survivors: tuple[int, ...]) -> None:
    for number in set(sim.nodes) - set(survivors):
        sim.nodes[number].power_off()


@pytest.mark.parametrize("survivors", list(combinations((1, 2, 3, 4), 2)))
def test_any_two_of_four_nodes_have_a_lease_and_a_surviving_leader_is_the_claimant(survivors) -> None:
    sim = four_nodes_led_by_the_second()
    only_these_survive(sim, survivors)
    sim.run_until(sim.now + 6000)
    views = [sim.nodes[number].watch.view(sim.nodes[number].clock()) for number in survivors]
    assert all(view.lease_left_ms for view in views)
    assert sim.owner in survivors
    assert sim.nodes[sim.owner].gate_open()
    assert phase(sim, 2 if 2 in survivors else min(survivors)) == "using"


@pytest.mark.parametrize("follower", [1, 3])
def test_a_leader_gives_way_to_the_node_that_claimed_the_witness_while_its_hactld_restarted(follower: int) -> None:
    sim = four_nodes_led_by_the_second()
    leader = sim.nodes[2]
    leader.daemon_away_until = sim.now + 1000
    leader.feed(ev.DaemonGone(now_ms=leader.clock()))
    only_these_survive(sim, (2, follower))
    sim.run_until(sim.now + 8000)
    assert (phase(sim, follower), sim.nodes[follower].watch.state.leads) == ("using", True)
    assert sim.nodes[sim.owner].gate_open()


def test_a_node_of_two_whose_daemon_hangs_is_fenced_by_its_own_word() -> None:
    sim = scene(NodeWatch)
    sim.nodes[1].daemon_hung = True
    sim.run_until(sim.now + 6000)
    assert sim.takeovers == 1


def stolen(core: type[NodeWatch], agent: type[WitnessAgent]) -> None:
    """The node that lost asks again and again."""
    sim = scene(core, agent)
    split(sim, 1)
    sim.run_until(sim.now + 4000)


def forced_between_check_and_answer(core: type[NodeWatch], agent: type[WitnessAgent], nodes: int = 2) -> None:
    """Forced while the old owner's last good check is on its way back."""
    sim = scene(core, agent, nodes=nodes, owner=nodes // 2)
    split(sim, *range(1, nodes // 2 + 1))
    sim.run_until(sim.now + 4000)
    claimant, thief = sim.nodes[1], sim.nodes[nodes // 2 + 1]
    while not claimant.witness._checking or sim.now - claimant.witness._checked_at < 290:
        sim.run_until(sim.now + 1)
    thief.feed(ev.WitnessForced(now_ms=thief.clock()))
    sim.run_until(sim.now + 6000)
    assert sim.takeovers == 1


def half_heard(core: type[NodeWatch], agent: type[WitnessAgent]) -> None:
    """n2 hears n1 say that it uses the witness, and then hears it no more."""
    sim = scene(core, agent)
    split(sim, 1)
    sim.run_until(sim.now + 4000)
    sim.network.cuts.discard((1, 2))
    sim.run_until(sim.now + 700)
    sim.network.cuts.add((1, 2))
    sim.run_until(sim.now + 6000)


def forced_after_a_quick_heartbeat(core: type[NodeWatch], agent: type[WitnessAgent]) -> None:
    """n2 last heard n1 promise a short lease. Since then n1 has had long leases from the witness."""
    sim = quick_scene(core, agent)
    split(sim, 1)
    sim.run_until(sim.now + 4000)
    sim.nodes[1].paused = True
    sim.nodes[2].feed(ev.WitnessForced(now_ms=sim.nodes[2].clock()))
    sim.run_until(sim.now + 4000)
    assert sim.takeovers == 1


def forced_among_four(core: type[NodeWatch], agent: type[WitnessAgent]) -> None:
    forced_between_check_and_answer(core, agent, nodes=4)


STORIES = [
    (stolen, (NodeWatch, WitnessAgent), (NodeWatch, ClaimsWithoutCompare)),
    (forced_between_check_and_answer, (NodeWatch, SlowChecks), (CountsChecksFromTheirEnd, SlowChecks)),
    (forced_among_four, (NodeWatch, SlowChecks), (DoublesWhateverItReceived, SlowChecks)),
    (forced_after_a_quick_heartbeat, (NodeWatch, PromptDisks), (ShortensTheWaitOfTheWitness, PromptDisks)),
    (half_heard, (RacesThoughRevoked, WitnessAgent), (IgnoresThatItIsUsed, WitnessAgent)),
]


@pytest.mark.parametrize(("story", "sound", "broken"), STORIES, ids=[story.__name__ for story, _, _ in STORIES])
def test_a_broken_rule_of_the_witness_is_noticed_when(story: Any, sound: Any, broken: Any) -> None:
    story(*sound)
    with pytest.raises(Violation):
        story(*broken)


def test_a_node_that_only_votes_makes_a_majority_and_leads_only_alone() -> None:
    """n1 runs node watch alone, as `votes_only` nodes do; it has the lowest number."""
    sim = Simulation(1, nodes=3)
    sim.owner, sim.slow_writes = 2, 0.0
    sim.nodes[1].daemon_up = False
    sim.run_until(6000)
    assert sim.nodes[2].gate_open()
    assert leader(sim) == 2
    sim.nodes[2].power_off()
    sim.run_until(sim.now + 5000)
    assert leader(sim) == 3
    assert (sim.takeovers, sim.nodes[3].gate_open()) == (1, True)


def leader(sim: Simulation) -> int:
    watches = {node.number: node.watch for node in sim.nodes.values() if node.watch is not None}
    (found,) = [number for number, watch in watches.items() if watch.view(0).role == "leader"]
    return found


def test_who_asked_for_a_claim_says_so_before_it_knows_that_it_won() -> None:
    sim = scene(NodeWatch)
    split(sim, 1)
    sim.nodes[1].witness.race = lambda call: None  # type: ignore[method-assign]
    while phase(sim, 1) != "racing":
        sim.run_until(sim.now + 10)
    assert sim.nodes[1].watch is not None
    assert sim.nodes[1].watch.view(0).witness["used_by"] == []
    status = sender._make_status(sim.nodes[1].watch.state, gave_up=False, goodbye=False)
    assert status.flags & HeartbeatFlag.USES_WITNESS
