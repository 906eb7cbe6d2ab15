"""Every view of the cluster names a node that cannot vote, and says truthfully what that means."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from hactl.api.status import cluster_status
from hactl.cli import render
from hactl.cli.hosts.upgrade import obstacle
from hactl.cluster import placement
from hactl.cluster.explain import explain
from hactl.protocol.codec import encode
from hactl.protocol.placement import Explain
from tests.hactl.api.examples import CONFIG, ME, VIEW, typed_status, wrong
from tests.hactl.api.test_metrics import text
from tests.hactl.cli.examples import run
from tests.hactl.cluster.examples import SERVED, facts, gone, node

LAST = "one more failure stops all volumes"
NONE_LEFT = "too few votes are left, so no volume can fail over"


class Cluster:
    """n1 serves v1."""

    def __init__(self, size, unable, *, down="", non_voters="", witness=False):
        names = [f"n{number}" for number in range(1, size + 1)]
        self.facts = facts(**{name: gone() if name in down else SERVED.get(name, node()) for name in names})
        nodes = {
            name: replace(ME, state="overdue" if name in down else "alive", cannot_vote=name in unable)
            for name in names
        }
        self.view = replace(VIEW, nodes=nodes)
        votes = size - len(non_voters.split()) + witness
        self.config = SimpleNamespace(name="demo", non_voters=set(non_voters.split()), votes=votes, witness=witness)
        config = SimpleNamespace(cluster=self.config, numbers={name: int(name[1:]) for name in names})
        self.status = cluster_status(config, self.view, self.facts, plan=None, fenced={}, progress=CONFIG, problems=[])

    def explain(self, lost):
        plan = placement.decide(placement.PlacementPlan(), self.facts)
        return explain(Explain(lost=(lost,)), plan, self.facts, self.view, self.config)


@pytest.mark.parametrize(
    ("size", "unable", "more", "meaning"),
    [
        (3, "n3", {}, LAST),
        (3, "n2, n3", {}, NONE_LEFT),
        (3, "n3", {"down": "n2"}, NONE_LEFT),
        (5, "n3", {}, "the cluster survives only 1 more failure"),
        (7, "n3", {}, "the cluster survives only 2 more failures"),
        (5, "n3, n4", {}, LAST),
        (5, "n3", {"down": "n5"}, LAST),
        (5, "n3", {"non_voters": "n4 n5"}, LAST),
        (4, "n3", {"witness": True}, LAST),
        (2, "n2", {"witness": True}, NONE_LEFT),
    ],
)
def test_the_status_says_how_many_failures_the_cluster_survives(size, unable, more, meaning):
    [problem] = Cluster(size, unable, **more).status.problems
    assert problem.startswith(f"{unable} cannot vote, ") and problem.endswith(f": {meaning}")


def test_a_node_without_a_vote_has_none_to_lose():
    state = Cluster(5, "n5", non_voters="n4 n5").status
    assert (state.problems, state.spare_votes, state.nodes[4].cannot_vote) == ((), 1, False)


@pytest.mark.parametrize(("command", "code"), [("status --check", 5), ("node list", 0), ("explain n2", 0)])
def test_the_commands_name_the_node(monkeypatch, command, code):
    cluster = Cluster(3, "n3")
    answers = {"status": cluster.status, "explain": cluster.explain("n2")}
    monkeypatch.setattr("hactl.protocol.client.exchange", lambda verb, *_: [encode(answers[verb])])
    done = run(*command.split())
    assert (done.exit_code, "n3 cannot vote" in done.output, LAST in done.output) == (code, True, True)


@pytest.mark.parametrize(
    ("lost", "outcome"),
    [("n1", "NO VOLUME could fail over, because n3 cannot vote: votes left: 1, needed: 2"), ("n3", "no volume would")],
)
def test_explain_does_not_count_the_vote(lost, outcome):
    assert outcome in render.without(Cluster(3, "n3").explain(lost), [lost])


def test_the_witness_votes_again_once_the_node_is_off():
    found = Cluster(2, "n2", witness=True).explain("n2")
    assert (found.votes_left, found.votes_needed) == (2, 2)


def test_the_metrics_have_the_node_and_the_spare_votes():
    lines = text(status=Cluster(3, "n3").status).splitlines()
    assert 'hactl_node_cannot_vote{cluster="demo",node="n3"} 1.0' in lines
    assert 'hactl_spare_votes{cluster="demo"} 0.0' in lines


def test_only_the_node_that_cannot_vote_may_be_upgraded():
    state = Cluster(3, "n3").status
    assert (obstacle(state, "n2"), obstacle(state, "n3")) == ("n3 cannot vote; see `hactl status`", "")


def test_a_full_state_directory_is_a_problem_although_the_node_is_ready():
    state = typed_status(**{**SERVED, "n3": replace(node(), report=replace(node().report, state_full=True))})
    [problem] = wrong(state)
    assert problem.startswith("node n3: /var/lib/hactl is full") and state.nodes[2].ready
    assert 'hactl_node_unfit{cluster="demo",node="n3"} 1.0' in text(status=state).splitlines()
