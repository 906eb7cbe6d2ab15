"""Problems are grouped by their cause, and ranked by their harm."""

from dataclasses import replace

from hactl.cluster.problems import DAEMON_DOWN, NODE_JOINING, NODE_NOT_READY, NODE_UNREACHABLE
from hactl.local_disks.problems import SINGLE_COPY
from hactl.problems.causes import with_causes
from hactl.problems.incidents import incidents
from hactl.usage.problems import VOLUME_ALMOST_FULL
from hactl.volume.problems.mirror import LEG_SICK, MIRROR_DEGRADED
from hactl.volume.problems.service import NO_BACKUP_NODE, VOLUME_DOWN

LOST = NODE_UNREACHABLE("unreachable", "switch it on", node="n2")
NAMES = [f"v{number}" for number in range(1, 17)]


def grouped(*problems):
    found = incidents(with_causes(problems))
    return [[(each.sentence, each.step) for each in (incident.cause, *incident.consequences)] for incident in found]


def test_the_consequences_are_ranked_and_only_a_critical_one_has_a_step():
    problems = with_causes([
        LOST,
        MIRROR_DEGRADED("its witness is silent", "wait", volume="a", cause=LOST),
        *(SINGLE_COPY("its data is only on n1", "wait", volume=name, cause=LOST) for name in NAMES),
        VOLUME_DOWN("no node serves it", "start n2", volume="b", cause=LOST),
    ])  # fmt: skip
    assert grouped(*problems) == [
        [
            ("node n2: unreachable", "switch it on"),
            ("volume b: no node serves it", "start n2"),
            ("volumes v1, v2, v3, v4 and 12 more: its data is only on n1", ""),
            ("volume a: its witness is silent", ""),
        ]
    ]
    assert incidents(problems)[0].headline == "volume b: no node serves it (node n2: unreachable)"


def test_an_incident_ranks_by_its_worst_consequence():
    found = grouped(
        VOLUME_ALMOST_FULL("almost full", volume="a"),
        NO_BACKUP_NODE("alone", volume="b"),
        LEG_SICK("slow", volume="c"),
        SINGLE_COPY("only on n1", volume="c"),
    )
    assert [lines[0][0] for lines in found] == ["volume c: slow", "volume b: alone", "volume a: almost full"]


def test_a_chain_leads_to_its_first_cause_and_spares_other_nodes():
    down, joining = DAEMON_DOWN("gone", node="n2"), NODE_JOINING("revoked", node="n2")
    unready, other = (NODE_NOT_READY("no disk", node=node, volume=name) for node, name in (("n2", "a"), ("n3", "b")))
    found = with_causes([NO_BACKUP_NODE("alone", volume="a"), unready, joining, down, other])
    assert [each.cause for each in found] == [down.key, down.key, down.key, None, None]


def test_no_problem_is_lost_when_its_cause_is_missing_or_follows_from_it():
    orphan = SINGLE_COPY("only on n1", volume="a", cause=LOST)
    assert incidents([orphan])[0].cause.problem is orphan and with_causes([orphan])[0].cause is None
    assert [len(lines) for lines in grouped(orphan, replace(LOST, cause=orphan.key))] == [2]


def test_volumes_share_a_line_only_if_they_need_the_same_remedy():
    def full(name, step):
        return VOLUME_ALMOST_FULL("almost full", step, volume=name)

    assert grouped(full("a", "grow a"), full("b", "grow b"), full("c", "delete files")) == [
        [("volumes a, b: almost full", "grow a; do the same for the other volumes")],
        [("volume c: almost full", "delete files")],
    ]


def test_copies_that_take_different_times_are_one_problem_but_two_sick_legs_are_two():
    assert len(grouped(*(SINGLE_COPY(f"the copy of {name} runs", "wait", volume=name) for name in NAMES))) == 1
    assert len(grouped(*(LEG_SICK(f"leg {name} is slow", "check it", volume=name) for name in "ab"))) == 2
