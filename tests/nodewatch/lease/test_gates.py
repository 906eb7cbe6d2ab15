"""When gates are renewed, closed, and surely shut."""

from __future__ import annotations

from nodewatch.config.timing import Timing
from nodewatch.lease.gates import Gates

TIMING = Timing(heartbeat_ms=200, overdue_ms=800, gate_lifetime_s=1, gate_slack_ms=250)


def gates(*volumes: str, latched: bool = False) -> Gates:
    fresh = Gates(TIMING)
    for volume in volumes:
        fresh.register(volume, now_ms=0, latched=latched, nfsd_started_ms=1)
    return fresh


def test_all_gates_are_renewed_together() -> None:
    mine = gates("v1", "v2")
    assert mine.due(10, 0) == ("v1", "v2")
    mine.renewed({"v1": True, "v2": True}, 10, 9999)
    assert mine.due(100, 0) == ()
    assert mine.due(160, 0) == ("v1", "v2")
    mine.register("v3", now_ms=100, latched=False, nfsd_started_ms=100)
    assert mine.due(100, 0) == ("v1", "v2", "v3")


def test_a_renewal_that_might_end_too_late_waits_while_the_gate_has_time() -> None:
    mine = gates("v1")
    assert mine.due(0, 0, tight=True) == ("v1",)
    mine.renewed({"v1": True}, 0, 9999)
    assert [mine.due(now_ms, 0, tight=True) for now_ms in (160, 499, 500)] == [(), (), ("v1",)]


def test_a_gate_is_open_for_its_lifetime_after_a_renewal() -> None:
    mine = gates("v1")
    assert mine.states(0) == {"v1": "closed"}
    mine.renewed({"v1": True}, 10, 9999)
    assert mine.states(1009) == {"v1": "open"}
    assert mine.states(1010) == {"v1": "closed"}
    assert not mine.all_shut(1259)
    assert mine.all_shut(1260)


def test_a_gate_registered_just_now_may_be_open_already() -> None:
    assert not gates("v1").all_shut(1249)
    assert gates("v1").all_shut(1250)


def test_a_renewal_that_came_too_late_is_named() -> None:
    mine = gates("v1")
    assert mine.renewed({"v1": True}, 1000, lease_end_ms=2250) == ()
    assert mine.renewed({"v1": True}, 1001, lease_end_ms=2250) == ("v1",)


def test_a_renewal_keeps_every_other_gate_open_in_the_kernel() -> None:
    mine = gates("v1", "v2")
    mine.renewed({"v1": True, "v2": False}, 1000, 9999)
    mine.closed({"v1": True}, 1000)
    assert not mine.all_shut(2249)


def test_a_latched_gate_is_not_renewed_and_is_closed() -> None:
    mine = gates("v1")
    mine.renewed({"v1": True}, 0, 9999)
    mine.latch()
    assert mine.due(5000, 0) == ()
    assert mine.closing(10) == ("v1",)
    mine.closed({"v1": True}, 10)
    assert mine.closing(11) == ()
    assert mine.all_shut(11)


def test_a_gate_that_could_not_be_closed_is_tried_again_and_not_called_shut() -> None:
    mine = gates("v1")
    mine.renewed({"v1": True}, 0, 9999)
    mine.closed({"v1": False}, 10)
    assert not mine.all_shut(20)
    assert mine.closing(20) == ()
    assert mine.closing(110) == ("v1",)


def test_a_gate_taken_back_unclosed_counts_until_its_lifetime_ended() -> None:
    mine = gates("v1")
    mine.renewed({"v1": True}, 0, 9999)
    mine.forget("v1", now_ms=0, closed=False)
    assert (mine.states(1249), mine.states(1250)) == ({"v1": "open"}, {})
    assert not mine.all_shut(1249)
    assert mine.all_shut(1250)


def exact(*volumes: str) -> Gates:
    fresh = Gates(TIMING)
    for volume in volumes:
        fresh.register(volume, now_ms=0, latched=False, nfsd_started_ms=1, exact=True)
    return fresh


def test_an_exact_gate_is_shut_until_it_gets_a_deadline_and_from_then_on() -> None:
    mine = exact("v1")
    assert mine.all_shut(0)
    assert mine.due(10, 500) == ("v1",)
    mine.renewed({"v1": True}, 10, 500)
    assert (mine.states(499), mine.states(500)) == ({"v1": "open"}, {"v1": "closed"})
    assert (mine.all_shut(499), mine.all_shut(500)) == (False, True)
    assert mine.latest_ms() == 500


def test_exact_gates_are_renewed_when_their_deadline_moves_and_only_then() -> None:
    mine = exact("v1", "v2")
    mine.due(10, 500)
    mine.renewed({"v1": True, "v2": True}, 10, 500)
    assert mine.due(400, 500) == ()
    assert mine.due(20, 501) == ("v1", "v2")


def test_one_gate_that_is_not_exact_makes_all_wait_for_their_turn() -> None:
    mine = exact("v1")
    assert mine.exact(0)
    mine.register("v2", now_ms=0, latched=False, nfsd_started_ms=1)
    assert not mine.exact(0)
    mine.due(10, 500)
    mine.renewed({"v1": True, "v2": True}, 10, 9999)
    assert mine.due(20, 600) == ()
    assert mine.latest_ms() == 10 + TIMING.gate_ms
    mine.forget("v2", now_ms=0, closed=False)
    assert (mine.exact(1259), mine.exact(1260)) == (False, True)


def test_a_gate_that_is_handed_over_again_keeps_its_deadline() -> None:
    mine = exact("v1")
    mine.due(10, 500)
    mine.renewed({"v1": True}, 10, 500)
    mine.register("v1", now_ms=20, latched=True, nfsd_started_ms=20, exact=True)
    assert (mine.all_shut(499), mine.all_shut(500)) == (False, True)
