"""What a node does with an assignment that is outdated, or that becomes outdated while the node carries it out.

The tests send the assignments in the name of the leader, whose hactld is stopped.
"""

from __future__ import annotations

from itertools import count

import pytest

from hactl.cluster.messages import Assign, Assignment, OrderNumber
from hactl.volume.state_machine.machine import VERIFY_EVERY_MS
from hactl.volume.storage.fenced_disk import FencedDisk

from .scenario import SCAN_MS, scenario

NUMBERS = count(1000)


def assign(host, to, uuid="uuid-v1", volume="v1", number=None):
    node = host.daemon.node
    order = Assignment(order=OrderNumber(term=node.view.term, number=number or next(NUMBERS)), node=to, uuid=uuid)
    message = Assign(term=node.view.term, volumes={volume: order})
    host.daemon.run(lambda: node.on_message(node.view.leader or "", message))


def follower(cluster):
    """Starts two nodes with v1 stopped. Returns the one that does not lead, and the leader."""
    cluster.stand_by()
    cluster.outages.may_be_stopped = lambda volume: True
    leader = cluster.until(cluster.leader)
    [host] = [host for host in cluster.hosts.values() if host is not leader]
    cluster.until(lambda: cluster.is_ready(host) and has_lease(host))
    cluster.run(500)
    leader.daemon.kill()
    return host, leader


def has_lease(host):
    return host.watch.core.view(host.clock_ms()).lease_left_ms > 0


def end_lease(cluster, host, leader):
    leader.watch.pause()
    cluster.until(lambda: not has_lease(host))


def gives_up(cluster, host, reason):
    """Runs until the node reports that the assignment failed. Returns whether it logged that reason."""
    cluster.until(lambda: (report := cluster.reports(host)["v1"]).failed == report.order)
    return cluster.has_logged(reason)


def test_a_node_without_a_lease_takes_no_disk():
    with scenario(nodes=2) as cluster:
        host, leader = follower(cluster)
        before = cluster.unit.fingerprint()
        end_lease(cluster, host, leader)
        assign(host, to=host.name)
        assert gives_up(cluster, host, "this node has no lease")
        assert cluster.unit.fingerprint() == before


@pytest.mark.parametrize("rival", [False, True])
def test_a_rival_volume_that_appears_while_a_node_waits_for_its_lease_stops_the_takeover(rival):
    with scenario(nodes=2) as cluster:
        host, leader = follower(cluster)
        before = cluster.unit.fingerprint()
        end_lease(cluster, host, leader)
        assign(host, to=host.name)
        if rival:
            cluster.label_foreign("v1")
            host.daemon.run(lambda: host.daemon.node.rescan(""))
        cluster.run(200)
        leader.watch.resume()
        if rival:
            assert gives_up(cluster, host, "of another volume")
            assert cluster.unit.fingerprint() == before
        else:
            cluster.until(lambda: cluster.server("v1") is host)


def lose_lease_while_acquiring(cluster, host, leader):
    """The disk is silent from the moment at which the node has recorded its epoch until its lease has ended."""
    path = cluster.path_to(host, "v1")
    cluster.checker.when_next("takeover", lambda host: path.cut("silent", None))
    assign(host, to=host.name)
    cluster.until(lambda: path.cuts)
    end_lease(cluster, host, leader)
    path.heal("silent")
    cluster.until(lambda: cluster.reports(host)["v1"].phase != "acquiring")


@pytest.mark.parametrize(
    ("risk", "distrust", "mounts"), [("fence", (), False), ("", ("v1",), False), ("room", (), True)]
)
def test_without_a_lease_a_node_mounts_only_if_the_disk_keeps_others_out(risk, distrust, mounts):
    with scenario(nodes=2, distrust=distrust) as cluster:
        cluster.relabel(cluster.unit, risk=risk)
        host, leader = follower(cluster)
        lose_lease_while_acquiring(cluster, host, leader)
        cluster.run(200)
        assert ("v1" in host.kernel.mounts) is mounts
        assert mounts or gives_up(cluster, host, "this node has no lease")


def test_a_volume_that_is_withdrawn_while_a_node_waits_for_its_lease_is_not_mounted():
    with scenario(nodes=2, distrust=("v1",)) as cluster:
        host, leader = follower(cluster)
        lose_lease_while_acquiring(cluster, host, leader)
        blocks = set(cluster.unit.blocks)
        assign(host, to=leader.name)
        leader.watch.resume()
        cluster.until(lambda: has_lease(host))
        cluster.until(lambda: cluster.reports(host)["v1"].phase == "standby")
        assert set(cluster.unit.blocks) == blocks, "the journal was replayed"


@pytest.mark.parametrize(
    ("elsewhere", "uuid", "leaves"), [(False, "uuid-v1", True), (True, "old", True), (False, "old", False)]
)
def test_a_volume_is_not_left_because_an_earlier_one_with_its_name_was_stopped(elsewhere, uuid, leaves):
    """Another node that is to serve the name always gets the floating IP, however."""
    with scenario(nodes=2) as cluster:
        host, leader = follower(cluster)
        assign(host, to=host.name)
        cluster.until(lambda: cluster.server("v1") is host)
        assign(host, to=leader.name if elsewhere else "", uuid=uuid)
        cluster.run(500)
        assert (cluster.server("v1") is None) is leaves


def test_an_older_assignment_for_the_new_name_of_a_volume_is_not_followed():
    with scenario(nodes=2) as cluster:
        cluster.renamed["w1"] = "v1"
        host, leader = follower(cluster)
        assign(host, to=leader.name, number=500)
        cluster.relabel(cluster.unit, volume="w1", seq=2)
        cluster.until(lambda: cluster.is_ready(host, "w1"))
        before = cluster.unit.fingerprint()
        assign(host, to=host.name, volume="w1", number=499)
        cluster.run(1000)
        assert cluster.unit.fingerprint() == before


def test_a_suspended_primary_checks_its_disk_only_as_often_as_its_state_machine_asks(monkeypatch):
    with scenario(nodes=2) as cluster:
        host, leader = follower(cluster)
        assign(host, to=host.name)
        cluster.until(lambda: cluster.reports(host)["v1"].phase == "serving")
        end_lease(cluster, host, leader)
        cluster.until(lambda: cluster.reports(host)["v1"].phase == "suspended")
        checks, verify = [], FencedDisk.verify
        monkeypatch.setattr(FencedDisk, "verify", lambda disk: checks.append(verify(disk)))
        cluster.run(SCAN_MS)
        assert 0 < len(checks) <= SCAN_MS // VERIFY_EVERY_MS


def test_an_assignment_that_arrives_before_the_new_name_of_a_served_volume_is_followed_afterwards():
    with scenario(nodes=2) as cluster:
        cluster.renamed["w1"] = "v1"
        host, leader = follower(cluster)
        assign(host, to=host.name)
        cluster.until(lambda: cluster.server("v1") is host)
        assign(host, to=leader.name, volume="w1")
        cluster.relabel(cluster.unit, volume="w1", seq=99)
        cluster.until(lambda: "w1" in cluster.reports(host))
        cluster.run(500)
        assert cluster.server("v1") is None
