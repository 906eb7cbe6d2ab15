"""One fault of a simulated cluster with several volumes is one problem, from its beginning to its end."""

import pytest

from hactl.problems.incidents import incidents

from .outages import status_on
from .scenario import scenario
from .shell import shell


@pytest.fixture
def cluster():
    with scenario(volumes=3) as cluster:
        cluster.serve()
        cluster.until(lambda: not causes(cluster.n1))
        yield cluster


def causes(host):
    return [incident.cause.problem for incident in incidents(status_on(host).problem_details)]


def test_a_node_that_boots_is_one_problem_at_every_moment(cluster):
    n3, seen = cluster.hosts[3], set()
    n3.crash()
    cluster.until(lambda: [each.code for each in causes(cluster.n1)] == ["node-unreachable"] and cluster.server("v3"))
    cluster.run(4000)
    n3.boot()

    def has_ended():
        found = causes(cluster.n1)
        assert [each.nodes for each in found] in ([], [("n3",)]), shell(cluster.n1, "hactl status")
        seen.update(each.code for each in status_on(cluster.n1).problem_details)
        return not found

    cluster.until(has_ended)
    assert "node-joining" in seen


def test_the_loss_of_the_quorum_is_one_problem(cluster):
    for number in (2, 3):
        cluster.hosts[number].crash()
    cluster.run(6000)
    [cause] = causes(cluster.n1)
    assert (cause.code, cause.step) == ("no-quorum", "bring n2 and n3 back")


def test_a_node_without_its_client_network_is_one_problem(cluster):
    cluster.hosts[3].kernel.connect(False)
    cluster.run(10_000)
    [cause] = causes(cluster.n1)
    assert (cause.code, cause.nodes) == ("node-not-ready", ("n3",))


@pytest.mark.sim
def test_no_node_says_that_nothing_is_wrong_while_another_has_a_problem_of_its_own():
    with scenario() as cluster:
        cluster.serve()
        failing, n1 = cluster.hosts[3].daemon.node.background.failing, cluster.n1
        failing["checking the fence agent"] = "no answer"
        cluster.until(lambda: status_on(n1).nodes[2].has_own_problems)
        assert shell(n1, "hactl status --check").endswith("the status on n3 lists one that is visible only there.\n")
        failing.clear()
        cluster.until(lambda: not status_on(n1).nodes[2].has_own_problems)
        assert shell(n1, "hactl status").endswith("Nothing is wrong.\n")
