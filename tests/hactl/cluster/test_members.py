"""Node watch's view and the reports, joined: which reports count, which nodes are deaf, which names are contested."""

from dataclasses import replace

import pytest

from hactl.cluster import placement
from hactl.cluster.members import ClusterFacts, MemberFacts, MemberReports
from hactl.cluster.messages import Report
from hactl.cluster.placement import PlacementPlan
from hactl.cluster.problems import obstacles, reason
from nodewatch.ipc.view import NodeView
from tests.hactl.cluster.examples import node as reporting_node
from tests.hactl.cluster.examples import view, volume


def deaf(members: MemberReports, seen: NodeView, now_ms: int) -> bool:
    return members.facts({"n1": seen}, term=3, seen_ms=now_ms, now_ms=now_ms, now_unix_ms=0).nodes["n1"].deaf


def test_a_node_is_deaf_once_it_reported_that_for_as_long_as_a_node_may_be_silent() -> None:
    members = MemberReports(me="n2", overdue_ms=800)
    silent = view(False)
    assert not deaf(members, silent, 1000)
    assert not deaf(members, silent, 1799)
    assert deaf(members, silent, 1800)


def test_one_heartbeat_from_a_node_that_hears_us_starts_the_time_again() -> None:
    members = MemberReports(me="n2", overdue_ms=800)
    silent = view(False)
    deaf(members, silent, 1000)
    assert not deaf(members, view(True), 1700)
    assert not deaf(members, silent, 1800)


@pytest.mark.parametrize(
    "seen",
    [
        view(),
        view(None),
        view(False, True),
        view(False, state="overdue"),
    ],
)
def test_a_node_that_hears_us_on_one_link_or_does_not_know_or_is_silent_is_not_deaf(seen: NodeView) -> None:
    members = MemberReports(me="n2", overdue_ms=800)
    deaf(members, seen, 1000)
    assert not deaf(members, seen, 9000)


REPORT = Report(boot="b", term=3, standby=False)


def known(members: MemberReports, node: NodeView | None = None, *, term: int = 3, base: int = 0) -> bool:
    """Does the report of n1 count?"""
    nodes = {"n1": node or view()}
    return members.facts(nodes, term=term, base=base, seen_ms=0, now_ms=0, now_unix_ms=0).nodes["n1"].report is not None


def test_a_report_of_an_earlier_boot_or_an_older_term_does_not_count() -> None:
    """Its sender may have followed an older leader since: what it holds now is not known."""
    members = MemberReports(me="n2", overdue_ms=800)
    members.add("n1", 7, REPORT)
    assert known(members) and not known(members, view(generation=8)) and not known(members, term=4)
    members.add("n1", 7, replace(REPORT, term=4))
    assert known(members, term=4)


def test_a_report_to_an_earlier_leader_shows_that_the_daemon_was_there() -> None:
    members = MemberReports(me="n2", overdue_ms=800)
    members.add("n1", 7, REPORT)
    for generation, reported in ((7, True), (8, False)):
        seen = members.facts({"n1": view(generation=generation)}, term=4, seen_ms=0, now_ms=0, now_unix_ms=0)
        assert seen.nodes["n1"].report is None and (seen.nodes["n1"].last_report is not None) == reported


def test_a_leader_that_was_restarted_relies_only_on_reports_that_know_it() -> None:
    """Found by the simulation: a restarted hactld of the leader numbered its orders from 1 again, and nodes that knew
    number 2 of its earlier life ignored them until the next term."""
    members = MemberReports(me="n2", overdue_ms=800)
    members.add("n1", 7, REPORT)
    assert known(members) and not known(members, base=5000)
    members.add("n1", 7, replace(REPORT, base=5000))
    assert known(members, base=5000)


def test_only_a_report_that_differs_is_news() -> None:
    members = MemberReports(me="n2", overdue_ms=800)
    assert members.add("n1", 7, REPORT) and not members.add("n1", 7, REPORT)
    assert members.add("n1", 7, replace(REPORT, standby=True)) and members.add("n1", 8, replace(REPORT, standby=True))


def member(
    members: MemberReports, node: NodeView, *, seen_ms: int = 1000, now_ms: int = 1000, term: int = 1
) -> MemberFacts:
    return members.facts({"n1": node}, term=term, seen_ms=seen_ms, now_ms=now_ms, now_unix_ms=49_000 + now_ms).nodes[
        "n1"
    ]


def test_the_wait_for_an_old_lease_counts_from_when_the_view_came() -> None:
    members = MemberReports(me="n2", overdue_ms=800)
    revoked = view(state="overdue", revoked=True, confirmed=True, safe_in_ms=900)
    assert [member(members, revoked, now_ms=now_ms).safe_in_ms for now_ms in (1000, 1300, 9000)] == [900, 600, 0]


def test_a_revocation_without_a_known_end_of_the_lease_is_not_confirmed() -> None:
    assert not member(MemberReports(me="n2", overdue_ms=800), view(revoked=True, confirmed=True)).confirmed


def test_a_silence_is_dated_by_what_node_watch_heard_and_never_in_the_future() -> None:
    members = MemberReports(me="n2", overdue_ms=800)
    member(members, view(heard_ms_ago=150))
    silent = member(members, view(state="overdue", heard_ms_ago=803))
    assert (silent.heard_unix_ms, silent.overdue_unix_ms) == (49_197, 49_997)
    back = member(members, view(heard_ms_ago=20, revoked=True), now_ms=5000)
    assert (back.heard_unix_ms, back.overdue_unix_ms) == (49_197, 49_997), "still revoked: that silence is not over"
    assert member(members, view(heard_ms_ago=20), now_ms=5000).overdue_unix_ms == 0, "restored"
    member(members, view(state="overdue", heard_ms_ago=9000))
    again = member(members, view(state="overdue", heard_ms_ago=803), term=2)
    assert again.overdue_unix_ms == 49_997, "a node that did not lead since did not see it come back"
    left = member(MemberReports(me="n2", overdue_ms=800), view(state="overdue", heard_ms_ago=5))
    assert (left.heard_unix_ms, left.overdue_unix_ms) == (49_995, 50_000)


# -- two volumes of one name -------------------------------------------------------------------------------------------

HEARD = view()
SILENT = view(state="overdue")


def joined(reports: dict[str, dict[str, str]], *, term: int = 3, **nodes: NodeView) -> ClusterFacts:
    """`reports`: by node, the volumes that it sees under the name v1, its own first. n1 serves."""
    members = MemberReports(me="n2", overdue_ms=800)
    for name, claims in reports.items():
        seen = volume("serving" if name == "n1" else "standby", uuid=next(iter(claims)), claims=claims)
        members.add(name, 7, Report(boot="b", term=3, standby=False, volumes={"v1": seen}))
    nodes = dict.fromkeys(reports, HEARD) | nodes
    return members.facts(nodes, term=term, seen_ms=0, now_ms=0, now_unix_ms=0)


OLD, NEW = {"u-old": "naa.1 = /dev/sda"}, {"u-new": "naa.2 = /dev/sdb"}


@pytest.mark.parametrize("others", [NEW, {**OLD, **NEW}], ids=["nodes see different disks", "all see both"])
def test_while_two_volumes_have_one_name_nobody_is_ready_for_it_and_its_server_goes_on(others: dict[str, str]) -> None:
    facts = joined({"n1": OLD, "n2": others, "n3": others})
    assert placement.candidates(PlacementPlan(), "v1", facts) == []
    assert placement.decide(PlacementPlan(), facts).table["v1"].node == "n1"
    assert "u-old: naa.1 = /dev/sda on n1, in use there" in facts.contested["v1"]
    assert "u-new: naa.2 = /dev/sdb on n2, naa.2 = /dev/sdb on n3" in facts.contested["v1"]


def test_what_a_node_served_before_it_fell_silent_still_counts_also_in_the_next_term() -> None:
    """Else the others would serve the clients of the one volume the data of the other."""
    facts = joined({"n1": OLD, "n2": NEW, "n3": NEW}, n1=SILENT)
    assert placement.candidates(PlacementPlan(), "v1", facts) == []
    assert "v1" in joined({"n1": OLD, "n2": NEW}, term=4, n1=SILENT).contested


def test_a_name_is_free_again_once_one_of_the_two_is_gone() -> None:
    facts = joined({"n1": OLD, "n2": OLD, "n3": OLD})
    assert facts.contested == {} and placement.candidates(PlacementPlan(), "v1", facts) == ["n2", "n3"]


@pytest.mark.parametrize(
    "unheard", [SILENT, view(daemon="hung"), view(generation=8)], ids=["silent", "hung", "new boot"]
)
def test_a_disk_that_only_a_node_saw_which_is_not_heard_now_keeps_no_volume_from_the_others(unheard: NodeView) -> None:
    """It may be gone: the name stayed contested until that node was back."""
    reports = {"n1": OLD, "n2": OLD, "n3": {**NEW, **OLD}}
    assert "v1" in joined(reports).contested
    facts = joined(reports, n3=unheard)
    assert facts.contested == {} and placement.candidates(PlacementPlan(), "v1", facts)[0] == "n2"


@pytest.mark.parametrize(("taken", "contested"), [(0, False), (4, True)])
def test_a_node_whose_storage_is_silent_claims_only_the_volume_that_it_took(taken, contested):
    members = MemberReports(me="n2", overdue_ms=800)
    silent = volume("standby", uuid="u-new", claims={**NEW, **OLD}, waiting=True, epoch_meant=taken)
    for name, seen in {"n2": volume("standby", uuid="u-old", claims=OLD), "n3": silent}.items():
        members.add(name, 7, Report(boot="b", term=3, standby=False, volumes={"v1": seen}))
    facts = members.facts({"n2": HEARD, "n3": HEARD}, term=3, seen_ms=0, now_ms=0, now_unix_ms=0)
    assert ("v1" in facts.contested) is contested


# -- a volume with a new name ------------------------------------------------------------------------------------------


def renamed(**names: str) -> ClusterFacts:
    """By which name each node knows the volume. The newest label has w1; n1 serves."""
    members = MemberReports(me="n2", overdue_ms=800)
    for node, name in names.items():
        seen = volume("serving" if node == "n1" else "standby", uuid="u", seq=9 if name == "w1" else 8)
        members.add(node, 7, Report(boot="b", term=3, standby=False, volumes={name: seen}))
    return members.facts(dict.fromkeys(names, HEARD), term=3, seen_ms=0, now_ms=0, now_unix_ms=0)


@pytest.mark.parametrize("server", ["v1", "w1"])
def test_a_renamed_volume_is_one_volume_whoever_has_not_read_its_new_name(server: str) -> None:
    """Else the old name would look like a volume that nobody serves, and be given to another node."""
    facts = renamed(n1=server, n2="v1", n3="w1")
    table = placement.decide(PlacementPlan(), facts).table
    assert {name: given.node for name, given in table.items()} == {"w1": "n1"}
    assert placement.candidates(PlacementPlan(), "w1", facts) == ["n3"]


@pytest.mark.parametrize("daemon", ["hung", "absent"])
def test_a_primary_without_hactld_answers_running_requests_before_it_is_revoked(daemon):
    members = MemberReports(me="n2", overdue_ms=800)
    for name, phase in {"n1": "serving", "n2": "standby"}.items():
        members.add(name, 7, replace(REPORT, volumes={"v1": volume(phase)}))

    def revokes(gave_up):
        nodes = {"n1": view(daemon=daemon, gave_up=gave_up), "n2": HEARD}
        facts = members.facts(nodes, term=3, seen_ms=0, now_ms=0, now_unix_ms=0)
        return placement.decide(PlacementPlan(), facts).revokes

    assert revokes(gave_up=True) == ("n1",)
    assert revokes(gave_up=False) == ()


@pytest.mark.parametrize("gave_up", [False, True])
def test_a_restarted_leader_lets_nfsd_answer_before_it_revokes_a_node_without_hactld(gave_up):
    members = MemberReports(me="n2", overdue_ms=800)
    nodes = {"n1": view(daemon="absent", gave_up=gave_up)}
    first, later = (members.facts(nodes, term=3, seen_ms=at, now_ms=at, now_unix_ms=0) for at in (0, 60_000))
    assert placement.decide(placement.begin(3, first), later).revokes == ("n1",) * gave_up


def test_a_node_that_hangs_with_a_withdrawn_volume_is_not_ready():
    def node_reasons(member):
        return [*map(reason, obstacles(member))]

    assert node_reasons(reporting_node(volume("suspended", may_serve=False, why="no disk"))) == ["v1: no disk"]
    assert node_reasons(reporting_node(volume("leaving", may_serve=False))) == ["v1: not ready"]
    for working in (volume("leaving", may_serve=True), volume("serving")):
        assert node_reasons(reporting_node(working)) == []
