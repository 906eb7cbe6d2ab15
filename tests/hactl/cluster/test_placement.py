"""Which node a volume is assigned to: never one while another may serve, and always one that can take it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hactl.cluster import placement
from hactl.cluster.levels import Level, Power, Proof
from hactl.cluster.limits import PROGRESS_MS
from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.messages import Assignment, OrderNumber, Report, VolumeReport
from hactl.cluster.placement import PlacementPlan
from hactl.errors import RequestRefused
from tests.hactl.cluster.examples import SERVED, Leading, facts, gone, node, volume


def decide(seen: ClusterFacts, plan: PlacementPlan | None = None) -> PlacementPlan:
    return placement.decide(plan if plan is not None else placement.begin(seen.term, seen), seen)


def test_a_new_leader_leaves_a_serving_volume_where_it_is() -> None:
    decision = decide(facts(**SERVED))
    assert decision.table["v1"].node == "n1"
    assert (decision.revokes, decision.restores, decision.blocked) == ((), (), {})


def test_the_same_facts_give_the_same_table() -> None:
    seen = facts(**SERVED)
    first = decide(seen)
    assert decide(seen, first) == first


def test_a_silent_owner_that_no_majority_revoked_keeps_the_volume() -> None:
    plan = decide(facts(**SERVED))
    silent = MemberFacts(alive=False, report=SERVED["n1"].report)
    for owner in (silent, replace(silent, revoked=True)):
        assert decide(facts(n1=owner, n2=node(), n3=node()), plan).table["v1"].node == "n1"


def test_a_node_that_is_not_ready_is_never_chosen() -> None:
    plan = decide(facts(**SERVED))
    seen = facts(n1=gone(), n2=node(volume(ready=False, why="no PR OUT")), n3=node())
    assert decide(seen, plan).table["v1"].node == "n3"


def test_without_a_ready_node_the_reason_is_shown() -> None:
    plan = decide(facts(**SERVED))
    unready = node(volume(ready=False, why="no PR OUT"))
    decision = decide(facts(n1=gone(), n2=unready, n3=unready), plan)
    assert decision.blocked == {"v1": "no node is ready to take it"}


def test_nobody_is_sent_in_while_a_third_node_may_serve() -> None:
    for third in (
        MemberFacts(alive=True),  # heard, but its hactld has not reported
        MemberFacts(alive=False),  # overdue, and not revoked
        MemberFacts(alive=False, revoked=True),  # revoked, but by no majority
    ):
        decision = decide(facts(n1=node(volume(owner="n3")), n2=node(), n3=third))
        assert "v1" not in decision.table
        assert "n3" in decision.blocked["v1"]


def test_the_volumes_own_list_says_who_may_take_it() -> None:
    report = volume(nodes=("n3", "n2"), owner="")
    assert decide(facts(n1=node(report), n2=node(report), n3=node(report))).table["v1"].node == "n3"


def takers(*listed: str, busy: str = "", weight: int = 1, **domains: str) -> list[str]:
    """Who gets the two volumes of n1, which fails; `busy` has another one of that weight, and
    `listed` is the volumes' own list."""

    def reporting(name: str) -> MemberFacts:
        phase = "serving" if name == "n1" else "standby"
        volumes = dict.fromkeys(("v1", "v2"), volume(phase, nodes=listed))
        if name == busy:
            volumes["v3"] = volume("serving", owner=name, weight=weight)
        return MemberFacts(alive=True, report=Report(boot="b", term=3, standby=False, volumes=volumes))

    seen = replace(facts(**{name: reporting(name) for name in ("n1", "n2", "n3")}), domains=domains)
    lost = replace(seen, nodes={**seen.nodes, "n1": gone()})
    table = decide(lost, decide(seen)).table
    return [table[name].node for name in ("v1", "v2")]


def test_the_volumes_of_a_node_that_fails_spread_over_the_others() -> None:
    assert takers() == ["n2", "n3"]
    assert takers(busy="n2") == ["n3", "n2"]
    assert takers(busy="n2", weight=2) == ["n3", "n3"]
    assert takers(busy="n2", weight=0) == ["n2", "n3"]


def test_the_order_of_a_volumes_own_list_counts_more_than_how_busy_the_nodes_are() -> None:
    assert takers("n1", "n3", "n2", busy="n3", n1="a", n2="b", n3="a") == ["n3", "n3"]


def test_a_node_of_another_domain_takes_over_first() -> None:
    assert takers(n1="a", n2="a", n3="b") == ["n3", "n3"]
    assert takers(n1="a", n2="a", n3="a") == ["n2", "n3"]
    assert takers(n1="", n2="", n3="b") == ["n2", "n3"]


def test_a_node_that_failed_is_followed_by_the_next() -> None:
    seen = facts(n1=gone(), n2=node(), n3=node())
    plan = decide(seen)
    failed = node(volume(failed=plan.table["v1"].order))
    given = decide(facts(n1=gone(), n2=failed, n3=node()), plan).table["v1"]
    assert given.node == "n3"


def test_when_all_failed_they_are_tried_again_after_a_while_not_at_once() -> None:
    plan = decide(facts(n1=gone(), n2=node(), n3=gone()))
    failed = node(volume(failed=plan.table["v1"].order))
    first = decide(facts(n1=gone(), n2=failed, n3=gone()), plan)
    assert "failed" in first.blocked["v1"]
    later = facts(100_000 + placement.RETRY_MS, n1=gone(), n2=failed, n3=gone())
    again = decide(later, first)
    assert again.table["v1"].node == "n2"
    assert again.table["v1"].order > plan.table["v1"].order


def test_a_move_to_a_node_that_could_not_serve_is_refused() -> None:
    leader = Leading(facts(n1=node(volume("serving")), n2=node(volume(ready=False, why="x")), n3=gone()))
    for volume_name, target, why in (
        ("v1", "n2", "^n2 is not ready to take v1: x"),
        ("v1", "n3", "^n3 is not ready to take v1: it is unreachable"),
        ("v1", "n9", "^n9 is not ready to take v1: it is not a member"),
        ("v1", "", "^no other node is ready to take v1"),
        ("v1", "n1", "already"),
        ("v9", "n1", "no node knows"),
    ):
        with pytest.raises(RequestRefused, match=why):
            leader.command("move", volume=volume_name, node=target)


def moving() -> Leading:
    leader = Leading(facts(**SERVED))
    leader.command("move", volume="v1", node="n3")
    return leader


def test_a_planned_move_says_when_it_began() -> None:
    """The history shows how long it took from there: so long clients may wait the next time."""
    given = moving().decide(facts(now_ms=100_400, n1=node(), n2=node(), n3=node())).table["v1"]
    assert (given.node, given.left_unix_ms, given.decided_unix_ms) == ("n3", 100_000, 100_400)


def test_the_outage_counts_from_the_last_sign_of_the_old_server_until_somebody_serves() -> None:
    """Through a taker that fails, too; and by the leader's monotonic clock, though its wall clock is set back."""
    lost = gone_since(99_100)
    plan = decide(facts(n1=lost, n2=node(), n3=node()))
    assert plan.table["v1"].outage_ms == 900
    failed = node(volume(failed=plan.table["v1"].order))
    later = replace(facts(105_000, n1=lost, n2=failed, n3=node()), now_unix_ms=7)
    plan = decide(later, plan)
    assert (plan.table["v1"].node, plan.table["v1"].outage_ms) == ("n3", 5900)
    serves = node(volume("serving", order=plan.table["v1"].order))
    assert decide(facts(106_000, n1=lost, n2=node(), n3=serves), plan).outages == {}
    assert decide(facts(n1=gone_since(0), n2=node(), n3=node())).table["v1"].outage_ms == 0, "never heard: not known"


def gone_since(heard_unix_ms: int) -> MemberFacts:
    return replace(gone(), heard_unix_ms=heard_unix_ms)


def test_the_outage_of_a_planned_move_is_the_time_without_an_address() -> None:
    """Not the time that its services took to stop before; and a volume that was stopped is missed from its start on."""
    left = facts(now_ms=130_000, n1=node(volume(shut_ms=70, left="shut 10 ms")), n2=node(), n3=node())
    given = moving().decide(left).table["v1"]
    assert (given.outage_ms, given.left) == (70, "shut 10 ms")
    leader = Leading(facts(**SERVED))
    leader.command("stop", volume="v1")
    leader.decide(left)
    assert leader.command("start", volume="v1").table["v1"].outage_ms == 0


def test_what_was_assigned_to_an_earlier_volume_of_the_name_does_not_count() -> None:
    """The earlier one was stopped and removed; then one that is served got its name."""
    stopped = facts(n1=node(volume(uuid="old", wanted="stopped")), n2=node())
    plan = decide(stopped)
    assert plan.table["v1"].stop
    renamed = facts(n1=node(volume("serving", uuid="new")), n2=node(volume(uuid="new")))
    given = decide(renamed, plan).table["v1"]
    assert (given.node, given.uuid, given.cause) == ("n1", "new", "found serving")


def test_a_move_is_not_mistaken_for_that_of_an_earlier_volume_of_the_name() -> None:
    """The orders of each volume are numbered separately."""
    leader = moving()
    leader.command("stop", volume="v1")
    backup = node(volume(uuid="new"))
    leader.decide(facts(n1=node(volume("serving", uuid="new")), n2=backup, n3=backup))
    release = leader.command("move", volume="v1", node="n3").table["v1"]
    assert (release.uuid, release.source, release.node) == ("new", "n1", "")


def test_a_target_that_dies_during_a_move_is_replaced_by_the_old_holder() -> None:
    leader = moving()
    leader.decide(facts(n1=node(volume("leaving")), n2=node(), n3=node()))
    back = leader.decide(facts(n1=node(), n2=node(), n3=gone(0))).table["v1"]
    assert back.node == "n1"
    serves = {**SERVED, "n1": node(volume("serving", order=back.order))}
    assert [leader.decide(facts(term=term, **serves)).table["v1"].node for term in (3, 4)] == ["n1", "n1"]


def test_a_stopped_volume_is_given_to_nobody_until_it_is_started() -> None:
    leader = Leading(facts(**SERVED))
    given = leader.command("stop", volume="v1").table["v1"]
    assert (given.node, given.stop) == ("", True)
    idle = facts(**{name: node(volume(wanted="stopped")) for name in ("n1", "n2", "n3")})
    assert leader.decide(idle).table["v1"].node == ""
    assert decide(idle).table["v1"].node == ""  # a new leader reads it off the label
    assert leader.command("start", volume="v1").table["v1"].node == "n1"


def test_a_new_volume_is_not_stopped_because_one_of_its_name_was() -> None:
    """`hactl volume remove` needs a stopped one."""
    old = facts(**{name: node(volume(wanted="stopped", uuid="old")) for name in ("n1", "n2", "n3")})
    leader = Leading(old)
    leader.command("stop", volume="v1")
    none = {name: replace(each, report=replace(each.report, volumes={})) for name, each in old.nodes.items()}
    leader.decide(facts(**none))
    new = facts(**{name: node(volume(uuid="new")) for name in ("n1", "n2", "n3")})
    assert leader.decide(new).table["v1"].node == "n1"


def test_a_volume_that_was_stopped_once_is_served_when_it_gets_the_name_back_that_it_had_then() -> None:
    """Found in the lab: the leader remembered the old command by that name."""
    leader = Leading(facts(n1=node(volume(uuid="one")), n2=node(volume(uuid="one"))))
    leader.command("stop", volume="v1")

    def called(name: str, report: VolumeReport) -> ClusterFacts:
        whole = Report(boot="b", term=3, standby=False, volumes={name: report})
        return facts(n1=MemberFacts(alive=True, report=whole), n2=MemberFacts(alive=True, report=whole))

    leader.decide(called("w1", volume(uuid="one", wanted="stopped")))
    assert leader.command("start", volume="w1").table["w1"].node == "n1"
    assert not leader.decide(called("v1", volume(uuid="one"))).table["v1"].stop


def test_a_fenced_node_is_revoked_and_stays_out() -> None:
    leader = Leading(facts(**SERVED))
    assert leader.command("fence", node="n1").revokes == ("n1",)
    revoked = replace(node(volume("suspended")), revoked=True, confirmed=True, safe_in_ms=500)
    assert leader.decide(facts(n1=revoked, n2=node(), n3=node())).table["v1"].node == "n2"
    left = facts(n1=replace(node(), revoked=True, confirmed=True), n2=node(volume("serving")), n3=node())
    assert leader.decide(left).restores == ()
    assert leader.command("unfence", node="n1").restores == ("n1",)


def test_a_revoked_node_is_restored_only_after_it_released_what_others_took() -> None:
    plan = decide(facts(n1=gone(), n2=node(), n3=node()), decide(facts(**SERVED)))
    back = replace(node(volume("suspended")), revoked=True, confirmed=True)
    assert decide(facts(n1=back, n2=node(volume("serving")), n3=node()), plan).restores == ()
    clean = replace(node(), revoked=True, confirmed=True)
    assert decide(facts(n1=clean, n2=node(volume("serving")), n3=node()), plan).restores == ("n1",)


def test_a_node_with_a_silent_disk_is_not_restored_and_revoked_in_turn_while_nobody_can_take_over() -> None:
    """Found by the simulation: a thousand revocations in a second."""
    plan = decide(facts(**SERVED))
    order = plan.table["v1"].order
    silent = node(volume("suspended", order=order, failed=order))
    unready = node(volume(ready=False, why="its disk does not answer"))
    assert decide(facts(n1=silent, n2=unready, n3=unready), plan).revokes == ()
    seen = facts(n1=replace(silent, revoked=True, confirmed=True), n2=unready, n3=unready)
    assert decide(replace(seen, distrust=frozenset({"v1"})), plan).restores == ()
    restored = decide(seen, plan)
    assert restored.restores == ("n1",), "where the disk fences, the node is needed for its other volumes"
    assert decide(facts(200_000, n1=silent, n2=node(), n3=node()), restored).revokes == ()
    answers = replace(node(volume("suspended", order=order)), revoked=True, confirmed=True)
    assert decide(facts(n1=answers, n2=unready, n3=unready), plan).restores == ("n1",)


def test_a_node_with_a_silent_disk_loses_the_volume_only_if_another_one_has_a_recent_answer() -> None:
    plan = decide(facts(**SERVED))
    order = plan.table["v1"].order
    silent, waiting = node(volume("suspended", order=order, failed=order)), node(volume(waiting=True))
    plan = decide(facts(n1=silent, n2=waiting, n3=waiting), plan)
    assert plan.table["v1"].node == "n1"
    assert decide(facts(n1=silent, n2=waiting, n3=node()), plan).table["v1"].node == ""


def test_an_owner_whose_daemon_hangs_is_revoked_though_its_host_is_heard() -> None:
    plan = decide(facts(**SERVED))
    hung = replace(SERVED["n1"], daemon="hung")
    assert decide(facts(n1=hung, n2=node(), n3=node()), plan).revokes == ("n1",)
    assert decide(facts(n1=replace(hung, serves_unattended=True), n2=node(), n3=node()), plan).revokes == ()
    restarting = replace(SERVED["n1"], daemon="gone")
    assert decide(facts(n1=restarting, n2=node(), n3=node()), plan).revokes == ()


def test_a_node_whose_daemon_never_reports_is_revoked_after_a_while() -> None:
    mute = MemberFacts(alive=True, daemon="absent")
    first = decide(facts(n1=mute, n2=node(), n3=node()))
    assert first.revokes == ()
    later = facts(100_000 + placement.RETRY_MS, n1=mute, n2=node(), n3=node())
    assert decide(later, first).revokes == ("n1",)


def test_a_node_whose_daemon_was_there_and_stays_away_is_revoked_at_once_by_a_new_leader() -> None:
    stopped = MemberFacts(alive=True, daemon="absent", last_report=node().report)
    assert decide(facts(n1=stopped, n2=node(), n3=node())).revokes == ("n1",)


def test_a_node_whose_daemon_hangs_is_revoked_at_once_though_it_never_reported_to_this_leader() -> None:
    assert decide(facts(n1=MemberFacts(alive=True, daemon="hung"), n2=node(), n3=node())).revokes == ("n1",)


def test_a_new_term_keeps_a_taker_that_is_on_its_way() -> None:
    taking = node(volume("mounting", order=OrderNumber(term=3, number=2)))
    old = node(volume("suspended", order=OrderNumber(term=3, number=1)))
    seen = facts(term=4, n1=replace(old, revoked=True, confirmed=True), n2=taking, n3=node())
    given = decide(seen).table["v1"]
    assert (given.node, given.order) == ("n2", OrderNumber(term=4, number=1))


def test_an_owner_that_lost_sight_of_the_disk_is_replaced() -> None:
    plan = decide(facts(**SERVED))
    blind = MemberFacts(alive=True, report=Report(boot="b", term=3, standby=False))
    assert decide(facts(n1=blind, n2=node(), n3=node()), plan).table["v1"].node == "n2"


@pytest.mark.parametrize("phase", ["suspended", "adopting"])
def test_an_owner_whose_disk_does_not_answer_for_long_loses_that_volume_alone(phase: str) -> None:
    plan = decide(facts(**SERVED))
    order = plan.table["v1"].order
    doubting = node(volume(phase, order=order))
    assert decide(facts(n1=doubting, n2=node(), n3=node()), plan).table == plan.table
    gave_up = node(volume(phase, order=order, failed=order))
    seen = facts(n1=gave_up, n2=node(), n3=node())
    assert decide(replace(seen, distrust=frozenset({"v1"})), plan).revokes == ("n1",), "the disk cannot fence it"
    decision = decide(seen, plan)
    assert (decision.table["v1"].node, decision.revokes) == ("", ())
    assert decide(seen, decision).blocked == {"v1": "waiting for n1 to leave"}
    closed = node(volume(phase, order=decision.table["v1"].order, may_serve=False))
    assert decide(facts(n1=closed, n2=node(), n3=node()), decision).table["v1"].node == "n2"


def test_a_node_that_is_heard_but_hears_nobody_is_revoked_at_once_even_without_a_report() -> None:
    deaf = MemberFacts(alive=True, deaf=True)
    decision = decide(facts(n1=deaf, n2=node(), n3=node()))
    assert decision.revokes == ("n1",)
    assert "v1" in decision.blocked
    revoked = replace(deaf, revoked=True, confirmed=True, safe_in_ms=700, heard_unix_ms=10)
    before = decide(facts(**SERVED))
    decision = decide(facts(n1=revoked, n2=node(), n3=node()), before)
    given = decision.table["v1"]
    assert (given.node, given.wait_ms, given.cause) == ("n2", 700, "n1 receives no heartbeats and is revoked")


def standing_by(report: VolumeReport) -> MemberFacts:
    return replace(node(report), report=Report(boot="b", term=3, standby=True, volumes={"v1": report}))


def test_a_node_on_standby_lets_its_volume_go_and_another_gets_it() -> None:
    plan = decide(facts(**SERVED))
    leaving = {**SERVED, "n1": standing_by(volume("serving"))}
    decision = decide(facts(**leaving), plan)
    given = decision.table["v1"]
    assert (given.node, given.source, given.stop, given.cause) == ("", "n1", False, "n1 is on standby")
    assert decide(facts(**leaving), decision).table["v1"] == given
    left = {**SERVED, "n1": standing_by(volume())}
    assert decide(facts(**left), decision).table["v1"].node == "n2"


def test_a_node_on_standby_keeps_its_volume_while_nobody_else_is_ready() -> None:
    alone = {"n1": standing_by(volume("serving")), "n2": node(volume(ready=False)), "n3": standing_by(volume())}
    plan = decide(facts(**alone))
    assert decide(facts(**alone), plan).table["v1"].node == "n1"


def test_a_node_on_standby_that_is_silent_is_not_waited_for_in_order() -> None:
    plan = decide(facts(**SERVED))
    silent = replace(standing_by(volume("serving")), alive=False)
    assert decide(facts(**{**SERVED, "n1": silent}), plan).table["v1"].node == "n1"


def test_the_cause_says_of_a_node_that_is_back_without_its_volume_that_it_is() -> None:
    seen = facts(n1=node(revoked=True, confirmed=True, heard_unix_ms=10, overdue_unix_ms=2410), n2=node(), n3=node())
    assert decide(seen).table["v1"].cause == "n1 was overdue, and is back without it"
    assert decide(facts(n1=gone(), n2=node(), n3=node())).table["v1"].cause == "n1 is overdue and revoked"


LATER_MS = PROGRESS_MS


def taking(given: Assignment, phase: str = "mounting", **more: object) -> MemberFacts:
    """It follows the order that gave it the volume."""
    return node(volume(phase, **{"order": given.order, "ready": False, **more}))


def after(ms: int, plan: PlacementPlan, **nodes: MemberFacts) -> PlacementPlan:
    """The last of two decisions, `ms` apart."""
    return decide(facts(100_000 + ms, **nodes), decide(facts(**nodes), plan))


def test_a_taker_without_progress_loses_the_volume_and_the_next_gets_it_once_that_is_reported() -> None:
    plan = decide(facts(n1=gone(), n2=node(), n3=node()))
    given = plan.table["v1"]
    hangs = {"n1": gone(), "n2": taking(given), "n3": node()}
    assert after(LATER_MS - 1, plan, **hangs).table["v1"] == given
    withdrawn = after(LATER_MS, plan, **hangs)
    leave = withdrawn.table["v1"]
    assert (leave.node, leave.source, leave.cause) == ("", "n2", "n2 makes no progress (mounting)")
    assert withdrawn.revokes == ()
    later = 100_000 + LATER_MS
    for unsafe in (
        volume(order=given.order, may_serve=False),  # it has not begun yet, and may under the order before
        volume("opening", order=leave.order),  # the address may be open
    ):
        waiting = decide(facts(later + 500, **{**hangs, "n2": node(unsafe)}), withdrawn)
        assert waiting.blocked == {"v1": "waiting for n2 to leave"}
    hangs["n2"] = taking(leave, may_serve=False, epoch_meant=9)
    following = decide(facts(later + 600, **hangs), withdrawn)
    given = following.table["v1"]
    assert (given.node, given.source, given.fenced, given.epoch_above) == ("n3", "n2", "reservation", 9)
    assert following.revokes == (), "it may serve other volumes well"
    served = {**hangs, "n3": node(volume("serving"))}
    assert decide(facts(200_000, **served), following).table["v1"].node == "n3"


def test_a_taker_that_makes_progress_may_take_as_long_as_it_needs() -> None:
    """The journal of a large volume."""
    plan = decide(facts(n1=gone(), n2=node(), n3=node()))
    given = plan.table["v1"]
    for count in range(20):
        seen = facts(100_000 + count * (LATER_MS - 1), n1=gone(), n2=taking(given, progress=count), n3=node())
        plan = decide(seen, plan)
        assert plan.table["v1"] == given


def test_a_taker_keeps_the_volume_while_nobody_else_could_take_it() -> None:
    plan = decide(facts(n1=gone(), n2=node(), n3=node()))
    hangs = {"n1": gone(), "n2": taking(plan.table["v1"]), "n3": node(volume(ready=False))}
    assert after(100 * LATER_MS, plan, **hangs).table["v1"] == plan.table["v1"]


def test_a_taker_that_does_not_even_follow_the_withdrawal_is_revoked() -> None:
    """Or one that wedged: it reports, and does nothing any more."""
    plan = decide(facts(n1=gone(), n2=node(), n3=node()))
    order = plan.table["v1"].order
    hangs = {"n1": gone(), "n2": taking(plan.table["v1"], "leaving", failed=order), "n3": node()}
    plan = after(LATER_MS, plan, **hangs)
    assert plan.table["v1"].node == ""
    decision = after(LATER_MS, plan, **hangs)
    assert decision.revokes == ("n2",)
    hangs["n2"] = replace(hangs["n2"], revoked=True, confirmed=True)
    assert decide(facts(300_000, **hangs), decision).table["v1"].node == "n3"


def test_where_the_disk_fences_nobody_a_node_that_hangs_is_revoked_and_not_merely_followed() -> None:
    seen = facts(n1=gone(), n2=node(), n3=node())
    distrusting = {"distrust": frozenset({"v1"}), "levels": (Level.POWER,)}
    off = replace(gone(), proof=Proof(power=Power.OFF))
    plan = decide(replace(seen, nodes={**seen.nodes, "n1": off}, **distrusting))  # type: ignore[arg-type]
    hangs = {"n1": off, "n2": taking(plan.table["v1"], may_serve=False), "n3": node()}
    revokes = []
    for count in range(4):
        at = replace(facts(100_000 + count * LATER_MS, **hangs), **distrusting)  # type: ignore[arg-type]
        decision = decide(at, plan)
        plan, revokes = decision, [*revokes, *decision.revokes]
        if not plan.table["v1"].node:
            hangs["n2"] = taking(plan.table["v1"], may_serve=False)
    assert (plan.table["v1"].node, revokes) == ("", ["n2"])


def test_a_node_that_leaves_in_order_gets_time_while_it_makes_progress() -> None:
    leader = moving()
    flushing = {"n1": node(volume("leaving", may_serve=False)), "n2": node(), "n3": node()}
    for count in range(9):
        flushing["n1"] = node(volume("leaving", may_serve=False, progress=count))
        plan = leader.decide(facts(100_000 + count * (LATER_MS - 1), **flushing))
        assert plan.blocked == {"v1": "waiting for n1 to leave"}
    hangs = leader.decide(facts(100_000 + 9 * LATER_MS, **flushing))
    assert (hangs.table["v1"].node, hangs.revokes) == ("n3", ())


def test_a_new_leader_does_not_give_the_volume_back_to_a_node_that_hangs_with_it() -> None:
    hung = node(volume("acquiring", may_serve=False))
    assert decide(facts(term=4, n1=hung, n2=node(volume("mounting")), n3=node())).table["v1"].node == "n2"
    assert decide(facts(term=4, n1=hung, n2=node(), n3=node())).table["v1"].node == "n2"
    restarted = node(volume("leaving"))  # and may still have the address, as far as its new hactld knows
    waiting = decide(facts(term=4, n1=restarted, n2=node(), n3=node())).table["v1"]
    assert (waiting.node, waiting.source) == ("", "n1")


def test_a_volume_whose_last_owner_was_removed_from_the_cluster_can_be_started() -> None:
    leader = Leading(facts(**SERVED))
    assert leader.command("stop", volume="v1").table["v1"].source == "n1"
    leader.decide(facts(n2=node(), n3=node()))
    assert leader.command("start", volume="v1").table["v1"].node == "n2"


def test_where_every_node_is_slow_one_of_them_gets_the_time_that_it_needs() -> None:
    """A step that needs five times the limit, on each of three nodes."""
    plan, began_ms, taker = decide(facts(n1=node(), n2=node(), n3=node())), 100_000, "n1"
    for now_ms in range(100_500, 1_000_000, 500):
        given = plan.table["v1"]
        if given.node and given.node != taker:
            taker, began_ms = given.node, now_ms
        if given.node and now_ms - began_ms >= 5 * LATER_MS:
            return
        busy = taking(given, may_serve=bool(given.node), phase="mounting" if given.node else "standby")
        plan = decide(facts(now_ms, **{"n1": node(), "n2": node(), "n3": node(), taker: busy}), plan)
    raise AssertionError("it went round for ever")


@pytest.mark.parametrize(("withdrawals", "overdue_ms", "limit_ms"), [(1, 800, 4000), (2, 800, 8000), (0, 5000, 10_000)])
def test_the_limit_grows_with_the_timing_and_once_both_servers_were_too_slow(withdrawals, overdue_ms, limit_ms) -> None:
    nodes = {"n1": node(), "n2": node(), "n3": MemberFacts(alive=True, report=replace(node().report, volumes={}))}
    plan = replace(decide(facts(**nodes)), withdrawn={"v1": withdrawals})
    nodes["n1"] = taking(plan.table["v1"])
    for passed_ms, primary in ((0, "n1"), (limit_ms - 1, "n1"), (limit_ms, "")):
        plan = decide(replace(facts(100_000 + passed_ms, **nodes), overdue_ms=overdue_ms), plan)
        assert plan.table["v1"].node == primary


def test_a_revoked_node_keeps_what_nobody_else_could_take() -> None:
    """Found by the simulation: a new leader, whose own storage was silent, waited for the only healthy node to release
    the volume, and that one for its lease."""
    has_it = replace(node(volume("waiting")), revoked=True, confirmed=True)
    unready = node(volume(ready=False, why="its disk does not answer"))
    nodes = {"n1": unready, "n2": has_it, "n3": MemberFacts(alive=True, daemon="hung", revoked=True, confirmed=True)}
    decision = decide(facts(term=4, **nodes))
    assert (decision.table["v1"].node, decision.restores) == ("n2", ("n2",))
    again = decide(facts(term=4, **nodes), decision)
    assert (again.table, again.restores) == (decision.table, ("n2",))
    unknown = {**nodes, "n3": MemberFacts(alive=True)}
    assert decide(facts(term=4, **unknown)).restores == (), "n3 may have it, too"
    assert decide(facts(term=4, **{**nodes, "n1": node()})).table["v1"].node == "n1"


def test_a_former_owner_with_a_silent_disk_does_not_hide_the_revoked_node_that_could_go_on() -> None:
    """Found by the simulation."""
    has_it = replace(node(volume("waiting")), revoked=True, confirmed=True)
    had_it = replace(node(volume("suspended", failed=volume().order)), revoked=True, confirmed=True)
    decision = decide(facts(n1=has_it, n2=node(volume(ready=False)), n3=had_it))
    assert (decision.table["v1"].node, decision.restores) == ("n1", ("n1",))


def test_a_node_is_not_restored_while_an_older_order_may_wait_for_it() -> None:
    """Found by the simulation: it took the volume under that order, and opened its address beside the next taker."""
    plan = decide(facts(**SERVED))
    paused = replace(node(volume(order=plan.table["v1"].order)), revoked=True, confirmed=True)
    plan = decide(facts(n1=gone(), n2=node(), n3=node()), plan)
    assert plan.table["v1"].node == "n2"
    plan = decide(facts(n1=gone(), n2=gone(), n3=node()), plan)
    assert decide(facts(n1=gone(), n2=paused, n3=node(volume("serving"))), plan).restores == ()
    follows = replace(node(volume(order=plan.table["v1"].order)), revoked=True, confirmed=True)
    assert decide(facts(n1=gone(), n2=follows, n3=node(volume("serving"))), plan).restores == ("n2",)


def test_a_volume_is_not_taken_from_a_node_that_may_just_have_been_restored() -> None:
    """Found by the simulation: the view that confirmed the revocation crossed the request to end it."""
    plan = decide(facts(**SERVED))
    seen = facts(n1=replace(node(volume("suspended")), revoked=True, confirmed=True), n2=node(), n3=node())
    assert decide(replace(seen, restoring=frozenset({"n1"})), plan).table["v1"].node == "n1"
    assert decide(seen, plan).table["v1"].node == "n2"


@pytest.mark.parametrize(
    ("slow", "changes", "limit_ms"),
    [
        ((), {"daemon_hang_ms": 15_000}, 17_000),
        (("n2",), {}, 4000),
        (("n2", "n3"), {}, 16_000),
        (("n1",), {}, 16_000),
        ((), {"delayed_ms": 3000}, 7000),
    ],
    ids=["a tolerated hactld", "one slow successor", "only slow successors", "a slow taker", "a delayed leader"],
)
def test_a_start_is_not_withdrawn_for_a_delay_that_is_tolerated_or_shared(slow, changes, limit_ms) -> None:
    nodes = {name: replace(node(), last_report=replace(node().report, slow=name in slow)) for name in SERVED}
    plan = decide(facts(**nodes))
    nodes["n1"] = replace(taking(plan.table["v1"]), last_report=nodes["n1"].last_report)
    plan = decide(facts(100_000, **nodes), plan)
    for passed_ms, primary in ((limit_ms - 1, "n1"), (limit_ms, "")):
        plan = decide(replace(facts(100_000 + passed_ms, **nodes), **changes), plan)
        assert plan.table["v1"].node == primary


def test_a_slow_node_is_the_last_choice() -> None:
    plan, slow = decide(facts(**SERVED)), replace(node(), last_report=replace(node().report, slow=True))
    assert decide(facts(n1=gone(), n2=slow, n3=node()), plan).table["v1"].node == "n3"
    assert decide(facts(n1=gone(), n2=slow, n3=slow), plan).table["v1"].node == "n2"
