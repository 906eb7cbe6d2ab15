"""When a node without state may join. `test_rejoin.py` plays these rules in a simulated cluster."""

from __future__ import annotations

from typing import Any

from nodewatch.consensus.rejoin import OFF, PATIENCE_MS, Heard, Joined, Rejoin


def consider(heard: dict[int, Heard], now_ms: int = 0, **rest: Any) -> Joined | None:
    rejoin = Rejoin(0)
    rejoin.heard = heard
    return rejoin.consider(now_ms, (2, 3), **{"term": 0, "leader": 0, "vouched": False, **rest})


def test_a_node_without_state_waits_for_every_configured_node() -> None:
    assert consider({2: Heard(5, True)}, PATIENCE_MS, term=5, leader=2, vouched=True) is None
    assert consider({2: Heard(5, True), 3: Heard(4, True)}, term=5, leader=2, vouched=True) is not None
    assert consider({2: Heard(5, True), 3: OFF}, term=5, leader=2, vouched=True) is not None


def test_a_leader_of_an_older_term_than_another_node_has_cannot_vouch() -> None:
    assert consider({2: Heard(5, True), 3: Heard(6, True)}, term=5, leader=2, vouched=True) is None


def test_nothing_was_granted_where_nobody_ever_led() -> None:
    joined = consider({2: Heard(0, True), 3: Heard(0, False)})
    assert joined is not None and (joined.term, joined.revoked) == (0, ())


def test_where_nobody_leads_for_long_it_bars_who_has_state_in_a_newer_term() -> None:
    heard = {2: Heard(7, True), 3: Heard(3, False)}
    assert consider(heard, PATIENCE_MS - 1) is None
    joined = consider(heard, PATIENCE_MS)
    assert joined is not None and (joined.term, joined.revoked) == (8, (2,))
