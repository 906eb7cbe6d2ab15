"""Who may log in to a local disk, and when the connections of a node are ended."""

from dataclasses import replace
from ipaddress import ip_interface

import pytest

from hactl.config.local_disks import WWID_PREFIX, LocalDisk
from hactl.config.settings import Config
from hactl.local_disks import plan
from nodewatch.config.parser import parse_config
from nodewatch.ipc.view import View
from tests.hactl.cluster.examples import view as node_view
from tests.hactl.config.examples import TEXT

A, B, W = (WWID_PREFIX + digit * 20 for digit in "abc")
KEY = bytes(32)
DISKS = [
    LocalDisk(wwid=wwid, node=f"n{number}", address=f"192.0.2.{number}", network="", leg=wwid != W)
    for number, wwid in enumerate((A, B, W), start=1)
]


def on(name):
    return Config(cluster=parse_config(TEXT), me=name, number=int(name[1:]))


def test_only_the_servers_are_admitted_and_each_with_the_secret_that_it_uses():
    for host in ("n1", "n2", "n3"):
        [(wwid, export)] = plan.exports(DISKS, on(host), KEY).items()
        assert export.admitted == tuple(
            plan.logins(DISKS, on(name), KEY, list)[wwid].credentials for name in ("n1", "n2")
        )
    assert plan.logins(DISKS, on("n3"), KEY, list) == {}


def test_a_node_reaches_its_own_disk_through_loopback_and_waits_only_for_that():
    logins = plan.logins(DISKS, on("n1"), KEY, list)
    assert [login.address for login in logins.values()] == ["127.0.0.1", "192.0.2.2", "192.0.2.3"]
    waits = [plan.session_settings(login)["node.session.timeo.replacement_timeout"] > 0 for login in logins.values()]
    assert waits == [True, False, False]


def test_a_server_does_not_try_a_storage_network_that_it_is_not_on():
    disks = [DISKS[0], *(replace(disk, network="198.51.100.0/24") for disk in DISKS[1:])]
    assert list(plan.logins(disks, on("n1"), KEY, lambda: [ip_interface("192.0.2.1/24")])) == [A]
    assert list(plan.logins(disks, on("n1"), KEY, lambda: [ip_interface("198.51.100.1/24")])) == [A, B, W]


def test_a_removed_node_is_neither_admitted_nor_contacted():
    disks = [DISKS[0], replace(DISKS[1], node=""), DISKS[2]]
    assert list(plan.logins(disks, on("n1"), KEY, list)) == [A, W]
    assert len(plan.exports(disks, on("n1"), KEY)[A].admitted) == 1


def test_every_secret_is_different_and_none_is_printed():
    found = [
        plan.credentials(on("n1"), key, wwid, node)
        for key in (KEY, b"x" * 32)
        for wwid in (A, B)
        for node in ("n1", "n2")
    ]
    secrets = {secret for each in found for secret in (each.secret, each.target_secret)}
    assert len(secrets) == 16 and not any(secret in repr(found) for secret in secrets)


def test_settings_replace_those_of_the_host_in_a_node_record():
    record = "# BEGIN RECORD 2.1.8\nnode.name = x\nnode.startup = automatic\n# END RECORD\n"
    edited = plan.edited_record(record, {"node.startup": "manual", "node.session.auth.password": "s"}).splitlines()
    assert sorted(edited[1:-1]) == ["node.name = x", "node.session.auth.password = s", "node.startup = manual"]


def seen(role="follower", lease_left_ms=300, **n2):
    nodes = {"n1": node_view(), "n2": node_view(**{"state": "overdue"} | n2)}
    same = {"generation": 1, "at_ms": 0, "term": 1, "leader": "n3", "quorum": True, "revoked": False, "yielded": False}
    return View(me="n1", role=role, lease_left_ms=lease_left_ms, nodes=nodes, **same)


@pytest.mark.parametrize(
    ("view", "dead"),
    [
        (seen(revoked=True), True),
        (seen("leader", revoked=True, confirmed=True), True),
        (seen(), False),
        (seen("leader", revoked=True), False),
        (seen(lease_left_ms=0, revoked=True), False),
        (seen(state="alive", revoked=True), False),
    ],
)
def test_only_a_silent_node_that_a_majority_revoked_loses_its_connections(view, dead):
    assert plan.dead_nodes(view, ()) == ({"n2"} if dead else set())


def test_a_node_dies_only_once_until_it_is_heard_again():
    assert plan.dead_nodes(seen(lease_left_ms=0), {"n2"}) == {"n2"}
    assert plan.dead_nodes(seen(state="alive"), {"n2"}) == set()
