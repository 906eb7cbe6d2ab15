"""What `hactl explain` says is what the placement would do."""

from __future__ import annotations

from dataclasses import replace

from hactl.cluster import placement
from hactl.cluster.explain import after_loss, successors
from hactl.cluster.levels import Level
from hactl.cluster.placement import PlacementPlan
from hactl.protocol.codec import encode
from tests.hactl.cluster.examples import SERVED, facts, gone, node, volume

SEEN = facts(**SERVED)
PLAN = placement.decide(PlacementPlan(), SEEN)


def test_the_next_node_is_the_one_that_gets_the_volume_and_the_others_have_a_reason() -> None:
    seen = facts(**SERVED, n4=node(volume(ready=False, why="its disk has not answered for 5 s")), n5=gone())
    plan = placement.decide(PlacementPlan(), seen)
    found = successors(plan, "v1", seen)
    assert [(each.node, each.cannot, each.before) for each in found] == [
        ("n2", "", "it comes first in the list of nodes"),
        ("n3", "", ""),
        ("n4", "its disk has not answered for 5 s", ""),
        ("n5", "it is unreachable", ""),
    ]
    assert [each.node for each in found if not each.cannot] == placement.candidates(plan, "v1", seen)


def test_a_node_that_the_volume_does_not_list_says_so() -> None:
    listed = {
        name: node(replace(each.report.volumes["v1"], nodes=("n1", "n2")))
        for name, each in SERVED.items()
        if each.report
    }
    (_, last) = successors(PLAN, "v1", facts(**listed))
    assert encode(last) == {"node": "n3", "cannot": "it is not in the volume's list of nodes", "before": ""}


def test_what_would_happen_is_what_happens() -> None:
    assert encode(after_loss(PLAN, SEEN, {"n1"})) == [{"volume": "v1", "from": "n1", "to": "n2", "waits": ""}]
    real = placement.decide(PLAN, facts(n1=gone(), n2=SERVED["n2"], n3=SERVED["n3"]))
    assert real.table["v1"].node == "n2"
    assert after_loss(PLAN, SEEN, {"n1", "n2"})[0].to == "n3", "n2 leads, and another one does then"
    assert after_loss(PLAN, SEEN, {"n3"}) == ()
    alone = facts(n1=SERVED["n1"], n2=node(volume(ready=False, why="x")), n3=gone())
    assert after_loss(placement.decide(PlacementPlan(), alone), alone, {"n1"})[0].to == ""


def test_where_the_disk_fences_nobody_it_says_what_the_volume_waits_for() -> None:
    risky = replace(SEEN, distrust=frozenset({"v1"}))
    (unproved,) = after_loss(PLAN, risky, {"n1"})
    assert unproved.to == "" and "its storage enforces no reservations" in unproved.waits
    (switched,) = after_loss(PLAN, replace(risky, levels=(Level.RESERVATION, Level.POWER)), {"n1"})
    assert switched.to == "n2" and "its power is being switched off" in switched.waits
