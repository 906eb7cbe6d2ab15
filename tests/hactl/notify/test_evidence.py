"""When the absence of a problem from the status shows its end, for every kind of problem."""

from dataclasses import replace

import pytest

import hactl.daemon.parts  # noqa: F401 (Its features fill the catalogue of kinds.)
from hactl.notify.evidence import Coverage, is_superseded
from hactl.notify.ledger import SeenProblem
from hactl.problems.kinds import CATALOGUE

ALL = Coverage(nodes={"n1", "n2"}, volumes={"v1"})
VISIBLE_WITHOUT_THEIR_NODE = {
    "node-unreachable", "node-fenced", "service-impaired", "volume-unusable", "volume-moving",
    "restore-unfinished",
}  # fmt: skip


def problem(code, volume="", *nodes):
    return replace(CATALOGUE[code]("text", volume=volume), nodes=nodes)


def covered(coverage, volume="", *nodes, observer=""):
    sightings = (SeenProblem(problem=problem(code, volume, *nodes), observer=observer) for code in CATALOGUE)
    return {sighting.problem.code for sighting in sightings if coverage.includes(sighting)}


def test_no_kind_ends_while_its_volume_or_its_observer_is_out_of_sight():
    assert covered(ALL, "v1", "n1", observer="n2") == CATALOGUE.keys()
    assert not covered(replace(ALL, unchecked={"v1"}), "v1")
    assert not covered(replace(ALL, silent={"n2"}), observer="n2")
    assert not covered(replace(ALL, volumes=(), unreported={"n2"}), "v1")


def test_only_what_other_nodes_see_ends_while_its_node_is_away():
    assert covered(replace(ALL, unreported={"n1"}), "v1", "n1") == VISIBLE_WITHOUT_THEIR_NODE


def test_each_kind_is_hidden_only_by_kinds_that_exist():
    assert {code for kind in CATALOGUE.values() for code in kind.hidden_by} <= CATALOGUE.keys()


@pytest.mark.parametrize(
    ("before", "now", "continues"),
    [
        ("volume-almost-full v1", "volume-full v1", True),
        ("volume-almost-full v1", "volume-full v2", False),
        ("volume-full v1", "volume-almost-full v1", False),
        ("mirror-degraded v1", "single-copy v1", True),
        ("service-impaired v1 n1", "service-impaired v1 n2", True),
        ("path-lost v1 n1", "path-lost v1 n1 n2", True),
        ("path-lost v1 n1", "path-lost v1 n2", False),
    ],
)
def test_a_problem_may_continue_under_another_key(before, now, continues):
    assert is_superseded(problem(*before.split()), [problem(*now.split())]) == continues
