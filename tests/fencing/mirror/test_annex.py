"""The annex of a mirror's label, and the vote that a replacement shares."""

from dataclasses import replace
from itertools import combinations
from random import Random

import pytest

from fencing import label as labels
from fencing.mirror import annex, members
from fencing.mirror.annex import Annex, Branch, LegFault
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from hactl.cluster.messages import ORDER_NONE
from hactl.errors import RequestRefused
from hactl.volume.record import Held, Records
from hactl.volume.storage.mirror import change_rules

from .test_members import mirror

ANNEX = Annex(history=(Branch(1, "x"),), committed=1, data_unix_s={"a": 5}, faults={"b": LegFault(2, "slow", 7, True)})
ANNEX = replace(ANNEX, unverified=((0, 9),), returned_unix_s={"b": 3}, differing_at=(8,), suspect=("b", ""))
ANNEX = replace(ANNEX, filled={"b": 4096})
PLAIN = mirror(a=COMPLETE, b=COMPLETE)
LABEL = replace(PLAIN, annex=ANNEX)
END = len(labels.encode(PLAIN).rstrip(b"\0"))


def test_the_annex_is_read_wherever_the_label_ends():
    for length in (0, *range(3700 - END, 4200 - END, 7), 9000):
        copy = labels.encode(replace(LABEL, risk="x" * length)).ljust(labels.LABEL_BYTES_MAX, b"\xff")
        assert labels.decode(copy[: labels.bytes_needed(copy[:4096])]).annex == ANNEX


def test_a_damaged_annex_or_that_of_another_label_is_empty():
    copy = labels.encode(LABEL)
    damaged = [copy[:at] + bytes([copy[at] ^ 1]) + copy[at + 1 :] for at in range(END, len(copy.rstrip(b"\0")))]
    for block in (*damaged, labels.encode(replace(PLAIN, seq=PLAIN.seq + 1))[:END] + copy[END:]):
        assert labels.decode(block).annex == annex.EMPTY


def test_a_restarted_hactld_has_the_annex(tmp_path):
    Records(tmp_path, tmp_path).hold("v1", Held(key=1, epoch=LABEL.epoch, order=ORDER_NONE, label=LABEL))
    assert Records(tmp_path, tmp_path).held()["v1"].label.annex == ANNEX


def majorities(label):
    groups = (set(group) for size in range(1, 7) for group in combinations(label.wwids, size))
    return [group for group in groups if members.is_majority(label, group)]


@pytest.mark.parametrize("seed", range(30))
def test_the_majorities_of_successive_labels_meet_whatever_is_replaced_or_cancelled(seed):
    random, label = Random(seed), PLAIN
    for number in range(60):
        before, old, kind = label, random.choice(label.wwids), random.random()
        try:
            if kind < 0.2 and len(label.wwids) < 6:
                change_rules.require_possible(label, [f"n{number}"], old)
                new = MirrorMember(9, BLANK if old in members.legs(label) else WITNESS)
                label = members.planned(label, {f"n{number}": new}, [old])
            elif kind < 0.3:
                label = change_rules.cancelled(label)
            elif kind < 0.4:
                label = members.changed(label, members.legs(label) - {*label.joining, *label.leaving}, state=COMPLETE)
            else:
                label = members.next_change(label, set(label.wwids) - {random.choice([old, ""])}, ())
        except RequestRefused:
            continue
        assert all(first & second for first in majorities(before) for second in majorities(label))
