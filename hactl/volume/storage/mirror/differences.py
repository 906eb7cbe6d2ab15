"""Decides when two complete legs must be compared, and which one is suspect if they differ. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import UTC, datetime

from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, COPYING, STALE
from fs.mount.mirror.model import Extent

CONTINUOUS_S = 10
"""A leg that was out for less time needs no comparison, because its disk cannot have been worked on meanwhile."""
_END = 1 << 62


def suspect_of(label: Label) -> str | None:
    suspect = label.annex.suspect
    return suspect[0] if suspect and label.annex.differing_bytes and suspect[0] in label.wwids else None


def best_first(label: Label) -> list[str]:
    """Returns the complete legs. A leg that is suspect or is being replaced is the last choice as a source."""
    complete = members.having(label, COMPLETE)
    return sorted(complete, key=lambda wwid: (wwid == suspect_of(label), wwid in label.leaving, wwid))


def legs_to_read(label: Label, complete: Collection[str], near: Collection[str]) -> set[str]:
    trusted = set(complete) - {suspect_of(label)} or set(complete)
    return trusted.intersection(near) or trusted


def due_ranges(label: Label, *, with_unused: bool) -> tuple[Extent, ...]:
    """Returns what a comparison has yet to cover, in its order. `with_unused` says that it equalizes the legs too."""
    starts = filter(None, (label.annex.compare_from, label.annex.unequal_from if with_unused else 0))
    return label.annex.compare_next or ((min(starts, default=1), _END),)


def advanced(label: Label, pending: Sequence[Extent], *, with_unused: bool) -> Label:
    """Returns the label of a comparison that has found no difference outside of these ranges."""
    annex, start = label.annex, max(min(pending)[0], 1)
    return members.noted(
        label,
        compare_from=annex.compare_from and max(annex.compare_from, start),
        unequal_from=max(annex.unequal_from, start) if with_unused else annex.unequal_from,
        compare_next=annex.compare_next and tuple(pending),
    )


def _all_due(label: Label) -> Label:
    """A comparison that was interrupted continues from its place, and covers the beginning last. Otherwise it would
    never reach the end of a large disk whose host reboots every night."""
    annex = label.annex
    place = annex.compare_next[0][0] if annex.compare_next else annex.compare_from or annex.unequal_from
    return members.noted(label, compare_from=1, compare_next=((place, _END), (1, place)) if place > 1 else ())


def _before_full_copy(label: Label, wwid: str) -> Label:
    is_pair = members.legs(label) - set(label.leaving) == {wwid, *best_first(label)[:1]}
    return members.known_equal(label) if is_pair else _all_due(label)


def filling(label: Label, wwid: str) -> Label:
    """Returns the label with which the fill of a blank leg begins or continues."""
    is_new = wwid in members.having(label, BLANK) and wwid not in label.annex.filled
    return members.filled(_before_full_copy(label, wwid), wwid, 0) if is_new else label


def returning(label: Label, wwid: str, unix_s: float) -> Label:
    """Returns the label with which md's copy to this leg begins.

    Only marked chunks are copied and verified. Nothing marks what another program did to the disk while it was away,
    or a backup that has a recent label beside older data. Such a leg is therefore compared completely afterwards."""
    state, annex = members.of(label)[wwid].state, label.annex
    after = members.changed(label, [wwid], state=COPYING)
    if state == BLANK:
        return members.noted(after, unequal_from=1) if wwid in annex.filled else _before_full_copy(after, wwid)
    if state == STALE and 0 <= unix_s - annex.data_unix_s.get(wwid, 0) < CONTINUOUS_S:
        return after
    returned = {leg: then_s for leg, then_s in annex.returned_unix_s.items() if leg in label.wwids}
    return members.noted(_all_due(after), returned_unix_s=returned | {wwid: int(unix_s)})


def noted(label: Label, differing_bytes: int, offsets: Sequence[int], near: Collection[str]) -> Label:
    """The suspect stays the same until the legs are equal again, so that clients keep reading the same data."""
    suspect = label.annex.suspect if suspect_of(label) else _suspect(label, near)
    return members.noted(label, differing_bytes=differing_bytes, differing_at=tuple(offsets), suspect=suspect)


def overwriting(label: Label, wwid: str) -> Label:
    """Returns the label after the order to overwrite one of two legs that differ. It keeps a last complete leg."""
    is_possible = label.annex.differing_bytes and members.having(label, COMPLETE) - {wwid}
    return members.changed(label, [wwid], state=BLANK) if is_possible else label


def _suspect(label: Label, near: Collection[str]) -> tuple[str, str]:
    legs, annex = sorted(members.legs(label)), label.annex
    if len(returned := [wwid for wwid in legs if wwid in annex.returned_unix_s]) == 1:
        when = datetime.fromtimestamp(min(abs(annex.returned_unix_s[returned[0]]), 1 << 36), UTC)
        return returned[0], f"it was away until {when:%Y-%m-%d %H:%M} UTC, and then got only a partial copy"
    if len(failed := [wwid for wwid in legs if wwid in annex.faults]) == 1:
        return failed[0], f"it was dropped recently ({annex.faults[failed[0]].reason})"
    unread = max(legs, key=lambda wwid: (wwid not in near, wwid))
    return unread, "clients read the other leg, but nothing shows which one is right"
