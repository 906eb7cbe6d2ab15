"""What the leader sends to the nodes and to node watch, and how it carries out commands."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from hactl.background import Background
from hactl.cluster.leader import Leader
from hactl.cluster.messages import Assign
from hactl.cluster.node_fencing import Fencer
from hactl.config.directive_store import Directives
from hactl.config.directives import Directive, fence_of, power_off_of
from hactl.errors import RequestRefused
from hactl.file_thread import FileThread
from hactl.protocol.codec import encode
from nodewatch.config.options import Fencing
from tests.hactl.cluster.examples import FOR_LEADER, SERVED, facts, gone, node, ordered


class Rig:
    def __init__(self) -> None:
        self.sent: list[Assign] = []
        self.revoked: list[str] = []
        self.restored: list[str] = []
        fencer = Fencer(
            config=Fencing(), reset_after_ms=None, now_ms=lambda: 0, background=Background(), changed=lambda: None
        )
        self.leader = Leader(
            revoke=self.revoked.append,
            restore=self.restored.append,
            send=self.sent.append,
            fencer=fencer,
            directives=Directives(Path("/nonexistent"), FileThread()),
        )

    def facts(self, **nodes):
        return ordered(facts(**{**SERVED, **nodes}), self.leader.directives.known)

    def request(self, verb: str, **args: str) -> dict[str, str]:
        return encode(self.leader.request(FOR_LEADER[verb].from_args(args), self.facts))


def test_assignments_are_sent_when_they_change_and_when_they_are_to_be_repeated() -> None:
    rig = Rig()
    rig.leader.decide(facts(**SERVED))
    rig.leader.decide(facts(**SERVED))
    assert len(rig.sent) == 1
    rig.leader.decide(facts(**SERVED), repeat=True)
    assert len(rig.sent) == 2
    rig.leader.decide(facts(n1=gone(), n2=node(), n3=node()))
    assert rig.sent[-1].volumes["v1"].node == "n2"


def test_a_restarted_leader_sends_its_base_at_once_and_numbers_its_orders_from_there() -> None:
    rig = Rig()
    rig.leader.decide(replace(facts(), base=5000))
    assert [assign.base for assign in rig.sent] == [5000], "though nothing is assigned yet"
    rig.leader.decide(replace(facts(**SERVED), base=5000))
    assert rig.sent[-1].volumes and all(now.order.number > 5000 for now in rig.sent[-1].volumes.values())


def test_the_next_leader_goes_on_keeping_out_a_fenced_node() -> None:
    rig = Rig()
    rig.leader.directives.learn({fence_of(1): Directive(term=2, number=1, on=True)})
    rig.leader.decide(rig.facts())
    assert rig.revoked == ["n1"]


def test_that_a_node_is_restored_is_logged_once_however_often_node_watch_is_asked(caplog) -> None:
    rig = Rig()
    back = {**SERVED, "n3": node(revoked=True, confirmed=True)}
    for _ in range(3):
        rig.leader.decide(facts(**back))
    assert rig.restored == ["n3"] * 3 and sum("may serve again" in line for line in caplog.messages) == 1


def test_a_command_takes_effect_at_once_and_a_wrong_one_changes_nothing() -> None:
    rig = Rig()
    rig.leader.decide(facts(**SERVED))
    reply = rig.request("move", volume="v1", node="n3")
    assert (reply["target"], reply["unchanged"], reply["withdrawn"]) == ("n3", False, False)
    assert rig.sent[-1].volumes["v1"].node == ""
    before = rig.leader.plan.table, rig.leader.directives.known
    wrong = [("move", {"volume": "v9"}), ("fence", {"node": "n9"}), ("fence", {"node": "n2"})]
    wrong.append(("fence", {"node": "n1", "level": "power"}))
    for verb, args in wrong:
        with pytest.raises(RequestRefused):
            rig.request(verb, **args)
        assert (rig.leader.plan.table, rig.leader.directives.known) == before


def test_a_node_that_does_not_lead_takes_no_commands() -> None:
    with pytest.raises(RequestRefused):
        Rig().request("move", volume="v1")


def test_a_stop_reports_whether_it_replaced_a_start():
    rig = Rig()
    rig.leader.decide(facts(**SERVED))
    rig.request("stop", volume="v1")
    replies = [rig.request(verb, volume="v1") for verb in ("stop", "start", "stop", "stop")]
    assert [reply["withdrawn"] for reply in replies] == [False, False, True, False]


def test_a_confirmation_is_withdrawn_when_the_node_returns():
    rig = Rig()
    rig.leader.directives.learn({power_off_of(3): Directive(term=3, number=1, on=True)})
    for n3, in_force in ((gone(0), True), (node(revoked=True, confirmed=True), False)):
        rig.leader.decide(rig.facts(n3=n3))
        assert rig.leader.directives[power_off_of(3)].on is in_force
