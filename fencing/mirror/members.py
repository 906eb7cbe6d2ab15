"""What a mirror's label says of its members, and how that changes. Pure.

A member is a leg, which has the data, or a witness, which has the label alone. A leg is laid out exactly as a volume on
one LUN is, so either becomes the other by a change of the label.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from fencing.errors import some
from fencing.label import COPY_MB_S, MIRROR, Label, MemberState, age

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
    return replace(label, stack=MIRROR, member=0, **more)


def changed(label: Label, wwids: Collection[str], **values: Any) -> Label:
    """These members get these values."""
    if label.stack != MIRROR or not wwids:
        return label
    members = of(label).items()
    return with_members(label, {wwid: each._replace(**values) if wwid in wwids else each for wwid, each in members})


def having(label: Label, *states: MemberState) -> set[str]:
    return {wwid for wwid, each in of(label).items() if each.state in states}


def legs(label: Label) -> set[str]:
    return set(label.wwids) - having(label, WITNESS)


def is_majority(label: Label, wwids: Collection[str]) -> bool:
    voters = set(label.wwids) - set(label.joining)
    return 2 * len(voters.intersection(wwids)) > len(voters)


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


def newest(found: Mapping[str, Label]) -> tuple[Label, set[str]]:
    """Of the labels of some members: the one that counts, and the members that count."""
    label = max(found.values(), key=age)
    restored = {wwid for wwid, own in found.items() if went_back(label, wwid, own)}
    return forgetting(label, restored), found.keys() - restored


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
    members, complete = of(label), having(label, COMPLETE)
    if label.joining:
        return replace(label, joining=label.joining[1:]) if set(label.joining) <= set(current) else label
    if len(members) == 1:
        return plain(label, label.wwids[0]) if label.stack and complete else label
    leaving = sorted(label.leaving, key=lambda wwid: wwid in current)
    if complete.intersection(leaving):
        staying = legs(label) - set(leaving)
        return changed(label, legs(label) - staying, state=BLANK) if staying and staying <= complete else label
    if not leaving or set(leaving).intersection(in_use):
        return label
    del members[leaving[0]]
    after = with_members(label, members, loose=(*label.loose, *(wwid for wwid in leaving[:1] if wwid in current)))
    return after if is_majority(after, current) else label


def plain(label: Label, leg: str) -> Label:
    """A volume on that LUN alone."""
    alone = with_members(label, {leg: of(label)[leg]}, joining=(), leaving=())
    return replace(alone, stack="", states=(), seen=(), sites=(), data_bytes=0, copy_mb_s=COPY_MB_S)
