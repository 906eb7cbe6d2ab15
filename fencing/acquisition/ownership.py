"""Who may own one device, and the next step towards owning it. Pure.

The device decides between nodes: of several PREEMPTs of one holder, and of several RESERVEs, it carries out one only.
Epochs give the order: a higher epoch beats a lower one, whichever came first. With that, two rules are enough for a
device to have one owner at most:

1. No step removes a registration with a higher epoch, nor the holder if its epoch is the same.
2. `Done` is what the device shows, not what a command reported: one key is registered, it is ours, and it holds the
   reservation, which is of the one type that we use.

`plan` is called again after every command, and looks only at what the device shows now. So a command that got lost,
that was carried out twice, or whose answer got lost needs no rule of its own. All that `plan` must know of the past is
`entered`: whether this attempt has registered its key before. If the key is gone then, another node removed it, and it
must never come back.

A node that lost takes its own registration back, but not while it holds the reservation: that would open the disk to
the writes of every earlier owner. It keeps the reservation, without serving, until the winner preempts it.

An owner keeps looking at its devices, and removes whoever is registered beside it (`strays`). Every registrant may
write, and a REGISTER may be carried out long after its sender gave up or was fenced (`devices/multipath.py`, "Late
commands"). A newer key is left alone (rule 1), since it may belong to a takeover under way, unless it stays and takes
nothing over.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass

from fencing.model import OUR_TYPE, Key, ReservationState

ALL_OTHERS = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Register:
    """Register the wanted key on this nexus, over whatever key it has from before. Its epoch must be on stable storage
    BEFORE."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reserve:
    """Take the reservation, which nobody holds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Preempt:
    """Remove the victim and abort its commands; take over the reservation if it was the holder."""

    victim: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Unregister:
    """Take the wanted key back: this attempt lost, and does not hold the reservation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Done:
    """Nobody else can write the device."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lost:
    """Another node has a newer right, or was first; `rival` is its key, None if it is not registered any more."""

    rival: int | None
    reason: str
    device: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Foreign:
    """Keys or a kind of reservation that this cluster does not make."""

    keys: tuple[int, ...]
    reason: str


Action = Register | Reserve | Preempt | Unregister
Step = Action | Done | Lost | Foreign


def plan(
    observed: ReservationState, wanted: Key, *, entered: bool, force: bool = False, limit: int | None = None
) -> Step:
    """The next step towards owning the device with the key `wanted`, whose epoch this node never used before.

    `entered`: this attempt has registered `wanted` already. `force` treats foreign registrations like old ones. `limit`
    is the highest epoch of a holder that may be replaced (`witness.py`); None: any lower than the wanted one.
    """
    registered = wanted.value in observed.keys
    holding = wanted.value in observed.holders
    refusal = _foreign(observed, wanted, force) or _outranked(observed, wanted, limit)
    if refusal is not None:
        return Unregister() if registered and not holding else refusal
    if not registered:
        return Lost(rival=None, reason="this node's registration was removed") if entered else Register()
    if observed.type is None:
        return Reserve()
    if observed.type.all_registrants:
        return Preempt(victim=ALL_OTHERS)
    if not holding:
        return Preempt(victim=observed.holders[0])
    others = [key for key in observed.keys if key != wanted.value]
    if others:
        return Preempt(victim=others[0])
    if not observed.exclusive_to(wanted.value):
        return Lost(rival=None, reason=f"this node holds a reservation of type {observed.type.name}")
    return Done()


def strays(observed: ReservationState, owner: Key, lasting: Container[int] = ()) -> tuple[int, ...]:
    """Keys of this cluster that an owner removes beside its own. `lasting`: those that have been there for longer than
    any takeover takes from its register to its preempt."""
    return tuple(
        value
        for value, key in ((value, Key.parse(value)) for value in observed.keys if value != owner.value)
        if key.belongs_to(owner.cluster_tag) and (key.epoch <= owner.epoch or value in lasting)
    )


def foreign_keys(keys: Iterable[int], cluster_tag: int) -> tuple[int, ...]:
    """Those keys that no node of this cluster made."""
    return tuple(key for key in keys if not Key.parse(key).belongs_to(cluster_tag))


def next_epoch(seen: Iterable[int], *, cluster_tag: int, floor: int) -> int:
    """One more than every known epoch: `floor` (the labels, this node's record) and those of our keys on the devices.

    ValueError when the 32 bits are used up.
    """
    ours = (key for key in map(Key.parse, seen) if key.belongs_to(cluster_tag))
    epoch = max([floor, *(key.epoch for key in ours)]) + 1
    return Key(cluster_tag=cluster_tag, node=1, epoch=epoch).epoch


def _foreign(observed: ReservationState, wanted: Key, force: bool) -> Foreign | None:
    if observed.type is not None and not observed.holders:
        return Foreign(keys=(), reason="a reservation without a registered holder, which no command can take over")
    if force:
        return None
    keys = foreign_keys(observed.keys, wanted.cluster_tag)
    if keys:
        return Foreign(keys=keys, reason="keys that this cluster did not create")
    if observed.type is not None and observed.type is not OUR_TYPE:
        return Foreign(keys=observed.holders, reason=f"a reservation of type {observed.type.name}")
    return None


def _outranked(observed: ReservationState, wanted: Key, limit: int | None) -> Lost | None:
    for value in observed.keys:
        key = Key.parse(value)
        if value == wanted.value or not key.belongs_to(wanted.cluster_tag):
            continue
        holds = value in observed.holders
        if limit is not None:
            # between claims of a witness the holder was first; a key that is only registered is no claim yet
            if key.epoch > limit and holds:
                return Lost(rival=value, reason=f"node {key.node} claimed it with epoch {key.epoch}, beyond {limit}")
        elif key.epoch > wanted.epoch:
            return Lost(rival=value, reason=f"node {key.node} has the newer epoch {key.epoch}")
        elif key.epoch == wanted.epoch and holds:
            return Lost(rival=value, reason=f"node {key.node} acquired it first, with the same epoch")
    return None
