"""What each level of fencing proves of a lost node, and which volumes wait for it."""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from hactl.cluster import placement
from hactl.cluster.levels import CONFIRMED, NO_PROOF, Level, Power, Proof, judge, status
from hactl.cluster.limits import PROGRESS_MS
from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.placement import PlacementPlan
from hactl.cluster.placement.safety import SPARE_MS
from tests.hactl.cluster.examples import SERVED, facts, gone, node, volume

R, P, W = Level.RESERVATION, Level.POWER, Level.WATCHDOG
OFF = Proof(power=Power.OFF)
FAILED = Proof(power=Power.FAILED, tries=1, text="no answer in 60 s")
WAITING = Proof(reset_in_ms=9000)
PASSED = Proof(reset_in_ms=0)
ORDERS = [order for size in (1, 2, 3) for order in itertools.permutations(Level, size) if R in order]
PROOFS = [
    Proof(power=power, tries=tries, reset_in_ms=reset_ms)
    for power in Power
    for tries in (0, 1)
    for reset_ms in (None, 0, 5)
]


@pytest.mark.parametrize("order", ORDERS, ids=lambda order: "-".join(order))
def test_storage_without_reservations_is_given_away_only_after_a_stop_was_proved(order: tuple[Level, ...]) -> None:
    for proof, refused in itertools.product(PROOFS, (True, False)):
        verdict = judge(order, proof, reserves=False, refused=refused)
        if proof.reset_in_ms is not None and W not in order:
            continue
        stopped = proof.power is Power.OFF or proof.reset_in_ms == 0
        assert (verdict.level is not None) == stopped, proof
        assert verdict.level is not R
        assert stopped or verdict.why
        assert not verdict.power or (P in order and proof.power is not Power.OFF)


@pytest.mark.parametrize("order", ORDERS, ids=lambda order: "-".join(order))
def test_storage_that_holds_reservations_waits_for_a_level_that_may_still_prove_something_and_no_longer(
    order: tuple[Level, ...],
) -> None:
    for proof, refused in itertools.product(PROOFS, (True, False)):
        verdict = judge(order, proof, reserves=True, refused=refused)
        if verdict.level is None and (proof.reset_in_ms is None or W in order):
            assert (P in order and not proof.tries) or (W in order and proof.reset_in_ms)
        if order[0] is R and not refused:
            assert verdict.level is not None and not verdict.power


def test_the_reservation_comes_first_and_power_only_once_it_failed() -> None:
    order = (R, P, W)
    assert judge(order, WAITING, reserves=True, refused=False).level is R
    assert judge(order, WAITING, reserves=True, refused=True).power
    assert judge(order, replace(FAILED, reset_in_ms=50), reserves=True, refused=True).level is None
    assert judge((R, P), FAILED, reserves=True, refused=True).level is R, "the disk decides, again"


def test_a_level_that_failed_gives_way_to_the_next_and_is_tried_again() -> None:
    failed = replace(FAILED, reset_in_ms=9000)
    verdict = judge((R, P, W), failed, reserves=False, refused=False)
    assert verdict.level is None and verdict.power and "watchdog" in verdict.why
    assert judge((R, P, W), replace(failed, reset_in_ms=0), reserves=False, refused=False).level is W
    alone = judge((R, P), FAILED, reserves=False, refused=False)
    assert "enforces no reservations" in alone.why and "no answer in 60 s" in alone.why


def test_the_status_confirms_a_level_only_by_its_proof() -> None:
    for proof in PROOFS:
        shown = status(replace(proof, text="confirmed"))  # an agent may print anything
        assert shown["reservation"] == CONFIRMED, "the node was revoked"
        assert (shown.get("power") == CONFIRMED) == (proof.power is Power.OFF)
        assert (shown.get("watchdog") == CONFIRMED) == (proof.reset_in_ms == 0)
    assert status(FAILED)["power"] == "failed: no answer in 60 s"


# --- in the placement --------------------------------------------------------------------------------------------


def lost(
    proof: Proof = NO_PROOF, *, order: tuple[Level, ...] = (R, P), distrust: str = "v1", **more: MemberFacts
) -> ClusterFacts:
    nodes = {"n1": replace(gone(), proof=proof), "n2": node(), "n3": node(), **more}
    return replace(facts(**nodes), levels=order, distrust=frozenset({distrust} if distrust else ()))


def begun() -> PlacementPlan:
    return placement.decide(PlacementPlan(), facts(**SERVED))


def decided(seen: ClusterFacts) -> PlacementPlan:
    return placement.decide(begun(), seen)


def test_a_volume_without_reservations_waits_for_the_power() -> None:
    waiting = decided(lost())
    assert waiting.table["v1"].node == "n1", "the old assignment stands"
    assert waiting.power == {"n1"}
    assert "n1: its power is being switched off" in waiting.blocked["v1"]
    given = decided(lost(OFF))
    assert (given.table["v1"].node, given.table["v1"].fenced, given.power) == ("n2", "power", frozenset())
    assert given.table["v1"].wait_ms == 0, "what has no power has no lease either"


def test_a_risk_in_the_label_counts_like_distrust_in_the_configuration() -> None:
    for risk, holds in (("", True), ("persistence, room", True), ("late-writes", False), ("paths, conflict", False)):
        seen = lost(distrust="", n2=node(volume(risk=risk)))
        assert seen.reserves("v1") == holds
        assert (decided(seen).table["v1"].node == "n2") == holds


def test_an_agent_that_fails_leaves_the_volume_where_it_is() -> None:
    stays = decided(lost(FAILED))
    assert stays.table["v1"].node == "n1" and "no answer in 60 s" in stays.blocked["v1"]
    assert decided(lost(replace(FAILED, reset_in_ms=0), order=(R, P, W))).table["v1"].fenced == "watchdog"


def test_a_volume_with_reservations_waits_for_nothing_else() -> None:
    plan = decided(lost(distrust=""))
    assert (plan.table["v1"].node, plan.table["v1"].fenced, plan.table["v1"].wait_ms) == ("n2", "reservation", 900)
    assert plan.power == frozenset()


def test_power_follows_when_every_taker_failed_on_the_disk() -> None:
    plan = decided(lost(distrust=""))
    order = plan.table["v1"].order
    failed = {"n2": node(volume(order=order, failed=order)), "n3": node(volume(ready=False))}
    assert placement.decide(plan, lost(distrust="", **failed)).power == {"n1"}


def test_a_lost_backup_of_a_volume_without_reservations_must_have_stopped_too() -> None:
    seen = lost(OFF, n2=gone())
    assert decided(seen).power == {"n2"} and "n2" in decided(seen).blocked["v1"]


def test_a_revoked_node_that_works_and_holds_nothing_needs_no_proof() -> None:
    back = replace(node(), revoked=True, confirmed=True, safe_in_ms=700)
    given = decided(lost(n1=back))
    assert (given.table["v1"].node, given.table["v1"].fenced) == ("n2", "")
    hung = replace(back, daemon="hung")
    assert decided(lost(n1=hung)).power == {"n1"}, "its report may be older than what it does next"


def test_a_taker_need_not_wait_for_the_lease_of_a_node_without_power() -> None:
    plan = decided(lost(distrust=""))
    order = plan.table["v1"].order
    taking = {"n2": node(volume("waiting", order=order))}
    after = placement.decide(plan, lost(OFF, distrust="", **taking)).table["v1"]
    assert (after.order, after.node, after.wait_ms) == (order, "n2", 0)
    other = {**taking, "n3": gone(500)}
    assert placement.decide(plan, lost(OFF, distrust="", **other)).table["v1"].wait_ms == 900


def test_a_new_leader_lets_a_healthy_revoked_primary_release_the_volume_before_it_switches_it_off():
    back = replace(node(volume("suspended")), revoked=True, confirmed=True)
    seen = lost(n1=back, order=(P, R), distrust="")
    plan = placement.decide(placement.PlacementPlan(), seen)
    assert (plan.power, plan.table["v1"].node) == (frozenset(), "")
    assert placement.decide(plan, replace(seen, now_ms=seen.now_ms + SPARE_MS)).power == {"n1"}
    assert placement.decide(plan, lost(order=(P, R), distrust="")).power == {"n1"}, "it has fallen silent"


@pytest.mark.parametrize("booting", [True, False])
def test_a_node_that_was_switched_on_is_not_switched_off_again_before_its_hactld_can_start(booting):
    n1 = replace(node(), report=None, daemon="absent", revoked=True, confirmed=True, proof=Proof(booting=booting))
    plan = decided(lost(n1=n1, order=(P, R)))
    assert plan.power == (set() if booting else {"n1"}) and "may still be written by n1" in plan.blocked["v1"]


def test_a_new_leader_revokes_a_node_that_does_not_finish_leaving_storage_without_reservations():
    seen = lost(n1=node(volume("stuck")))
    plan = placement.decide(PlacementPlan(), seen)
    for waited_ms in (1000, 1000 + PROGRESS_MS):
        assert not plan.revokes and not plan.table["v1"].node
        plan = placement.decide(plan, replace(seen, now_ms=seen.now_ms + waited_ms))
    assert set(plan.revokes) == {"n1"}
