"""The notifications of a whole simulated cluster, with the shipped status and the shipped messages between nodes."""

import asyncio
import json
from dataclasses import replace

import pytest

from hactl.backup.problems import BACKUP_FAILED
from hactl.notify import courier
from hactl.notify.driver import Notifier
from hactl.notify.requests import CompareNotifications, GetNotifications, SendTestMessages, SetNotifications
from hactl.notify.settings import NotifySettings
from hactl.protocol.codec import encode
from hactl.protocol.history import GetHistory
from hactl.protocol.placement import MoveVolume

from .administrator import announce_shutdown
from .outages import status_on
from .scenario import scenario

SETTINGS = NotifySettings(recipients=("a@example.org",), smtp="mail.example.org", user="me", password="s3cret")
SET = SetNotifications(private=SETTINGS.encode())


@pytest.fixture
def cluster(monkeypatch):
    with scenario() as cluster:
        cluster.mail, cluster.hanging = [], set()

        async def deliver(channel, settings, notice):
            if cluster.world.current.host.name in cluster.hanging:
                await asyncio.sleep(5)
                return courier.Delivery(accepted=False, trouble="no answer")
            cluster.mail.append(json.loads(notice))
            return courier.Delivery(accepted=True)

        monkeypatch.setattr(courier, "deliver", deliver)
        cluster.primary, cluster.others = cluster.serve()
        cluster.run(1000)
        cluster.call(cluster.n1, SET)
        yield cluster


def titles(cluster):
    return [notice["title"].removeprefix("sim: ") for notice in cluster.mail]


def problems(host):
    return {problem.code: problem for problem in status_on(host).problem_details}


def test_every_node_sends_a_test_and_none_shows_the_password(cluster):
    cluster.hanging = {"n3"}
    assert not cluster.call(cluster.hosts[2], SET).changed
    rows = cluster.call(cluster.hosts[2], SendTestMessages())
    assert [(row.node, row.error) for row in rows] == [("n1", None), ("n2", None), ("n3", "no answer")]
    assert sorted(titles(cluster)) == ["test from n1", "test from n2"]
    shown = [cluster.call(cluster.hosts[3], request) for request in (GetNotifications(), GetHistory(kind="all"))]
    assert "set-notifications" in repr(shown) and "s3cret" not in repr(encode([shown, status_on(cluster.n1)]))
    assert not cluster.has_logged("s3cret")
    files = cluster.hosts[3].files.present
    assert [name for name, text in files.items() if "s3cret" in text] == ["/var/lib/hactl/secrets.json"]
    assert cluster.call(cluster.n1, SetNotifications()).changed
    assert "s3cret" not in str(files)


def test_a_plan_and_a_change_agree_on_whether_the_settings_differ(cluster):
    other = replace(SETTINGS, password="other").encode()
    for private, differs in ((SET.private, False), (other, True), (other, False), ("", True), ("", False)):
        assert cluster.call(cluster.n1, CompareNotifications(private=private)).differs == differs
        assert cluster.call(cluster.n1, SetNotifications(private=private)).changed == differs
    assert CompareNotifications.VERB not in repr(cluster.call(cluster.n1, GetHistory(kind="all")))


@pytest.mark.sim
def test_a_failed_backup_is_not_resolved_when_its_primary_dies_and_the_next_has_not_looked_yet(cluster, monkeypatch):
    def failed(volume):
        return [BACKUP_FAILED("its backup has failed")] if volume.served and volume.usage else []

    for host in cluster.hosts.values():
        context = host.daemon.node.volumes.node
        context.checks = (*context.checks, failed)
    cluster.run(25_000)
    monkeypatch.setattr("hactl.volume.upkeep.primary.inspect", lambda volume: asyncio.sleep(0))
    cluster.primary.crash()
    cluster.run(50_000)
    assert "backup-failed" not in problems(cluster.others[0])
    first, second = cluster.mail
    assert f"node {cluster.primary.name}: unreachable" in second["title"] and "resolved" not in json.dumps(second)
    assert first["title"].endswith("its backup has failed") and "no node can check it now" in second["text"]


def test_a_node_that_cannot_look_for_problems_fails_the_test(cluster):
    [notifier] = (each for each in cluster.hosts[3].daemon.node.features if isinstance(each, Notifier))
    notifier.state = lambda: 1 / 0
    cluster.until(lambda: cluster.n1.daemon.node.facts().nodes["n3"].report.problems is None)
    assert [row.node for row in cluster.call(cluster.n1, SendTestMessages()) if row.error] == ["n3"]


@pytest.mark.sim
def test_a_killed_primary_is_one_message_and_its_return_another(cluster):
    old = cluster.primary
    old.crash()
    cluster.run(45_000)
    old.boot()
    cluster.run(60_000)
    lost = f"node {old.name}: unreachable"
    moved = f"volume v1 failed over from {old.name} to {cluster.server('v1').name}"
    assert titles(cluster) == [f"{lost}; {moved}", f"resolved: {lost}"]


@pytest.mark.sim
def test_a_planned_move_and_a_rolling_reboot_send_nothing_although_the_hosts_return_slowly(cluster):
    cluster.call(cluster.n1, MoveVolume(volume="v1"))
    cluster.run(3000)
    for host in cluster.hosts.values():
        announce_shutdown(host)
        cluster.run(3000)
        host.crash()
        cluster.run(25_000)
        host.boot()
        host.paths["/dev/sda"].cut("silent", None)
        cluster.run(55_000)
        host.paths["/dev/sda"].heal("silent")
        cluster.until(lambda: not problems(cluster.n1))
    cluster.run(25_000)
    assert titles(cluster) == []
    cluster.hosts[3].crash()
    cluster.run(35_000)
    assert "node n3: unreachable" in titles(cluster)[0]


@pytest.mark.sim
def test_every_node_shows_an_undelivered_message_until_it_has_arrived(cluster):
    cluster.hanging = set(cluster.numbers)
    cluster.others[0].crash()
    cluster.run(55_000)
    for host in (cluster.primary, cluster.others[1]):
        assert problems(host)["notification-failed"].text == "a mail message was not delivered: no answer"
    cluster.hanging = {cluster.leader().name}
    cluster.run(50_000)
    assert titles(cluster) == [f"node {cluster.others[0].name}: unreachable"]
    assert "notification-failed" not in problems(cluster.primary) | problems(cluster.others[1])


def test_a_failover_is_reported_although_the_clock_of_the_new_primary_is_behind(cluster):
    for host in cluster.others:
        host.wall_error_ms = -3_600_000
    cluster.primary.crash()
    cluster.run(45_000)
    assert [len(notice["failovers"]) for notice in cluster.mail] == [1]
