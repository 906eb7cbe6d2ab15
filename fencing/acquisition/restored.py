"""Detects a LUN of an LVM or md set that was restored to an earlier state, for example from an array snapshot.

Different epochs alone do not show that, since an interrupted acquisition leaves them too. So each label has a `round`.
An owner writes round 0 of its epoch to every LUN, then round 1 to every LUN, and so on. It begins a round only after
every LUN has the previous one. A label of round r > 0 therefore proves that all LUNs had its epoch and round r - 1, and
a LUN that shows less has gone back. Snapshots of all LUNs from one instant satisfy the rule.

An acquisition writes rounds 0 and 1. The owner adds a round every `ROUND_EVERY_S`, and two when it stops the volume.
A label of 0.1.0 has round 0, which proves nothing.

A new epoch on a mixed set, as `hactl volume stop` may write it, would erase the evidence. The restored LUNs get the
round `RESTORED` first, and keep it until an administrator accepts the restore.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial

from fencing.acquisition.handle import Handle, label_of, read_labels, write_copy
from fencing.acquisition.ownership import Lost
from fencing.acquisition.spread import Spread
from fencing.acquisition.timing import Stopwatch
from fencing.errors import LabelError, LabelProblem, LostRace, some
from fencing.label import COPIES, MIRROR, RESTORED, FoundLabel, Label, recency
from fencing.port import Lun

ROUND_EVERY_S = 4.0
Found = Mapping[str, FoundLabel | None]


def has_rounds(label: Label) -> bool:
    """A mirror with a witness has its own rule (`mirror/members.py`)."""
    return len(label.wwids) > 1 and label.stack != MIRROR


def restored(found: Found, again: Found | None = None) -> tuple[str, ...]:
    """The WWIDs of the LUNs that went back. `again` is a later reading, for labels that an owner may be writing."""
    labels = {wwid: each.label for wwid, each in found.items() if each}
    newest = max(labels.values(), key=recency, default=None)
    if newest is None or not has_rounds(newest):
        return ()
    later = {wwid: each.label for wwid, each in (again or found).items() if each and wwid in newest.wwids}
    return tuple(sorted(wwid for wwid, label in later.items() if _went_back(label, newest)))


def _went_back(label: Label, newest: Label) -> bool:
    if label.round == RESTORED:
        return True
    if newest.round in (0, RESTORED):
        return False
    if label.seq == 0 and label.epoch == newest.epoch:  # it joins, and only the next owner takes it (`set_change.py`)
        return False
    return (label.epoch, label.round) < (newest.epoch, newest.round - 1)


def refuse_restored(label: Label, found: Found, luns: Sequence[Lun], spread: Spread) -> None:
    """Raises LabelError if some LUNs went back. `label` is the newest of `found`."""
    if restored(found) and (wwids := restored(found, read_labels(luns, spread, Stopwatch(lambda: 0.0)))):
        name = label.volume
        raise LabelError(
            f"{some(wwids)} has older data than its other LUNs (restored from a snapshot?)",
            device=f"volume {name}",
            problem=LabelProblem.RESTORED,
            next_action="undo the restore, or restore all LUNs from one consistent snapshot. To use the LUNs as they "
            f"are, run `hactl volume stop {name}` and `hactl volume accept-restore {name}`",
        )


def accept(handle: Handle, wwids: Collection[str]) -> None:
    """Removes the mark from restored LUNs. The caller has just written the handle's epoch to all LUNs (`stamp`)."""
    for lun in handle.luns:
        for slot in range(COPIES) if lun.wwid in wwids else ():
            write_copy(lun, replace(label_of(handle), round=1), slot)


def next_round(handle: Handle, spread: Spread) -> None:
    """Writes the next round to every LUN, or completes one that was interrupted. Nothing else in the labels changes.

    LostRace if a LUN was restored under its owner: the handle is lost then. PortError if a LUN does not answer.
    """
    label = handle.label
    if handle.lost or label is None or not has_rounds(label):
        return
    luns = [lun for lun in handle.luns if lun.wwid in label.wwids]
    found = {wwid: each for wwid, each in read_labels(luns, spread, Stopwatch(lambda: 0.0)).items() if each}
    if len(found) < len(luns) or any(each.label.epoch > handle.epoch for each in found.values()):
        raise LostRace("its labels no longer belong to this node", device=luns[0].wwid)
    if wwids := restored(found) or [wwid for wwid, each in found.items() if each.label.epoch < handle.epoch]:
        handle.lost = Lost(rival=None, reason="the LUN was restored to an earlier state while in use", device=wwids[0])
        raise LostRace(handle.lost.reason, device=wwids[0])
    number = min(each.label.round for each in found.values()) + 1

    def write(lun: Lun) -> None:
        write_copy(lun, replace(found[lun.wwid].label, round=number), found[lun.wwid].next_slot)

    spread([partial(write, lun) for lun in luns if found[lun.wwid].label.round != number])
