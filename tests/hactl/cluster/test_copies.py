"""Placement, the status and the commands know which node has the only complete leg of a mirror on local disks."""

from dataclasses import replace

import pytest

from fs.mount.mirror.model import CopyProgress
from hactl.api.status.disks import disk_rows
from hactl.cluster import placement
from hactl.cluster.members import MemberFacts
from hactl.cluster.messages import ComparisonReport, LegTrouble, MirrorReport, Report
from hactl.cluster.placement.commands import standing_order
from hactl.cluster.placement.copies import copies_of, removal_blocker
from hactl.config.local_disks import DISK_SUBJECT, WWID_PREFIX, SharedDisk, local_disks
from hactl.errors import RequestRefused
from hactl.problems.incidents import incidents
from hactl.protocol.nodes import ShareDisk
from tests.hactl.api.examples import reported, typed_status
from tests.hactl.cluster.examples import SERVED, facts, gone, node, ordered, volume

A, B, W, SPARE = (WWID_PREFIX + digit * 20 for digit in "abcd")
DIRECTIVES = {
    DISK_SUBJECT + wwid: SharedDisk(host=host, address=f"192.0.2.{host}", leg=wwid != W).stored()
    for host, wwid in enumerate((A, B, W), start=1)
}
WITNESS_HOST = MemberFacts(alive=True, report=Report(boot="b", term=3, standby=False, directives={}, ordered_luns=()))


def cluster(a="complete", b="complete", *, silent="", served=True, copy=None, **nodes):
    members = {A: a, B: b, W: "witness"}
    mirror = {wwid: state + ", unreachable" * (wwid == silent) for wwid, state in members.items()}
    n1 = volume("serving", members=members, mirror=mirror, copy=copy) if served else volume(members=members)
    usual = {"n1": node(n1), "n2": node(volume(members=members)), "n3": WITNESS_HOST}
    return ordered(facts(**usual | nodes), DIRECTIVES)


def status(seen):
    return typed_status(orders=seen.orders, **seen.nodes).volumes[0]


@pytest.mark.parametrize(
    ("seen", "only", "needed"),
    [
        (cluster(), None, ()),
        (cluster(b="copying"), "n1", ("n1",)),
        (cluster(a="stale"), "n2", ("n2",)),
        (cluster(b="stale", silent=B), "n1", ("n1", "n3")),
        (cluster(b="stale", n2=gone()), "n1", ("n1", "n3")),
        (cluster(n3=gone()), None, ("n1", "n2")),
    ],
)
def test_a_volume_needs_a_majority_of_its_hosts_and_a_complete_leg(seen, only, needed):
    copies = copies_of("v1", seen)
    assert (copies.hosts, copies.only, copies.needed) == ({A: "n1", B: "n2", W: "n3"}, only, needed)
    assert tuple(name for name in seen.nodes if status(seen).reason_to_keep(name)) == needed


@pytest.mark.parametrize(
    ("seen", "reachable"),
    [
        (cluster(b="stale"), [True, True, True]),
        (cluster(b="stale", silent=B), [True, False, True]),
        (cluster(b="stale", n3=gone()), [True, True, False]),
        (cluster(b="stale", served=False, n3=gone()), [None, None, False]),
    ],
)
def test_the_status_has_the_host_and_the_state_of_each_disk(seen, reachable):
    disks = status(seen).disks
    assert [(disk.node, disk.state) for disk in disks] == [("n1", "complete"), ("n2", "stale"), ("n3", "witness")]
    assert [disk.reachable for disk in disks] == reachable


@pytest.mark.parametrize(("lost", "n2", "shown"), [([B], gone(), False), ([B, W], gone(), True), ([B], None, True)])
def test_a_lost_path_is_no_problem_of_its_own_if_the_host_of_the_disk_is_down(lost, n2, shown):
    members, problems = {A: "complete", B: "stale", W: "witness"}, reported("path-lost")
    n1 = node(volume("serving", members=members, problems=problems, lost_paths_to=tuple(lost)))
    seen = cluster(n1=n1, **({"n2": n2} if n2 else {}))
    assert ("n1: it is so" in status(seen).problems) is shown


def test_the_status_names_a_sick_disk_by_its_host_and_device_with_the_next_step():
    members = {A: "complete", B: "stale", W: "witness"}
    trouble = LegTrouble(reason=f"20 times slower than leg {A}", action="excluded")
    legs, n2 = MirrorReport(troubles={B: trouble}, unreadable={"8192": "/export/x (block 2)"}), cluster().nodes["n2"]
    n2 = replace(n2, report=replace(n2.report, disk_devices={B: "/dev/sdb"}))
    first, second, *_ = status(cluster(n1=node(volume("serving", members=members, legs=legs)), n2=n2)).problems
    assert first.startswith("leg n2:/dev/sdb: 20 times slower than leg n1; ") and "replace-lun v1 n2 NEW" in first
    assert second.startswith("no leg can read /export/x (block 2); ") and "zero-unreadable v1" in second


@pytest.mark.parametrize(("troubles", "code"), [({B}, "leg-sick"), (set(), "disk-unusable")])
def test_a_disk_that_all_nodes_complain_about_is_one_incident(troubles, code):
    members = {A: "complete", B: "stale" if troubles else "complete", W: "witness"}
    legs = MirrorReport(troubles=dict.fromkeys(troubles, LegTrouble(reason="write errors", action="retrying")))
    seen = cluster(n1=node(volume("serving", members=members, legs=legs)), n2=node(volume(members=members)))
    nodes = {
        name: replace(each, report=replace(each.report, disk_troubles={B: f"{name} cannot read it"}))
        for name, each in seen.nodes.items()
    }
    [incident] = incidents(typed_status(orders=seen.orders, **nodes).problem_details)
    assert incident.cause.problem.code == code and "n2" in incident.cause.sentence
    assert len(incident.consequences) >= 2


def test_a_returning_server_that_has_not_checked_the_volume_is_one_incident():
    members = {A: "complete", B: "stale", W: "witness"}
    seen = cluster(b="stale", n2=node(volume(members=members, ready=False, why="not checked yet", unchecked=True)))
    [incident] = incidents(typed_status(orders=seen.orders, **seen.nodes).problem_details)
    assert (incident.cause.problem.code, incident.worst.code) == ("node-not-ready", "single-copy")


@pytest.mark.parametrize(("other", "step"), [("complete", "retry-leg v1 n2 --overwrite`"), ("stale", "bring the")])
def test_the_status_names_the_suspect_leg_and_the_files_with_the_next_step(other, step):
    found = ComparisonReport(differing_bytes=8192, suspect=B, reason="it was away", affected=("/export/x (block 2)",))
    members, legs = {A: other, B: "complete", W: "witness"}, MirrorReport(comparison=found)
    problem = status(cluster(n1=node(volume("serving", members=members, mirror=members, legs=legs)))).problems[0]
    assert "8 KiB, including /export/x (block 2); leg n2 is suspect, because it was away; " in problem
    assert step in problem


@pytest.mark.parametrize("overdue", [False, True])
def test_an_overdue_comparison_is_a_problem(overdue):
    members = {A: "complete", B: "complete", W: "witness"}
    legs = MirrorReport(comparison=ComparisonReport(every_days=30, percent=4, overdue=overdue))
    problems = status(cluster(n1=node(volume("serving", members=members, mirror=members, legs=legs)))).problems
    assert any("its legs have not been compared for more than 60 days" in each for each in problems) == overdue


def test_a_host_is_not_needed_because_its_disk_is_being_replaced():
    members, votes = {A: "complete", B: "complete", SPARE: "copying", W: "witness"}, {A: 2, B: 1, SPARE: 1, W: 2}
    seen = cluster(n1=node(volume("serving", members=members, legs=MirrorReport(votes=votes))))
    shared = DIRECTIVES | {DISK_SUBJECT + SPARE: DIRECTIVES[DISK_SUBJECT + B]}
    assert copies_of("v1", ordered(seen, shared)).needed == ()


def test_a_volume_on_shared_storage_needs_no_particular_node():
    shown = status(facts(**SERVED))
    assert (shown.hosts, shown.data_on, shown.needs, shown.problems) == ({}, (), (), ())


def test_the_primary_knows_a_stale_leg_before_the_others_have_read_the_label():
    seen = cluster(b="stale", n2=node(volume(seq=9, members={A: "complete", B: "complete", W: "witness"})))
    assert copies_of("v1", seen).only == "n1"


def test_the_status_says_where_the_data_is_and_how_long_the_copy_takes():
    assert (status(cluster()).data_on, status(cluster()).problems) == (("n1", "n2"), ())
    shown = status(cluster(b="copying", copy=CopyProgress(percent=5, left_bytes=9, bytes_per_s=1, left_s=190)))
    assert shown.problems[0].startswith("its data is only on n1; the copy to n2 takes about 0:03:10 more; keep both")
    assert shown.reason_to_keep("n1") == "n1 has the only complete leg of v1 (the copy needs about 190 s more)"
    assert replace(shown, wanted="stopped").reason_to_keep("n1") is None


def test_the_node_with_the_complete_leg_comes_before_the_last_owner():
    for seen, first in ((cluster(served=False), "n1"), (cluster(a="stale", served=False), "n2")):
        assert placement.candidates(placement.begin(3, seen), "v1", seen)[0] == first


def test_a_node_that_a_volume_needs_cannot_be_removed_even_by_force():
    assert "only complete leg" in removal_blocker("n1", cluster(b="copying"), force=True)
    assert "only complete leg" in removal_blocker("n1", cluster(b="stale", n1=gone()), force=True)
    assert "would stop" in removal_blocker("n3", cluster(b="stale", n2=gone()), force=True)
    assert "replace-lun" in removal_blocker("n2", cluster(b="stale", n2=gone()), force=False)
    assert removal_blocker("n2", cluster(b="stale", n2=gone()), force=True) is None


@pytest.mark.parametrize(
    ("request_", "why"),
    [
        (ShareDisk(wwid=A, on=False), "volume v1 uses"),
        (ShareDisk(wwid=WWID_PREFIX + "../../../etc/passwd0", on=False), "not the WWID"),
        (ShareDisk(wwid=SPARE, on=True, node="n9", address="192.0.2.9"), "not a node"),
        (ShareDisk(wwid=SPARE, on=True, node="n2", address="--op delete"), "does not appear to be"),
    ],
)
def test_a_wrong_order_about_a_disk_is_refused(request_, why):
    with pytest.raises(RequestRefused, match=why):
        standing_order(request_, cluster())


def test_a_disk_is_listed_from_its_order_until_its_withdrawal():
    def after(request, directives):
        order = standing_order(request, ordered(cluster(), directives))
        return order.changed, directives | {order.subject: order.directive}

    share = ShareDisk(wwid=SPARE, on=True, node="n2", address="192.0.2.2", leg=True)
    changed, directives = after(share, DIRECTIVES)
    rows = {row.wwid: (row.node, row.kind, row.volume) for row in disk_rows(ordered(cluster(), directives))}
    assert changed and (rows[SPARE], rows[W]) == (("n2", "leg", None), ("n3", "witness", "v1"))
    assert after(share, directives) == (False, directives)
    changed, directives = after(ShareDisk(wwid=SPARE, on=False), directives)
    assert changed and SPARE not in local_disks(directives, {"n2": 2})
