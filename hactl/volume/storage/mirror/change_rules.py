"""Decides which changes of a mirror with a witness are possible, and how they are cancelled. Pure.

A cancellation changes no vote (Q5 of `fencing/mirror/quorum.py`). A LUN that is still `joining` has no vote and no
data, and is dropped at once. A new leg with a vote becomes `leaving` instead of the old one, and the keeper removes it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from fencing.errors import some
from fencing.label import MIRROR, Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, COPYING, STALE, WITNESS
from hactl.errors import RequestRefused
from hactl.protocol.changes import TuneMirror

_BEST_FIRST = (COMPLETE, STALE, COPYING, BLANK, WITNESS)
DATA_BYTES_MAX = 500 << 40
"""A small bitmap cannot describe more."""


class LegSize(NamedTuple):
    disk_bytes: int
    data_bytes: int
    """The room for the file system on that disk."""


def require_possible(label: Label, new: Sequence[str], old: str) -> None:
    name, complete = label.volume, members.having(label, COMPLETE)
    if not old and (label.stack or len(set(new)) != 2):
        raise RequestRefused("only a volume on one LUN can become a mirror, by adding a leg and a mirror witness")
    if old and old not in (label.wwids if new else members.legs(label)):
        raise RequestRefused(f"{old} is not a {'LUN' if new else 'leg'} of {name}: see `hactl volume show {name}`")
    if known := [wwid for wwid in new if wwid in (*label.wwids, *label.loose)]:
        raise RequestRefused(f"{some(known)} already belongs to volume {name}")
    # A change that is stuck on a failing LUN continues when that LUN is replaced or removed.
    if (label.joining or label.leaving) and (old in complete or old in label.leaving):
        raise RequestRefused(under_way(name))
    if not new and not complete - {old, *label.leaving}:
        raise RequestRefused(f"no other leg of volume {name} is complete. Nothing was changed")


def under_way(name: str) -> str:
    return (
        f"another change of the LUNs of volume {name} is in progress; see `hactl status`, or run `hactl volume "
        f"cancel-change {name}`"
    )


def busy(name: str) -> str:
    return f"the legs of volume {name} are being synchronized or compared: try again later. Nothing was changed"


def require_complete(label: Label) -> None:
    """Raises RequestRefused unless the mirror has two complete legs, and no change is in progress."""
    if label.joining or label.leaving or len(members.legs(label)) < 2:
        raise RequestRefused(under_way(label.volume))
    if lacking := sorted(members.legs(label) - members.having(label, COMPLETE)):
        raise RequestRefused(
            f"the leg {some(lacking)} of volume {label.volume} is not complete: see `hactl status`. Nothing was changed"
        )


def grown(legs: Mapping[str, LegSize], label: Label) -> Label:
    """Returns the label of a mirror that fills its smaller leg. RequestRefused if only the other leg has grown."""
    require_complete(label)
    name, room = label.volume, min(leg.data_bytes for leg in legs.values())
    enlarged = {wwid for wwid, leg in legs.items() if leg.disk_bytes > label.size_of(wwid)}
    if room <= label.data_bytes:
        if enlarged and (small := [wwid for wwid in sorted(legs.keys() - enlarged) if legs[wwid].data_bytes == room]):
            raise RequestRefused(
                f"the leg {some(small)} of volume {name} has not grown: enlarge it, too. Nothing was changed"
            )
        return label
    if room > DATA_BYTES_MAX:
        raise RequestRefused(f"a mirror can hold at most {DATA_BYTES_MAX >> 40} TiB. Nothing was changed")
    for wwid, leg in legs.items():
        label = members.changed(label, [wwid], size=leg.disk_bytes)
    return replace(label, data_bytes=room)


def tuned(request: TuneMirror, label: Label) -> Label:
    if label.stack != MIRROR or not request.sites.keys() <= members.legs(label):
        raise RequestRefused(f"that LUN is not a leg of a mirror: see `hactl volume show {label.volume}`")
    for wwid, site in request.sites.items():
        label = members.changed(label, [wwid], site=site)
    return replace(
        label,
        copy_mb_s=request.copy_mb_s or label.copy_mb_s,
        leg_deadline_s=request.leg_deadline_s or label.leg_deadline_s,
        compare_days=label.compare_days if request.compare_days is None else request.compare_days,
    )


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


def withdrawn_voters(label: Label) -> tuple[str, ...]:
    """The incomplete legs that already have a vote, and that a cancellation would remove."""
    return withdrawn(label) if label.stack == MIRROR and not label.joining else ()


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
