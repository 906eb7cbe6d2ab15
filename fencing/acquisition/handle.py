"""The right to write a volume over all its devices: is it still good, how is it used, how does it end?

A handle is one key, registered for one acquisition (acquire.py) and never again. One handle at most is good, and one
that is lost never becomes good again. The devices see to the first; the second holds because every acquisition has a
new epoch, and so a new key.

All functions block, and belong on the volume's worker thread.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from fencing.acquisition.ownership import Lost, strays
from fencing.acquisition.spread import Spread, in_turn
from fencing.acquisition.timing import StepTime, Stopwatch
from fencing.errors import (
    InvariantBroken,
    LabelError,
    LabelProblem,
    LostRace,
    NoEffect,
    NotDelivered,
    OutcomeUnknown,
    PortError,
    Refused,
    is_shortage,
    some,
)
from fencing.label import ADOPTED, FoundLabel, Label, newest_label
from fencing.model import OUR_TYPE, Identity, Key, ReservationState, show_key
from fencing.port import Lun, evict

REPEATS_MAX = 3
"""Attempts at one step on a device. If it is still needed then, it has no effect there."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Good:
    """Every device of the set shows that this handle's key holds it.

    `strangers` are other keys that are registered: they may write, too (`expel`).
    """

    strangers: tuple[int, ...] = ()


@dataclass(slots=True, kw_only=True, eq=False)
class Handle:
    """The right to write a volume, from one acquisition; `lost` is why it ended.

    `timings` is how long each step of the acquisition took; `spread` runs what is done to all devices.
    `unaborted` is set if a device refused PREEMPT AND ABORT, and accepted PREEMPT.
    """

    key: Key
    luns: tuple[Lun, ...]
    label: Label | None
    spread: Spread = in_turn
    lost: Lost | None = None
    timings: list[StepTime] = field(default_factory=list)
    unaborted: bool = False

    @property
    def epoch(self) -> int:
        return self.key.epoch


def verify(handle: Handle) -> Good | Lost:
    """One cheap read per device. PortError: a device was silent, and no other shows that the handle is lost."""
    if handle.lost:
        return handle.lost
    silent: list[PortError] = []
    strangers: set[int] = set()
    losses: dict[str, Lost] = {}

    def look(lun: Lun) -> None:
        try:
            state = lun.port.read()
            loss = _loss(lun, state, handle.key) or _unregistered(lun, handle.key)
        except PortError as error:
            silent.append(error)
            return
        strangers.update(key for key in state.keys if key != handle.key.value)
        if loss is not None:
            losses[lun.wwid] = loss

    handle.spread([partial(look, lun) for lun in handle.luns])
    if losses:
        handle.lost = losses[min(losses)]
        return handle.lost
    if silent:
        raise min(silent, key=is_shortage)  # a device that is silent counts before one that was not asked
    return Good(strangers=tuple(sorted(strangers)))


def _loss(lun: Lun, state: ReservationState, key: Key) -> Lost | None:
    rival = next((holder for holder in state.holders if holder != key.value), None)
    if not state.registrants:
        forgot = "nor is any other: the device lost its reservations (power loss?), or they were cleared"
        return Lost(rival=None, reason=f"my key is not registered any more, {forgot}", device=lun.wwid)
    if key.value not in state.keys:
        return Lost(rival=rival, reason="my key is not registered any more", device=lun.wwid)
    if key.value not in state.holders:
        return Lost(rival=rival, reason="this node's key no longer holds the reservation", device=lun.wwid)
    if state.type is not OUR_TYPE:
        return Lost(rival=None, reason=f"the reservation changed to {state.describe()}", device=lun.wwid)
    return None


def _unregistered(lun: Lun, key: Key) -> Lost | None:
    if lun.port.confirm(key.value):
        return None
    reason = "this node's path is no longer registered, perhaps after a new login"
    return Lost(rival=None, reason=reason, device=lun.wwid)


def must_be_good(handle: Handle) -> None:
    """`verify`, with LostRace instead of Lost."""
    verdict = verify(handle)
    if isinstance(verdict, Lost):
        raise LostRace(verdict.reason, device=verdict.device)


def expel(handle: Handle, lasting: Container[int] = ()) -> tuple[int, ...]:
    """Remove every stray registration (`ownership.strays`) beside the owner's, and abort its commands if the
    device can. Returns the keys.

    PortError if one may still be there: then another node may write, and the volume must not be served.
    """
    removed: set[int] = set()
    for lun in handle.luns:
        for _ in range(REPEATS_MAX):
            found = strays(lun.port.read(), handle.key, lasting)
            if not found:
                break
            removed.update(found)
            for key in found:
                with suppress(Refused):  # it went by itself, or this handle was lost meanwhile
                    evict(lun.port, handle.key.value, key)
        else:
            raise NoEffect(
                f"{', '.join(map(show_key, found))} can write in addition to the owner, and preempting it has no "
                "effect",
                device=lun.port.device,
                operation="preempt",
                own_key=handle.key.value,
            )
    return tuple(sorted(removed))


def adopt(luns: Sequence[Lun], identity: Identity, key: Key, spread: Spread = in_turn) -> Handle:
    """The handle that this node holds already, by its record of this boot (after a restart of hactld). Changes nothing.

    LostRace if a device or a label shows otherwise.
    """
    if not key.belongs_to(identity.tag) or key.node != identity.node:
        raise ValueError(f"{key} is not a key of this node")
    ordered = in_order(luns)
    label = newest_label(read_labels(ordered, spread, Stopwatch(lambda: 0.0)), identity)
    if label.epoch != key.epoch or label.owner != identity.node_name:
        what = f'the label names "{label.owner}" with epoch {label.epoch} as owner'
        raise LostRace(what, device=ordered[0].wwid)
    handle = Handle(key=key, luns=ordered, label=label, spread=spread)
    must_be_good(handle)
    return handle


def in_order(luns: Sequence[Lun]) -> tuple[Lun, ...]:
    """By WWID: the same order on every node, so that contenders meet on the first device."""
    ordered = tuple(sorted(luns, key=lambda lun: lun.wwid))
    if not ordered or len({lun.wwid for lun in ordered}) < len(ordered):
        raise ValueError("a volume needs at least one LUN, and no LUN may be listed twice")
    return ordered


# -- labels -----------------------------------------------------------------------------------------------------


def labelled(luns: Sequence[Lun]) -> list[Lun]:
    return [lun for lun in luns if lun.labelled]


def require_data_luns(label: Label, luns: Sequence[Lun]) -> None:
    """Raises LabelError unless the LUNs without a label are exactly the data LUNs that the label names."""
    if {lun.wwid for lun in luns if not lun.labelled} != set(label.data_wwids):
        what = f"the adopted data of volume {label.volume} is on {some(label.data_wwids) or 'no LUN'}"
        raise LabelError(what, device=label.wwids[0], problem=LabelProblem.WRONG_SET)


def unfinished(label: Label) -> bool:
    """Returns whether an adoption wrote this label, and has not offered the volume to the nodes (`adoption.py`)."""
    return label.stack == ADOPTED and label.wanted == "stopped" and not label.owner


def refuse_unfinished(label: Label) -> None:
    """Raises LabelError for an unfinished adoption, because reserving its data LUNs would fence the old server."""
    if unfinished(label):
        what = f"the adoption of volume {label.volume} is not finished, so the old server may still be using its data"
        raise LabelError(what, device=label.wwids[0], problem=LabelProblem.UNFINISHED)


def read_labels(luns: Sequence[Lun], spread: Spread, stopwatch: Stopwatch) -> dict[str, FoundLabel | None]:
    """By WWID, in the order of `luns`, of those that carry a label."""
    luns = labelled(luns)
    found: dict[str, FoundLabel | None] = dict.fromkeys(lun.wwid for lun in luns)

    def read(lun: Lun) -> None:
        found[lun.wwid] = stopwatch.time(lun.wwid, "label read", lun.labels.read)

    spread([partial(read, lun) for lun in luns])
    return found


def update_label(handle: Handle, change: Callable[[Label], Label]) -> Label:
    """Change what the volume records about itself, as its owner. Epoch, owner and seq are not the caller's to change.

    LostRace if the handle is lost; nothing is written then. One copy on each device is written: the other keeps what
    was before, of the same epoch. A device that is not in the set any more keeps both.
    """
    label = label_of(handle)
    changed = replace(change(label), epoch=label.epoch, owner=label.owner, seq=label.seq + 1)
    must_be_good(handle)

    def rewrite(lun: Lun) -> None:
        found = lun.labels.read()
        if found is None or found.label.epoch != handle.epoch:
            raise InvariantBroken("the label changed while this node owned the volume", device=lun.wwid)
        write_copy(lun, replace(changed, round=found.label.round), found.next_slot)

    handle.label = replace(label, seq=changed.seq)  # if this fails on some devices, the next one is newer everywhere
    handle.spread([partial(rewrite, lun) for lun in handle.luns if lun.wwid in changed.wwids])
    handle.label = changed
    return changed


def label_of(handle: Handle) -> Label:
    if handle.label is None:
        raise ValueError("the handle has no label yet")
    return handle.label


def write_copy(lun: Lun, label: Label, slot: int) -> None:
    """Write one copy until reading shows it. Writing it again is harmless: only the owner can write there."""
    label = label.on(lun.wwid)
    failure: PortError | None = None
    for _ in range(REPEATS_MAX):
        try:
            lun.labels.write(label, slot)
        except Refused as error:
            raise LostRace(f"the device refuses the label write: {error.what}", device=lun.wwid) from error
        except (NotDelivered, OutcomeUnknown) as error:
            failure = error
        found = lun.labels.read()
        copy = found.copies[slot] if found else None
        if copy is not None and (copy, copy.round) == (label, label.round):
            return
    raise failure or InvariantBroken("the label that was read back differs from the one written", device=lun.wwid)
