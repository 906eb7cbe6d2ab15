"""A command may take the disks of a volume only when the cluster holds it stopped."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from fencing.model import Identity
from hactl.api.stopping import stop_state
from hactl.cluster.members import MemberFacts
from hactl.cluster.messages import Assignment, OrderNumber
from hactl.protocol.volumes import StopState
from tests.fencing.conftest import CLUSTER
from tests.hactl.cluster.examples import facts, gone, node, volume

STOP = Assignment(order=OrderNumber(term=3, number=5), node="", stop=True)


def state(n1: MemberFacts, n2: MemberFacts | None = None, *, distrust: bool = False, **more: Any) -> StopState:
    seen = replace(facts(n1=n1, n2=n2 or node()), distrust=frozenset({"v1"} if distrust else ()))
    return stop_state("v1", seen, **{"has_leader": True, "order": STOP, "wanted": None, "fenced": {}, **more})


def test_the_order_of_the_leader_counts_although_the_label_says_started() -> None:
    found = state(node())
    assert (found.stopped, found.doubt, found.recorded) == (True, None, False)
    assert not state(node(), order=None).stopped
    assert not state(node(), wanted="started").stopped
    assert not state(node(volume("leaving"))).stopped


def test_silence_is_no_proof_of_a_stop() -> None:
    assert state(node(), has_leader=False).doubt
    assert state(MemberFacts(alive=True)).doubt
    assert state(node(volume(order=OrderNumber(term=3, number=4)))).doubt
    assert state(gone()).doubt is None


def test_without_reservations_a_lost_node_must_be_off() -> None:
    assert state(gone(), distrust=True, fenced={"n1": {"reservation": "confirmed"}}).doubt
    assert state(gone(), distrust=True, fenced={"n1": {"power": "confirmed"}}).doubt is None


def test_a_stuck_node_holds_the_volume_until_a_newer_epoch_has_the_disks() -> None:
    stuck = node(
        volume("stuck", may_serve=False, key=Identity(cluster_uuid=CLUSTER, node=1, node_name="n1").key(4).value)
    )
    assert state(stuck).stopped and state(stuck).holders == ("n1",)
    assert state(stuck, node(volume(epoch=5))).holders == ()


def test_a_label_that_was_read_before_the_last_start_does_not_count_as_recorded() -> None:
    stopped = node(volume(wanted="stopped"))
    assert state(stopped, stopped).recorded
    assert not state(node(volume(wanted="stopped", epoch_meant=5)), stopped).recorded
