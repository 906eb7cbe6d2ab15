"""When legs are compared, and which one is suspect."""

from dataclasses import replace

import pytest

from fencing.mirror import members
from fencing.mirror.annex import LegFault
from hactl.volume.storage.mirror import differences
from tests.fencing.mirror.test_members import mirror

WHOLE = members.known_equal(mirror(a="complete", b="complete"))
DIFFERING = differences.noted(WHOLE, 4096, [0], near={"a"})


@pytest.mark.parametrize(
    ("state", "away_s", "is_compared"),
    [("stale", 3, False), ("stale", 30, True), ("stale", -30, True), ("copying", 3, True), ("blank", 30, False)],
)
def test_a_leg_is_compared_unless_it_was_hardly_away_or_gets_a_full_copy(state, away_s, is_compared):
    label = members.noted(members.changed(WHOLE, "b", state=state), data_unix_s={"b": 1000})
    assert bool(differences.returning(label, "b", 1000 + away_s).annex.compare_from) == is_compared


@pytest.mark.parametrize(
    ("annex", "suspect", "reason"),
    [
        ({"returned_unix_s": {"a": 60}}, "a", "away until 1970-01-01 00:01 UTC"),
        ({"faults": {"a": LegFault(1, "write errors", 0, False)}}, "a", "write errors"),
        ({"returned_unix_s": {"a": 60, "b": 90}}, "b", "nothing shows which one is right"),
        ({}, "b", "nothing shows which one is right"),
    ],
)
def test_the_suspect_follows_the_evidence_and_stays_the_same_on_another_node(annex, suspect, reason):
    label = differences.noted(members.noted(WHOLE, **annex), 4096, [0], near={"a"})
    assert differences.suspect_of(label) == suspect and reason in label.annex.suspect[1]
    assert differences.suspect_of(differences.noted(label, 8192, [0], near={"b"})) == suspect


def test_a_suspect_is_read_only_if_it_is_the_last_leg():
    assert differences.legs_to_read(DIFFERING, "ab", near={"b"}) == {"a"}
    assert differences.legs_to_read(DIFFERING, "b", near={"a"}) == {"b"}


@pytest.mark.parametrize(("leaving", "is_settled"), [("b", True), ("a", False)])
def test_a_replacement_copies_the_trusted_leg_and_ends_the_difference_only_if_the_suspect_leaves(leaving, is_settled):
    label = replace(mirror(a="complete", b="complete", c="blank"), annex=DIFFERING.annex, leaving=(leaving,))
    assert differences.best_first(label)[0] == "a"
    assert (not differences.returning(label, "c", 0).annex.differing_bytes) == is_settled


def test_an_order_overwrites_neither_an_equal_leg_nor_the_last_complete_one():
    alone = members.changed(DIFFERING, "a", state="stale")
    assert differences.overwriting(WHOLE, "b") is WHOLE and differences.overwriting(alone, "b") is alone
    assert members.having(differences.overwriting(DIFFERING, "a"), members.BLANK) == {"a"}
