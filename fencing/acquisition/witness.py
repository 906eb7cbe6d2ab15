"""Claiming a LUN of the witness: an acquisition that is a compare-and-swap. Pure.

`acquire` takes a volume from whoever owns it, because the higher epoch wins. A claim must not: it succeeds only on a
device whose epoch is not beyond the expected one, and of two claims that start from the same epoch one succeeds. What
is compared and swapped is the holder of the reservation. PREEMPT names the key that it replaces, RESERVE succeeds only
while there is none, and the holder's own REGISTER keeps the reservation; so no other claim fits between a claim's look
at the device and its next command. The label follows, so that a device that lost its reservations (a target without
APTPL) still shows the newest claim.

1. `survey` every LUN: the newest claim on it (label and holder), and whose it is.
2. One new epoch for all of them, beyond every epoch seen, is saved in this node's record before any device gets it.
3. `take` one after the other. The claim has won with more than half of them (`tally`).

A claim that lost a device holds nothing there. One that lost most of them and won some leaves those as they
are: their new epoch names its owner, and the others cannot expect it until that node has reported it.

The functions block, each on one device; `hactl/cluster/witness.py` puts them on threads.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Literal

from fencing.acquisition.acquire import Contest, stamp_one, survey_state
from fencing.acquisition.handle import Handle
from fencing.acquisition.timing import Clock, Stopwatch
from fencing.errors import LabelError, LabelProblem, LostRace
from fencing.label import Label
from fencing.model import OUR_TYPE, Identity, Key, ReservationState
from fencing.port import Lun

WITNESS_FS = "witness"
"""The file system in the label of a witness LUN."""
NOBODY = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The newest claim on one LUN: its epoch, and the number of the node that owns it, NOBODY after formatting."""

    epoch: int
    owner: int
    highest: int
    """The highest epoch of any key or label there: a new one must be beyond it."""
    label: Label


Outcome = Literal["won", "lost", "unknown"]


def is_witness(label: Label) -> bool:
    """Is this the label of a witness LUN, and not of a volume?"""
    return label.fstype == WITNESS_FS


def survey(lun: Lun, identity: Identity, numbers: Mapping[str, int]) -> Standing:
    """Who claimed this LUN last. `numbers`: node name -> number. Changes nothing.

    LabelError if it is no witness of this cluster; otherwise the errors of `acquire`.
    """
    found = lun.labels.read()
    state = survey_state(lun, identity)
    label = None if found is None else found.label
    if label is None or not is_witness(label):
        what = "it has no hactl label" if label is None else f"it belongs to volume {label.volume}"
        raise LabelError(
            what,
            device=lun.wwid,
            problem=LabelProblem.BLANK,
            next_action="make it a quorum witness with `hactl witness add`",
        )
    if label.cluster_uuid != identity.cluster_uuid:
        raise LabelError(
            f'it belongs to cluster "{label.cluster_name}"',
            device=lun.wwid,
            problem=LabelProblem.WRONG_CLUSTER,
            next_action="check whether this node should have access to this disk",
        )
    ours = [key for key in map(Key.parse, state.keys) if key.belongs_to(identity.tag)]
    highest = max([label.epoch, *(key.epoch for key in ours)])
    holders = [key for key in ours if key.value in state.holders]
    if holders and holders[0].epoch > label.epoch:
        return Standing(epoch=holders[0].epoch, owner=holders[0].node, highest=highest, label=label)
    if not label.owner:
        return Standing(epoch=label.epoch, owner=NOBODY, highest=highest, label=label)
    if label.owner not in numbers:
        raise LabelError(
            f"it was last claimed by node {label.owner}, which is not in the configuration",
            device=lun.wwid,
            problem=LabelProblem.WRONG_SET,
            next_action="make sure that node is powered off, then run `hactl witness add --force`",
        )
    return Standing(epoch=label.epoch, owner=numbers[label.owner], highest=highest, label=label)


def may_take(standing: Standing, expected: int | None, me: int, *, forced: bool) -> bool:
    """The comparison. None: nothing is expected of this LUN."""
    return forced or standing.owner == me or (expected is not None and standing.epoch <= expected)


def take(lun: Lun, standing: Standing, identity: Identity, epoch: int, clock: Clock) -> None:
    """The swap: from `standing`, which `may_take` allowed, to the key of `epoch`, which is saved in this node's record.

    LostRace: another claim was first. PortError: it was read back as far as the device answers, and the device is not
    this node's. After both it can be called again with what `survey` returns then.
    """
    stopwatch = Stopwatch(clock)
    handle = Handle(key=identity.key(epoch), luns=(lun,), label=None)
    Contest(lun, handle, stopwatch, force=False, limit=standing.epoch).run()
    label = replace(standing.label, epoch=epoch, owner=identity.node_name, seq=standing.label.seq + 1)
    stamp_one(lun, label, standing.epoch, stopwatch)
    if not holds(lun.port.read(), handle.key):
        raise LostRace("another node took the quorum witness while this node was claiming it", device=lun.wwid)


def holds(state: ReservationState, key: Key) -> bool:
    """Does the claim with that key hold this device? Once lost, it never comes back."""
    return state.type is OUR_TYPE and key.value in state.keys and state.holders == (key.value,)


def tally(luns: int, *, taken: int, lost: int) -> Outcome:
    """The outcome of a claim on `luns` LUNs."""
    if 2 * taken > luns:
        return "won"
    return "lost" if 2 * lost > luns else "unknown"
