"""`volume recover` never chooses older data by itself. tests/sim/mirror.py covers restores of whole hosts."""

from dataclasses import replace

import pytest

from fencing.mirror import members
from fencing.mirror.annex import Annex, Branch
from fencing.mirror.members import BLANK, COMPLETE, COPYING, STALE, WITNESS
from hactl.volume.storage.mirror import leg_choice
from tests.hactl.volume.test_offline import mirror


def label(seq, a=COMPLETE, b=COMPLETE, *, branch=None, unix_s=None):
    history = (Branch(1, "first"), *([Branch(11, branch)] if branch else []))
    annex = Annex(history=history, committed=seq - 1, data_unix_s=dict.fromkeys("ab", unix_s or seq))
    return members.changed(replace(mirror(a, b), seq=seq, annex=annex), "abw", seen=seq - 1)


@pytest.mark.parametrize(
    ("found", "chosen"),
    [
        pytest.param({"a": label(10), "b": label(20), "w": label(5)}, "b", id="three times"),
        pytest.param({"a": label(10)}, "a", id="the last disk"),
        pytest.param({"a": label(10), "w": label(20, a=STALE)}, None, id="the newer leg is away"),
        pytest.param({"a": label(10), "w": label(20)}, None, id="restored while the other leg is away"),
        pytest.param({"a": label(10, a=COPYING)}, None, id="an unfinished copy"),
        pytest.param({"a": label(10, unix_s=99), "b": label(20)}, None, id="a wrong clock"),
        pytest.param({"a": label(15, branch="x"), "b": label(20, branch="y")}, None, id="two histories"),
    ],
)
def test_only_a_leg_that_may_be_the_newest_is_chosen(found, chosen):
    assert not leg_choice.is_servable(found) and leg_choice.newest_leg(found) == chosen


def test_a_newer_leg_that_returns_after_the_recovery_is_protected():
    newer = label(20, a=STALE, branch="x")
    after = members.restarted_from("a", {"a": label(10), "w": newer}, "recovered")
    assert after.states == (COMPLETE, BLANK, WITNESS) and members.lacks(after, newer)


def test_a_leg_without_a_majority_becomes_the_whole_volume():
    assert members.restarted_from("a", {"a": label(10)}, "").wwids == ("a",)
