"""Decides when two complete legs must be compared, and which one is suspect if they differ. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import UTC, datetime

from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, COPYING, STALE

CONTINUOUS_S = 10
"""A leg that was out for less time needs no comparison, because its disk cannot have been worked on meanwhile."""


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


def returning(label: Label, wwid: str, unix_s: float) -> Label:
    """Returns the label with which the copy to this leg begins.

    Only marked chunks are copied and verified. Nothing marks what another program did to the disk while it was away,
    or a backup that has a recent label beside older data. Such a leg is therefore compared completely afterwards."""
    state, annex = members.of(label)[wwid].state, label.annex
    after = members.changed(label, [wwid], state=COPYING)
    if state == BLANK:
        is_pair = members.legs(label) - set(label.leaving) == {wwid, *best_first(label)[:1]}
        return members.known_equal(after) if is_pair else members.noted(after, compare_from=1)
    if state == STALE and 0 <= unix_s - annex.data_unix_s.get(wwid, 0) < CONTINUOUS_S:
        return after
    returned = {leg: then_s for leg, then_s in annex.returned_unix_s.items() if leg in label.wwids}
    return members.noted(after, compare_from=1, returned_unix_s=returned | {wwid: int(unix_s)})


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
