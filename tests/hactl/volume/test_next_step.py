"""The steps of replacing a local disk. tests/sim/test_lun_orders.py runs whole orders in hactld."""

from dataclasses import replace

import pytest

from hactl.cluster.messages import OrderReport
from hactl.cluster.placement.disk_orders import (
    BEGIN_MS,
    orders_to_reconnect,
    readdressed_disks,
    released_disks,
    shared_disk,
    storage_directives,
)
from hactl.config.directives import MAINTENANCE, Directive
from hactl.config.local_disks import DISK_SUBJECT, SharedDisk
from hactl.config.storage_orders import storage_of, storage_order
from hactl.errors import RequestRefused
from hactl.protocol.changes import LunLayout
from hactl.protocol.luns import ChangeStorage
from hactl.protocol.nodes import ShareDisk
from hactl.protocol.volumes import RescanDisks
from hactl.volume.changes.next_step import Await, BeginChange, CloseOrder, EndOrder, MoveForChange, next_step
from tests.hactl.cluster.examples import gone, node, ordered
from tests.hactl.cluster.test_copies import DIRECTIVES, SPARE, A, B, W, cluster, status

REQUEST = ChangeStorage(
    volume="v1", joins=(SPARE,), leaves=B, before=(A, B, W), hosts={SPARE: "n2"}, addresses={SPARE: "192.0.2.2"}
)


def reporting(seen, name, **fields):
    member = seen.nodes[name]
    return replace(seen, nodes={**seen.nodes, name: replace(member, report=replace(member.report, **fields))})


def step(wwids=(A, B, W), *, closed=False, sees=("n1", "n2"), late_ms=0, later=None, readdressed=(), **report):
    seen = cluster()
    directives = DIRECTIVES | storage_directives(REQUEST, seen) | (later or {})
    volumes, fields = seen.nodes["n1"].report.volumes, {"serial": (0, 0), "epoch": 4, "layout": LunLayout(wwids=wwids)}
    volumes["v1"] = replace(volumes["v1"], ordered=OrderReport(**fields | report))
    for name in sees:
        seen = reporting(seen, name, ordered_luns=(A, B, W, SPARE))
    directives |= dict(orders_to_reconnect([DISK_SUBJECT + wwid for wwid in readdressed], ordered(seen, directives)))
    directives[storage_of("")] = replace(directives[storage_of("")], spent_ms=late_ms)
    order, seen = storage_order(directives, ""), replace(seen, now_unix_ms=seen.now_unix_ms + 10**10)  # It was set.
    return next_step(order.closed() if closed else order, "v1", ordered(seen, directives), ["n2"])


def test_a_change_begins_when_both_servers_see_the_new_disk():
    assert isinstance(step(sees=("n1",)), Await) and isinstance(step(), BeginChange)


@pytest.mark.parametrize(
    ("facts", "why"),
    [
        ({"wwids": (A, "other", W)}, "have changed since"),
        ({"refusal": "it is too small"}, "too small"),
        ({"late_ms": BEGIN_MS}, "did not begin"),
        ({"late_ms": BEGIN_MS, "sees": ("n1",)}, "n2 does not see"),
    ],
)
def test_an_order_that_cannot_begin_is_closed_and_its_disk_withdrawn(facts, why):
    assert why in step(**facts).failure and SPARE in step(**facts, closed=True).withdraw


def test_a_change_that_is_in_the_label_counts_despite_an_error():
    found = step(layout=LunLayout(wwids=(A, B, W, SPARE), leaving=(B,), change="joins"), refusal="no answer")
    assert found == CloseOrder("joins")


@pytest.mark.parametrize("report", [{"serial": (0, 1)}, {"epoch": 3}, {"layout": LunLayout(wwids=(A,), change="b")}])
def test_no_disk_is_withdrawn_on_an_outdated_report_or_during_the_change(report):
    assert isinstance(step((A, W, SPARE), closed=True, **report), Await)


def test_the_released_disk_is_withdrawn():
    found = step((A, W, SPARE), closed=True)
    assert isinstance(found, EndOrder) and (found.after, found.withdraw) == ((A, W, SPARE), (B,))


@pytest.mark.parametrize("facts", [{"wwids": (B, W, SPARE)}, {"outdated_sessions": True}, {"readdressed": [A]}])
def test_the_volume_moves_off_a_primary_that_needs_it_unless_maintenance_mode_came_later(facts):
    assert isinstance(step(**facts, closed=True), MoveForChange)
    assert step(**facts, closed=True, later={MAINTENANCE: Directive(on=True, number=1)}).blocked


@pytest.mark.parametrize("readdressed", [[B], [A, B]])
def test_the_volume_stays_if_no_server_has_better_connections(readdressed):
    assert isinstance(step(closed=True, readdressed=readdressed), EndOrder)


def test_a_second_order_waits_for_the_first_and_inherits_its_disks():
    seen, other = (
        ordered(cluster(), DIRECTIVES | storage_directives(REQUEST, cluster())),
        replace(REQUEST, joins=("x",)),
    )
    with pytest.raises(RequestRefused, match="about to begin"):
        storage_directives(other, seen)
    with pytest.raises(RequestRefused, match="is joining"):
        shared_disk(ShareDisk(wwid=SPARE, on=False), seen)
    seen = ordered(seen, storage_directives(ChangeStorage(volume="v1"), seen))
    assert SPARE in storage_order(storage_directives(other, seen), "").local


def test_only_the_host_of_a_disk_changes_its_address():
    seen = reporting(cluster(), "n2", disk_addresses={A: "203.0.113.1", B: "203.0.113.2"})
    assert [(key, SharedDisk.of(new).address) for key, new in readdressed_disks(seen)] == [
        (DISK_SUBJECT + B, "203.0.113.2")
    ]


def test_a_leg_changes_its_host_only_if_the_old_one_does_not_have_it():
    request = ShareDisk(wwid=B, on=True, node="n4", address="192.0.2.4", relocate=True)
    with pytest.raises(RequestRefused, match="is a copy"):
        shared_disk(request, cluster(n4=node()))
    for seen in (cluster(n2=gone(), n4=node()), reporting(cluster(n4=node()), "n2", lost_disks=(B,))):
        disk = SharedDisk.of(shared_disk(request, seen))
    assert (disk.host, disk.leg) == (4, True)


@pytest.mark.parametrize(("host", "wwid", "words"), [("n2", B, "n2 n2:DEVICE"), ("n3", W, "n3 n3")])
def test_the_status_says_how_to_replace_a_missing_disk(host, wwid, words):
    assert (
        f"`hactl volume replace-lun v1 {words}`" in status(reporting(cluster(), host, lost_disks=(wwid,))).problems[-1]
    )


@pytest.mark.parametrize("removed", ["", "another"])
def test_a_removal_withdraws_no_disk_of_a_volume_that_is_in_use(removed):
    assert released_disks(RescanDisks(removed=removed, released=(SPARE,)), cluster()) == [DISK_SUBJECT + SPARE]
    with pytest.raises(RequestRefused, match="volume v1 uses"):
        released_disks(RescanDisks(removed=removed, released=(SPARE, A)), cluster())
