"""Cancels a change of the LUNs of a mirror with a witness. Pure.

No vote changes here (Q5 of `fencing/mirror/quorum.py`). A LUN that is still `joining` has no vote and no data, and is
dropped at once. A new leg that has a vote becomes `leaving` instead of the old one, and the keeper removes it.
"""

from __future__ import annotations

from dataclasses import replace

from fencing.label import MIRROR, Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, COPYING, STALE, WITNESS
from hactl.errors import RequestRefused

_BEST_FIRST = (COMPLETE, STALE, COPYING, BLANK, WITNESS)


def withdrawn(label: Label) -> tuple[str, ...]:
    """The LUNs that leave if the change is cancelled; none if LUNs are only being released. RequestRefused if it is too
    late."""
    name, old = label.volume, set(label.leaving)
    if label.joining:
        if len(label.wwids) - len(label.joining) == 2:
            raise RequestRefused(f"volume {name} is already a mirror: `hactl volume remove-leg` reverses that")
        return label.joining
    staying = members.legs(label) - old
    if label.stack == MIRROR and len(staying) < 2:
        raise RequestRefused(f"the leg of volume {name} is already removed: `hactl volume add-leg` reverses that")
    if not old & members.having(label, COMPLETE):
        return ()
    # The label does not say which of the legs that stay is the new one. That one is never stale before it is complete.
    unfinished = staying & members.having(label, BLANK, COPYING)
    if len(unfinished) != 1:
        why = "two of its legs are incomplete" if unfinished else "its new leg already has a complete copy"
        raise RequestRefused(f"volume {name}: {why}. Let the change finish, or use `hactl volume replace-lun`")
    return tuple(unfinished)


def cancelled(label: Label) -> Label:
    """The label after the cancellation. Applying this to the result changes nothing."""
    new = withdrawn(label)
    if not new:
        return label
    if not label.joining:
        leaving = set(label.leaving) - {min(members.having(label, COMPLETE).intersection(label.leaving))}
        return replace(label, leaving=tuple(sorted({*leaving, *new})))
    after = members.planned(label, {}, new)
    if len(after.wwids) == 1:
        return members.plain(after, after.wwids[0])
    # Of those that were to leave, as many stay as two legs and a witness need.
    states = members.of(after)
    order = sorted(after.wwids, key=lambda wwid: (wwid in after.leaving, _BEST_FIRST.index(states[wwid].state)))
    legs, witnesses = ([wwid for wwid in order if (states[wwid].state == WITNESS) is kind] for kind in (False, True))
    return replace(after, leaving=tuple(sorted((*legs[2:], *witnesses[1:]))))
