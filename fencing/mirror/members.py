"""What a mirror's label says of its members, and how that changes. Pure.

A member is a leg, which has the data, or a witness, which has the label alone. A leg is laid out exactly as a volume on
one LUN is, so either becomes the other by a change of the label.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, NamedTuple

from fencing.errors import some
from fencing.label import COMPARE_DAYS, COPY_MB_S, LEG_DEADLINE_S, MIRROR, Label, MemberState, age
from fencing.mirror import annex

COMPLETE, COPYING, STALE, BLANK, WITNESS = MemberState


class MirrorMember(NamedTuple):
    size: int
    state: str
    seen: int = 0
    site: str = ""


def of(label: Label) -> dict[str, MirrorMember]:
    """By WWID. A volume on one LUN counts as a mirror with one leg."""
    if label.stack != MIRROR:
        return {wwid: MirrorMember(label.size_of(wwid) or 1, COMPLETE) for wwid in label.wwids}
    return dict(zip(label.wwids, map(MirrorMember, label.sizes, label.states, label.seen, label.sites), strict=True))


def with_members(label: Label, members: Mapping[str, MirrorMember], **more: Any) -> Label:
    wwids = tuple(sorted(members))
    sizes, states, seen, sites = zip(*(members[wwid] for wwid in wwids), strict=True)
    for moving in ("joining", "leaving"):
        more.setdefault(moving, tuple(wwid for wwid in getattr(label, moving) if wwid in members))
    more |= {"wwids": wwids, "sizes": sizes, "states": states, "seen": seen, "sites": sites}
    return replace(_unfilled(label, set(label.wwids) - set(wwids)), stack=MIRROR, member=0, **more)


def changed(label: Label, wwids: Collection[str], **values: Any) -> Label:
    """These members get these values."""
    if label.stack != MIRROR or not wwids:
        return label
    members, label = of(label).items(), _unfilled(label, wwids if "state" in values else ())
    return with_members(label, {wwid: each._replace(**values) if wwid in wwids else each for wwid, each in members})


def noted(label: Label, **values: Any) -> Label:
    """The annex gets these values."""
    return replace(label, annex=replace(label.annex, **values))


def filled(label: Label, wwid: str, offset: int) -> Label:
    """Notes the progress of a blank leg. The note ends when the leg is given any state, even `blank` again."""
    return noted(label, filled={**label.annex.filled, wwid: offset}) if wwid in having(label, BLANK) else label


def _unfilled(label: Label, wwids: Collection[str]) -> Label:
    kept = {wwid: offset for wwid, offset in label.annex.filled.items() if wwid not in wwids}
    return label if kept == label.annex.filled else noted(label, filled=kept)


def known_equal(label: Label) -> Label:
    """The legs were found equal, or one of them is about to get a full copy of the other."""
    label = noted(label, compare_from=0, compare_next=(), unequal_from=0)
    return noted(label, differing_bytes=0, differing_at=(), suspect=(), returned_unix_s={})


def having(label: Label, *states: MemberState) -> set[str]:
    if label.stack != MIRROR:
        return set(label.wwids if COMPLETE in states else ())
    return {wwid for wwid, state in zip(label.wwids, label.states, strict=True) if state in states}


def staying(label: Label, *states: MemberState) -> set[str]:
    """Returns the members in these states that neither join nor leave."""
    return having(label, *states) - {*label.joining, *label.leaving}


def legs(label: Label) -> set[str]:
    return set(label.wwids) - having(label, WITNESS)


def is_label_heartbeat(before: Label, after: Label) -> bool:
    """Returns whether the labels differ at most by the counters that the owner writes every few seconds."""
    same_size = len(before.seen) == len(after.seen)
    return before == after or (
        same_size and replace(before, seq=after.seq, seen=after.seen, annex=after.annex) == after
    )


def is_whole(label: Label) -> bool:
    """Returns whether the mirror has two complete legs, and no change is in progress."""
    return not (label.joining or label.leaving) and label.states.count(COMPLETE) == len(legs(label)) == 2


def votes(label: Label) -> dict[str, int]:
    """Returns the half votes of each voter."""
    voters, pair = [wwid for wwid in label.wwids if wwid not in label.joining], set(label.annex.pair)
    shared = pair if len(voters) == 4 and len(pair.intersection(voters)) == 2 else set()
    return {wwid: 1 if wwid in shared else 2 for wwid in voters}


def is_majority(label: Label, wwids: Collection[str]) -> bool:
    weights = votes(label)
    return 2 * sum(weight for wwid, weight in weights.items() if wwid in wwids) > sum(weights.values())


def missing(label: Label, wwids: Collection[str]) -> str:
    """Why the volume cannot be served from these members; "" = it can."""
    complete = having(label, COMPLETE)
    if not is_majority(label, wwids):
        return f"its mirror has no majority without {some(sorted(set(label.wwids) - set(wwids)))}"
    if not complete:
        return "no leg of its mirror has the newest data: the last current leg was restored to an earlier state"
    return "" if complete.intersection(wwids) else f"the newest data is only on {some(sorted(complete))}"


def went_back(label: Label, wwid: str, own: Label) -> bool:
    """Has that member an older label than it once had? Then it was restored from a snapshot or a backup."""
    return wwid in label.wwids and own.seq < of(label)[wwid].seen


def forgetting(label: Label, wwids: Collection[str]) -> Label:
    """Nothing is known any more of what is on these members."""
    return changed(changed(label, wwids, seen=0), legs(label).intersection(wwids), state=BLANK)


def lacks(label: Label, other: Label) -> bool:
    """Returns whether the other label shows a commit that is missing from the history of this one."""
    return label.annex.lacks_commit(label.seq, other.annex)


def diverged(label: Label, found: Mapping[str, Label]) -> set[str]:
    return {wwid for wwid, own in found.items() if wwid in label.wwids and lacks(label, own)}


def newest(found: Mapping[str, Label]) -> tuple[Label, set[str]]:
    """Of the labels of some members: the one that counts, and the members that count. Restores can lead to two
    histories, whose epochs say nothing about each other. The one that has a majority counts then."""
    label = max(found.values(), key=age)
    apart = diverged(label, found)
    if 0 < len(apart) < len(found) and not missing(*(other := newest({wwid: found[wwid] for wwid in apart}))):
        return other
    restored = {wwid for wwid, own in found.items() if went_back(label, wwid, own)} - apart
    return forgetting(label, restored), found.keys() - restored - apart


def data_time(wwid: str, own: Label) -> str:
    """Describes the data of a leg by the label on it."""
    if wwid in having(own, COPYING, BLANK):
        return "an unfinished copy"
    if not 0 < (unix_s := own.annex.data_unix_s.get(wwid, 0)) < 1 << 36:
        return f"the data of epoch {own.epoch}"
    return f"the data of {datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M:%S} UTC"


def planned(label: Label, new: Mapping[str, MirrorMember], leaving: Collection[str], data_bytes: int = 0) -> Label:
    """The beginning of a change. No vote changes yet, so a leaver that has none is gone at once."""
    never = set(label.joining).intersection(leaving)
    members = {wwid: each for wwid, each in of(label).items() if wwid not in never}
    return with_members(
        label,
        {**members, **new},
        joining=tuple(sorted({*label.joining, *new} - never)),
        leaving=tuple(sorted({*label.leaving, *leaving} - never)),
        data_bytes=label.data_bytes or data_bytes,
    )


def next_change(label: Label, current: Collection[str], in_use: Collection[str]) -> Label:
    """One step of a change, or the same label. `current`: who has this label. `in_use`: legs that get writes.

    One vote comes or goes at a time (Q5 of `quorum.py`). A complete leg stays until all that remain are complete."""
    complete = having(label, COMPLETE)
    pair = {wwid for wwid, weight in votes(label).items() if weight == 1}
    for wwid in sorted(pair.intersection(label.leaving) - complete - set(in_use)):
        if is_majority(after := _without(label, wwid, current), current):
            return after
    if label.joining:
        after = _with_next_voter(label) if set(label.joining) <= set(current) else label
    elif len(label.wwids) == 1:
        return plain(label, label.wwids[0]) if label.stack and complete else label
    elif complete.intersection(label.leaving):
        staying = legs(label) - set(label.leaving)
        return changed(label, legs(label) - staying, state=BLANK) if staying and staying <= complete else label
    elif label.leaving and not set(label.leaving).intersection(in_use):
        after = _without(label, min(label.leaving, key=lambda wwid: wwid in current), current)
    else:
        return label
    if pair and after is not label:  # Any other change of votes needs four whole votes first.
        after = noted(label, pair=())
    return after if is_majority(after, current) else label


def _with_next_voter(label: Label) -> Label:
    """A fourth voter shares its vote with the member that it replaces."""
    new, witnesses = label.joining[0], having(label, WITNESS)
    old = [wwid for wwid in label.leaving if (wwid in witnesses) == (new in witnesses)]
    pair = (old[0], new) if old and len(votes(label)) == 3 else ()
    return noted(replace(label, joining=label.joining[1:]), pair=pair)


def _without(label: Label, leaver: str, current: Collection[str]) -> Label:
    members = {wwid: member for wwid, member in of(label).items() if wwid != leaver}
    return noted(with_members(label, members, loose=(*label.loose, *{leaver}.intersection(current))), pair=())


def restarted_from(leg: str, found: Mapping[str, Label], token: str) -> Label:
    """Returns the label with which the volume continues from this leg, whatever the leg lacks.

    It stays a mirror if the members in `found` are a majority. Its history branches off behind the leg's own, so Q9
    protects a newer leg that returns later."""
    own = found[leg]
    label = replace(own, seq=max(other.seq for other in found.values()) + 1, wanted="stopped")
    if len(found) == 1 or leg in own.joining or not is_majority(own, found):
        return plain(label, leg)
    label = changed(forgetting(label, set(own.wwids) - {leg}), [leg], state=COMPLETE)
    history = own.annex.branched(annex.Branch(own.seq + 1, token), 0).history
    return known_equal(noted(label, history=history, faults={}))


def plain(label: Label, leg: str) -> Label:
    """A volume on that LUN alone."""
    alone = with_members(label, {leg: of(label)[leg]}, joining=(), leaving=())
    alone = replace(alone, copy_mb_s=COPY_MB_S, leg_deadline_s=LEG_DEADLINE_S, compare_days=COMPARE_DAYS)
    return replace(alone, stack="", states=(), seen=(), sites=(), data_bytes=0, annex=annex.EMPTY)
