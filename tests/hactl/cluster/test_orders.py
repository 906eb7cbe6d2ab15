"""Orders outlast their leader, and in maintenance mode only they take anything from a node."""

from dataclasses import replace

import pytest

from hactl.cluster import placement
from hactl.cluster.levels import Level
from hactl.cluster.members import MemberFacts
from hactl.cluster.placement.commands import DEADLINE_MS
from hactl.errors import RequestRefused
from tests.hactl.cluster.examples import SERVED, Leading, facts, gone, node, volume

IDLE = {"n1": node(), "n2": node(), "n3": node()}


def in_maintenance():
    leader = Leading(facts(**SERVED))
    leader.command("maintenance", on="yes")
    return leader


@pytest.mark.parametrize("released", [False, True])
def test_the_next_leader_completes_a_move(released):
    leader = Leading(facts(**SERVED))
    leader.command("move", volume="v1", node="n3")
    if not released:
        assert leader.decide(facts(term=4, **SERVED)).table["v1"].node == ""
    assert leader.decide(facts(term=4, **IDLE)).table["v1"].node == "n3"


def test_a_move_is_not_begun_after_its_deadline():
    leader = Leading(facts(**SERVED))
    leader.command("move", volume="v1", node="n3")
    leader.directives = {subject: replace(each, spent_ms=DEADLINE_MS) for subject, each in leader.directives.items()}
    assert leader.decide(facts(term=4, **SERVED)).table["v1"].node == "n1"


def test_a_stop_that_no_label_records_holds_under_the_next_leader():
    leader = Leading(facts(**SERVED))
    leader.command("stop", volume="v1")
    assert leader.decide(facts(term=4, n1=gone(), n2=node(), n3=node())).table["v1"].stop


def test_only_a_label_that_is_newer_than_a_finished_order_overrides_it():
    leader = Leading(facts(**SERVED))
    leader.command("stop", volume="v1")
    assert leader.decide(facts(**{**IDLE, "n1": node(volume(wanted="stopped", seq=8))})).ended
    for seq, stop in ((7, True), (9, False)):
        others = node(volume(wanted="started", seq=seq))
        assert leader.decide(facts(term=4, n1=gone(), n2=others, n3=others)).table["v1"].stop is stop


def test_a_new_leader_acts_on_nodes_only_when_it_may_know_all_orders():
    leader = Leading(facts(**SERVED))
    leader.command("fence", node="n1", level="power")
    unreported = {**SERVED, "n3": MemberFacts(alive=True), "n2": node(revoked=True, confirmed=True)}
    plan = leader.decide(facts(term=4, **unreported))
    assert (plan.revokes, plan.power, plan.restores) == ((), frozenset(), ())
    plan = leader.decide(facts(100_000 + placement.RETRY_MS, term=4, **unreported))
    assert (plan.revokes, plan.power, plan.restores) == (("n1",), {"n1"}, ("n2",))
    assert not leader.command("unfence", node="n1").power


def test_a_confirmation_is_refused_while_the_node_may_run():
    for n1, why in ((node(), "still sends heartbeats"), (gone(1), "may not have ended")):
        with pytest.raises(RequestRefused, match=why):
            Leading(facts(**{**IDLE, "n1": n1})).command("confirm-off", node="n1")


def test_beside_a_node_that_has_not_reported_an_order_is_refused_and_a_withdrawal_is_not():
    leader = in_maintenance()
    leader.command("set-drained", node="n2", on="yes")
    leader.decide(facts(**{**SERVED, "n3": replace(node(), report=None)}))
    for verb, args in (("maintenance", {}), ("set-drained", {"node": "n2"})):
        with pytest.raises(RequestRefused, match="n3 has not reported yet"):
            leader.command(verb, on="yes", **args)
        leader.command(verb, on="no", **args)
    assert not any(directive.on for directive in leader.directives.values())


@pytest.mark.parametrize("fault", ["silent disk", "handover", "no progress", "deaf"])
def test_in_maintenance_mode_no_fault_takes_anything_from_the_primary(fault):
    leader = in_maintenance()
    given = leader.plan.table["v1"]
    n1 = {
        "silent disk": node(volume("suspended", order=given.order, failed=given.order)),
        "handover": node(volume("serving", order=given.order, hand_over=True, fault="nfsd")),
        "no progress": node(volume("repairing", order=given.order)),
        "deaf": node(volume("serving", order=given.order), deaf=True),
    }[fault]
    for now_ms in (100_000, 200_000):
        plan = leader.decide(facts(now_ms, **{**SERVED, "n1": n1}))
        assert (plan.table["v1"], plan.revokes) == (given, ())
    plan = leader.command("maintenance", on="no")
    assert plan.revokes or plan.table["v1"] != given


def test_in_maintenance_mode_only_an_order_switches_a_node_off():
    leader = in_maintenance()
    seen = replace(facts(**{**IDLE, "n1": gone()}), levels=(Level.POWER,), distrust=frozenset({"v1"}))
    leader.decide(seen)
    plan = leader.command("start", volume="v1")
    assert not plan.power and "`hactl fence --level power`" in plan.blocked["v1"]
    assert leader.command("fence", node="n1", level="power").power == {"n1"}


def test_a_fenced_primary_that_nothing_may_switch_off_is_told_to_release_its_volume():
    def seen(report):
        nodes = {**IDLE, "n1": node(report, revoked=True, confirmed=True)}
        return replace(facts(**nodes), levels=(Level.POWER,), distrust=frozenset({"v1"}))

    leader = in_maintenance()
    leader.command("fence", node="n1")
    assert [leader.decide(seen(volume("suspended"))).table["v1"].node for _ in range(2)] == ["", ""]
    plan = leader.decide(seen(volume()))
    assert (plan.table["v1"].node, plan.power) == ("n2", frozenset())


@pytest.mark.parametrize("new_leader", [False, True])
@pytest.mark.parametrize(
    ("verb", "args"),
    [
        ("set-drained", {"node": "n1", "on": "yes"}),
        ("confirm-off", {"node": "n1"}),
        ("fence", {"node": "n1"}),
        ("move", {"volume": "v1", "node": "n2"}),
        ("start", {"volume": "v1"}),
    ],
)
def test_in_maintenance_mode_each_order_ends_the_wait_for_a_dead_primary(verb, args, new_leader):
    leader = in_maintenance()
    assert "waits for n1" in leader.decide(facts(term=3 + new_leader, **{**IDLE, "n1": gone(0)})).blocked["v1"]
    assert leader.command(verb, **args).table["v1"].node == "n2"


def test_in_maintenance_mode_a_reinstalled_primary_is_waited_for():
    leader = in_maintenance()
    reinstalled = replace(node(), report=replace(node().report, standby=True, without_state=True))
    assert "waits for n1" in leader.decide(facts(term=4, **{**IDLE, "n1": reinstalled})).blocked["v1"]
