"""Who makes a majority, and the steps of a change. Failures and races: tests/sim/mirror.py."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fencing import label as labels
from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, STALE, WITNESS, MirrorMember
from tests.fencing.conftest import label_for


def mirror(**states: str) -> Label:
    all_of = {wwid: MirrorMember(9, state) for wwid, state in {"w": WITNESS, **states}.items()}
    return members.with_members(label_for("a"), all_of, data_bytes=4096)


def voters(label: Label) -> set[str]:
    return set(label.wwids) - set(label.joining)


def carried_out(label: Label, current: str) -> Label:
    while (after := members.next_change(label, current, ())) is not label:
        assert len(voters(label) ^ voters(after)) <= 1 and members.is_majority(after, current)
        label = after
    return label


@pytest.mark.parametrize(
    ("seen", "why"),
    [
        ("aw", "the newest data is only on b"),
        ("b", "its mirror has no majority without a, w"),
        ("ab", ""),
        ("bw", ""),
    ],
)
def test_it_takes_a_majority_with_a_complete_leg(seen: str, why: str) -> None:
    assert members.missing(mirror(a=STALE, b=COMPLETE), seen) == why


def test_the_label_of_a_mirror_is_decoded_whole_and_is_checked() -> None:
    label = mirror(a=COMPLETE, b=STALE)
    assert labels.decode(labels.encode(label)) == label
    with pytest.raises(ValueError, match="state of each LUN"):
        replace(label, states=("complete", "new", "witness"))


def test_a_member_that_went_back_has_no_vote_and_no_data() -> None:
    old = mirror(a=COMPLETE, b=COMPLETE)
    label, counted = members.newest({"a": old, "w": replace(members.changed(old, "abw", seen=7), seq=8)})
    assert counted == {"w"} and members.having(label, BLANK) == {"a"}


def test_a_complete_leg_stays_until_the_one_that_replaces_it_is_complete() -> None:
    label = carried_out(members.planned(mirror(a=COMPLETE, b=COMPLETE), {"c": MirrorMember(9, BLANK)}, "b"), "abcw")
    assert members.having(label, COMPLETE) == {"a", "b"}
    label = carried_out(members.changed(label, "c", state=COMPLETE), "abcw")
    assert (label.wwids, label.loose) == (("a", "c", "w"), ("b",))


@pytest.mark.parametrize("current", ["abw", "ab", "aw"])
def test_a_mirror_becomes_a_plain_volume_and_a_mirror_again_one_vote_at_a_time(current: str) -> None:
    label = carried_out(members.planned(mirror(a=COMPLETE, b=STALE), {}, "bw"), current)
    assert (label.stack, label.wwids, set(label.loose)) == ("", ("a",), set(current) - {"a"})
    label = members.planned(label, {"c": MirrorMember(9, BLANK), "x": MirrorMember(9, WITNESS)}, (), 4096)
    assert voters(carried_out(label, "ac")) == {"a"}
    assert voters(carried_out(label, "acx")) == {"a", "c", "x"}


def test_the_progress_of_a_blank_leg_lasts_until_it_gets_a_state_or_leaves() -> None:
    label = members.filled(members.filled(mirror(a=COMPLETE, b=BLANK, w=WITNESS), "b", 4096), "a", 1)
    assert label.annex.filled == {"b": 4096} == members.changed(label, ["b"], seen=7).annex.filled
    assert members.changed(label, ["a"], state=STALE).annex.filled == {"b": 4096}
    others = {wwid: member for wwid, member in members.of(label).items() if wwid != "b"}
    assert not members.forgetting(label, ["b"]).annex.filled and not members.with_members(label, others).annex.filled
