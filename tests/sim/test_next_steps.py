"""A problem ends when an administrator runs its next step as `hactl status` prints it."""

import json
import re

import pytest

from hactl.notify import courier
from hactl.problems.kinds import CATALOGUE
from tests.next_steps import commands_in, ends, is_reading, remedies_in

from .outages import status_on
from .scenario import scenario
from .shell import shell


@pytest.fixture
def cluster():
    with scenario() as cluster:
        cluster.primary, (cluster.backup, cluster.third) = cluster.serve()
        cluster.until(lambda: is_well(cluster.third))
        yield cluster


def is_well(host):
    return (status := status_on(host)) is not None and not status.problem_details


def printed(host, code, words=""):
    """Waits for the problem, and returns its line in the status."""

    def found():
        problems = status.problem_details if (status := status_on(host)) else ()
        return next((each for each in problems if each.code == code and words in each.sentence + each.step), None)

    text = host.cluster.until(found).text
    return next(line for line in shell(host, "hactl status").splitlines() if f": {text}" in line or f" {text};" in line)


def follow(host, line):
    """Runs the remedies in the step on the node that the line names with "on" or "there", and otherwise here."""
    cluster, step = host.cluster, line.rpartition("; next: ")[2]
    named = re.search(r"` on (n\d)", step) or (re.search(r"` there", step) and re.search(r"\b(n\d)\b", line))
    assert remedies_in(step), line
    for command in remedies_in(step):
        shell(cluster.hosts[cluster.numbers[named[1]]] if named else host, command)


@ends("maintenance", "node-drained", "node-fenced")
def test_each_order_is_withdrawn_by_its_step(cluster):
    backup, third = cluster.backup, cluster.third
    for host, order, code in (
        (third, "maintenance on", "maintenance"),
        (third, f"node drain {backup.name}", "node-drained"),
        (backup, "node drain", "node-drained"),
        (third, f"fence {backup.name}", "node-fenced"),
    ):
        shell(host, f"hactl {order}")
        follow(third, printed(third, code))
        cluster.until(lambda: is_well(third))


@ends("node-fenced")
def test_a_fenced_node_that_is_off_returns(cluster):
    shell(cluster.third, f"hactl fence {cluster.backup.name}")
    cluster.backup.crash()
    follow(cluster.third, printed(cluster.third, "node-fenced", "switch it on"))
    cluster.backup.boot()
    cluster.until(lambda: is_well(cluster.third))


@ends("daemon-down")
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_hactld_that_has_ended_or_hangs_is_restarted(cluster, fault):
    getattr(cluster.backup.daemon, fault)()
    follow(cluster.third, printed(cluster.third, "daemon-down"))
    cluster.until(lambda: is_well(cluster.third))


@ends("volume-unusable", "fsfreeze")
def test_a_frozen_file_system_is_thawed(cluster):
    cluster.primary.kernel.mounts["v1"].frozen = True
    follow(cluster.third, printed(cluster.third, "volume-unusable", "frozen"))
    cluster.until(lambda: is_well(cluster.third))
    assert cluster.server("v1") is cluster.primary


@ends("volume-down")
@pytest.mark.parametrize("order", ["node drain", "fence"])
def test_a_node_that_an_order_keeps_from_serving_is_released_instead_of_a_recovery(cluster, order):
    shell(cluster.third, f"hactl {order} {cluster.backup.name}")
    cluster.third.kernel.connect(False)
    cluster.until(lambda: not cluster.is_ready(cluster.third))
    cluster.primary.crash()
    cluster.until(lambda: status_on(cluster.third).leader not in (None, cluster.primary.name))
    line = printed(cluster.third, "volume-down", cluster.backup.name)
    assert "recover" not in shell(cluster.third, "hactl status")
    follow(cluster.third, line)
    cluster.until(lambda: cluster.server("v1") is cluster.backup)


@ends("volume-down")
@pytest.mark.parametrize("choice", [0, 1])
def test_a_volume_that_waits_in_maintenance_mode_is_served_after_either_command(cluster, choice):
    shell(cluster.third, "hactl maintenance on")
    cluster.primary.crash()
    leader = cluster.until(lambda: cluster.leader())
    shell(leader, remedies_in(printed(leader, "volume-down", "maintenance mode"))[choice])
    cluster.until(lambda: cluster.server("v1"))


@ends("node-without-state", "node start-without")
def test_a_reinstalled_node_starts_without_one_that_is_off(cluster):
    for host in (cluster.backup, cluster.third):
        host.crash()
    cluster.until(lambda: not status_on(cluster.primary).quorum)
    cluster.third.lose_state()
    cluster.third.boot()
    waiting = f"start-without {cluster.backup.name}`"
    [command] = remedies_in(printed(cluster.third, "node-without-state", waiting))
    printed(cluster.primary, "node-joining", "`hactl status` there")
    shell(cluster.third, command)
    cluster.until(lambda: "node-without-state" not in {each.code for each in status_on(cluster.third).problem_details})
    cluster.until(lambda: cluster.server("v1"))


@ends("quorum-witness-lost", "witness force")
def test_a_node_that_lost_the_quorum_witness_serves_when_the_other_is_off():
    with scenario(nodes=2, witness=True) as cluster:
        cluster.serve()
        cluster.until(lambda: is_well(cluster.n1))
        for way in ((1, 2), (2, 1)):
            cluster.network.cut(way)
        hosts = cluster.hosts.values()
        loser = cluster.until(lambda: next((host for host in hosts if "witness force" in cluster.problems(host)), None))
        cluster.hosts[3 - loser.number].crash()
        [command] = remedies_in(printed(loser, "quorum-witness-lost", "witness force"))
        shell(loser, command)
        cluster.until(lambda: cluster.server("v1") is loser and "witness force" not in cluster.problems(loser))


@pytest.mark.sim
@ends("notification-failed")
def test_a_successful_test_message_ends_the_failure_of_a_channel(cluster, monkeypatch):
    """The server still refuses all other messages, so no retry can end the problem."""

    async def deliver(channel, settings, notice):
        is_test = json.loads(notice)["kind"] == "test"
        return courier.Delivery(accepted=is_test, trouble="" if is_test else "refused")

    monkeypatch.setattr(courier, "deliver", deliver)
    shell(cluster.third, "hactl notify set --mail a@example.org --smtp mail.example.org")
    cluster.backup.kernel.connect(False)
    cluster.run(20_000)
    follow(cluster.third, printed(cluster.third, "notification-failed"))
    cluster.until(lambda: "notification-failed" not in {each.code for each in status_on(cluster.third).problem_details})


def test_the_reading_commands_that_only_ask_hactld_run(cluster):
    """The lab runs the others, which look at files and disks."""
    steps = (kind.step.format(volume="v1", node=cluster.backup.name) for kind in CATALOGUE.values())
    commands = {command for step in steps for command in commands_in(step) if is_reading(command)}
    asking = sorted(command for command in commands if re.match("hactl (explain|node|volume show)", command))
    assert len(asking) >= 4
    for command in asking:
        assert re.search("v1|n[123]", shell(cluster.third, command))
