"""Taking a volume: fence the previous owner on every device, then write the new epoch into the labels.

The key of an acquisition is new: its epoch is higher than every known one, and is saved in this node's record before
any device receives the key.

All contenders begin with the first device, in the order of WWIDs. Only its winner goes on to the others, and takes them
all at the same time (`spread`). That is as safe as one after the other:

1. Each winner of the first device has a higher epoch than the one before. `ownership.plan` ends with `Lost` if anybody
   is registered with a higher epoch or the holder has the same one, and PREEMPT names the lower key that it replaces.
   Of two contenders with the same epoch the device lets one be first; the other never gets beyond the first device.
2. So contenders that meet on any other device have different epochs, and the one with the higher epoch won the first
   device later. Each step there depends only on what that device shows. The lower epoch never removes the higher one,
   and gives up when it sees it; the higher one removes the lower one. Nobody waits for anybody: each device ends with
   the highest epoch that reached it, in whatever order the commands arrive.
3. If a higher epoch wins the first device while the earlier winner is busy with the others, the earlier one may end up
   owning none. It finds out, because its last look at ALL devices, after its last step on any, includes the first one.
   If that look finds the first device its own, no higher epoch had gone on to the others at that moment, and no lower
   one can take a device back (a key that was removed is never registered again): all devices were its own then.
4. A winner that ends anywhere leaves a mixture: its key on some devices, the old owner's on others, perhaps both. Each
   device is held by one of them and closed to everybody older, and the next acquisition begins at the first device with
   a higher epoch.

The order does not cover a late command of a contender that lost; the last look does. Such a command can register a key
beside the owner's (`Good.strangers`), until its sender reads the device and takes it back. It cannot replace a key,
since PREEMPT needs the registration that the owner has just removed. Nor does that node write anything: it has nothing
of the disk in use (`DeviceBusy` otherwise).

The labels are written when all devices are fenced and no write of the previous owner can still be on its way
(`in_flight.py`). They are read once more before that: until it was fenced, the previous owner may have changed them.
Devices refuse label writes from everybody but the owner. An owner that finds its own epoch or a higher one in a label
was too slow, and has lost.

Only the epoch is remembered from one attempt to the next: after any failure, on any node, it is enough to acquire
again. When a call returns or raises, none of its commands is still running.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import assert_never

from fencing.acquisition.handle import (
    REPEATS_MAX,
    Handle,
    in_order,
    label_of,
    labelled,
    must_be_good,
    read_labels,
    refuse_unfinished,
    require_data_luns,
    write_copy,
)
from fencing.acquisition.in_flight import EarlierWrites
from fencing.acquisition.nexus import enter, own_key, refuse_shared
from fencing.acquisition.ownership import (
    Action,
    Done,
    Foreign,
    Lost,
    Preempt,
    Register,
    Reserve,
    Unregister,
    foreign_keys,
    next_epoch,
    plan,
)
from fencing.acquisition.restored import has_rounds, refuse_restored, restored
from fencing.acquisition.spread import Spread, in_turn
from fencing.acquisition.timing import Clock, Stopwatch
from fencing.devices.multipath import MultipathPort
from fencing.errors import (
    DeviceBusy,
    ForeignOwner,
    InvariantBroken,
    LabelError,
    LostRace,
    NoEffect,
    NotDelivered,
    OutcomeUnknown,
    PortError,
    Refused,
)
from fencing.label import COPIES, RESTORED, FoundLabel, Label, age, common_label
from fencing.model import OUR_TYPE, PROBE_EPOCH, Identity, Key, ReservationState
from fencing.port import Lun, evict

Intent = Callable[[int], None]
Settle = Callable[[], None]


def acquire(
    luns: Sequence[Lun],
    identity: Identity,
    *,
    floor: int,
    intent: Intent,
    clock: Clock,
    settle: Settle | None = None,
    force: bool = False,
    spread: Spread = in_turn,
) -> Handle:
    """Take a volume that has a label, over all its devices or not at all.

    `floor` is the highest epoch in this node's durable record. `intent(epoch)` saves the new one there; it is called
    before any device is changed. `settle()` returns when a device must have finished or failed whatever it had begun
    before; it is called only if nothing else shows that (`in_flight.py`), and without it OutcomeUnknown is raised then.
    `spread` runs what may be done at the same time.

    Raises LabelError, DeviceBusy, SharedNexus, ForeignOwner (unless `force`) before anything is changed; LostRace,
    PortError, InvariantBroken also later. It can be called again after any of them.
    """
    ordered, stopwatch = in_order(luns), Stopwatch(clock)
    sizes = {lun.wwid: lun.size_bytes() for lun in ordered}
    found = read_labels(ordered, spread, stopwatch)
    label = common_label(found, identity, sizes)
    refuse_unfinished(label)
    require_data_luns(label, ordered)
    refuse_restored(label, found, ordered, spread)
    handle = fence(
        ordered,
        identity,
        floor=max(floor, label.epoch),
        intent=intent,
        stopwatch=stopwatch,
        force=force,
        spread=spread,
        settle=settle,
        served=label.epoch,
        drained=drained_epoch(found),
    )
    found = read_labels(ordered, spread, stopwatch)
    try:
        label = common_label(found, identity, sizes)
        require_data_luns(label, ordered)
        refuse_restored(label, found, ordered, spread)
    except LabelError:
        _give_back(handle, label, found)
        raise
    stamp(handle, replace(label, epoch=handle.epoch, owner=identity.node_name, seq=label.seq + 1), stopwatch=stopwatch)
    must_be_good(handle)
    return handle


def drained_epoch(found: Mapping[str, FoundLabel | None]) -> int:
    """Returns the epoch that has finished writing according to all these labels, or 0."""
    return min((each.label.drained if each else 0 for each in found.values()), default=0)


def _give_back(handle: Handle, before: Label, found: Mapping[str, FoundLabel | None]) -> None:
    """The devices that left the volume after the labels were read first: nobody would look for a reservation there."""
    labels = [each.label for each in found.values() if each and each.label.volume_uuid == before.volume_uuid]
    members = max(labels, key=age).all_wwids if labels else ()
    for lun in handle.luns:
        if (lun.labelled and found[lun.wwid] is None) or lun.wwid not in members:
            lun.port.clear(handle.key.value)


def fence(
    luns: Sequence[Lun],
    identity: Identity,
    *,
    floor: int,
    intent: Intent,
    stopwatch: Stopwatch,
    force: bool = False,
    spread: Spread = in_turn,
    settle: Settle | None = None,
    served: int | None = None,
    drained: int = 0,
) -> Handle:
    """The part of `acquire` that is about reservations. `served` and `drained`: see `EarlierWrites`."""
    ordered = in_order(luns)
    seen = _survey(ordered, identity, stopwatch, force, spread)
    try:
        epoch = next_epoch(seen, cluster_tag=identity.tag, floor=floor)
    except ValueError as error:
        raise InvariantBroken(f"no epoch is left: {error}", device=ordered[0].wwid) from error
    intent(epoch)
    handle = Handle(key=identity.key(epoch), luns=ordered, label=None, spread=spread, timings=stopwatch.timings)
    first, *others = [Contest(lun, handle, stopwatch, force, served=served, drained=drained) for lun in ordered]
    first.run()
    spread([contest.run for contest in others])
    unsettled = [contest.wwid for contest in (first, *others) if not contest.earlier.over]
    if unsettled:
        stopwatch.time(unsettled[0], "settle", settle or partial(_unsettled, unsettled[0]))
    return handle


def _unsettled(wwid: str) -> None:
    what = "cannot tell whether the previous owner's writes have finished"
    raise OutcomeUnknown(what, device=wwid, operation="preempt")


def _survey(
    luns: Sequence[Lun], identity: Identity, stopwatch: Stopwatch, force: bool, spread: Spread
) -> frozenset[int]:
    """Every key on any device. All are read before any is changed: if one cannot be taken, none is."""
    seen: list[int] = []

    def look(lun: Lun) -> None:
        state = stopwatch.time(lun.wwid, "read", lambda: survey_state(lun, identity, force=force))
        seen.extend(state.keys)

    spread([partial(look, lun) for lun in luns])
    return frozenset(seen)


def survey_state(lun: Lun, identity: Identity, *, force: bool = False) -> ReservationState:
    """Who is registered on a device that may be taken. DeviceBusy, SharedNexus, ForeignOwner (unless `force`),
    PortError."""
    busy = lun.in_use()
    if busy:
        raise DeviceBusy(f"still in use on this node: {busy}", device=lun.wwid)
    state = lun.port.read()
    refuse_shared(lun, state, identity.key(PROBE_EPOCH))
    foreign = foreign_keys(state.keys, identity.tag)
    if foreign and not force:
        raise ForeignOwner(foreign, device=lun.wwid)
    return state


def stamp(handle: Handle, label: Label, *, stopwatch: Stopwatch) -> None:
    """Write a label with the handle's epoch to both copies on every device, and read each back.

    LostRace if a label there is as new as the handle, or if the device refuses the write. A LUN that was restored to an
    earlier state stays recognizable.
    """
    if label.epoch != handle.epoch:
        raise ValueError(f"a label of epoch {label.epoch} under a handle of epoch {handle.epoch}")
    label = replace(label, round=0)
    if has_rounds(label):
        _stamp_set(handle, label, stopwatch)
    else:
        handle.spread([partial(stamp_one, lun, label, label.epoch - 1, stopwatch) for lun in labelled(handle.luns)])
    handle.label = label


def _stamp_set(handle: Handle, label: Label, stopwatch: Stopwatch) -> None:
    """The first copy is round 0 and the second copy round 1 (`restored.py`)."""
    found = read_labels(handle.luns, handle.spread, stopwatch)
    for wwid, each in found.items():
        _refuse_newer(wwid, each, label, label.epoch - 1)
    marked = restored(found)
    whole = set(label.wwids) <= found.keys()

    def write(lun: Lun, copy: int, number: int) -> None:
        slot = ((before.next_slot if (before := found[lun.wwid]) else 0) + copy) % COPIES
        stopwatch.time(lun.wwid, "label write", partial(write_copy, lun, replace(label, round=number), slot))

    for copy in range(COPIES):
        handle.spread([partial(write, lun, copy, RESTORED) for lun in handle.luns if lun.wwid in marked])
    for copy in range(COPIES):
        handle.spread(
            [partial(write, lun, copy, copy if whole else 0) for lun in handle.luns if lun.wwid not in marked]
        )


def _refuse_newer(wwid: str, found: FoundLabel | None, label: Label, newest: int) -> None:
    if found is not None and found.label.epoch > newest:
        raise LostRace(
            f"the label already has epoch {found.label.epoch}; this node has epoch {label.epoch}", device=wwid
        )


def stamp_one(lun: Lun, label: Label, newest: int, stopwatch: Stopwatch) -> None:
    """`newest`: the highest epoch that the label there may have."""
    found = stopwatch.time(lun.wwid, "label read", lun.labels.read)
    _refuse_newer(lun.wwid, found, label, newest)
    first = found.next_slot if found else 0
    for slot in (first, 1 - first):
        stopwatch.time(lun.wwid, "label write", partial(write_copy, lun, label, slot))


def offer(handle: Handle, wanted: str) -> None:
    """The last write when a volume is made: `wanted`, in one copy on one device.

    Any node that reads it may take the volume immediately. If this node does, no fence refuses what is written here. So
    it is written once and never again, and a newer label of the same volume means that it was taken. Otherwise the
    failure is raised.
    """
    lun = labelled(handle.luns)[-1]
    label = label_of(handle).on(lun.wwid)
    label = replace(label, wanted=wanted, seq=label.seq + 1)
    failure: PortError | None = None
    found = lun.labels.read()
    try:
        lun.labels.write(label, found.next_slot if found else 0)
    except (NotDelivered, OutcomeUnknown, Refused) as error:
        failure = error
    found = lun.labels.read()
    if (
        found is None
        or found.label.volume_uuid != label.volume_uuid
        or (found.label.epoch, found.label.seq) < (label.epoch, label.seq)
    ):
        raise failure or InvariantBroken("the label that was read back differs from the one written", device=lun.wwid)
    handle.label = label


def register(lun: Lun, key: int) -> None:
    """Registers the key on every path of this node, without reserving the LUN."""
    if isinstance(lun.port, MultipathPort):
        lun.port.enter(key)
    else:
        enter(lun.port, key)


class Contest:
    """The acquisition of one device: read it, decide (`ownership.plan`), send one command, until it is decided."""

    def __init__(
        self,
        lun: Lun,
        handle: Handle,
        stopwatch: Stopwatch,
        force: bool,
        limit: int | None = None,
        served: int | None = None,
        drained: int = 0,
    ) -> None:
        """`limit`: the highest epoch of a holder that may be replaced; None = any lower than mine. `served` and
        `drained`: see `EarlierWrites`."""
        self.wwid = lun.wwid
        self.earlier = EarlierWrites(handle.key, served, drained)
        self._lun = lun
        self._handle = handle
        self._key = handle.key
        self._stopwatch = stopwatch
        self._force = force
        self._limit = limit
        self._served = served
        self._awaited: set[int] = set()
        self._entered = False
        self._tried: Counter[Action] = Counter()
        self._failure: PortError | None = None
        self._unsure_of_entry: OutcomeUnknown | None = None
        self._unsure = False
        """A command had an unknown outcome, so it may still be carried out."""

    def run(self) -> None:
        while True:
            state = self._observe()
            step = plan(state, self._key, entered=self._entered, force=self._force, limit=self._limit)
            match step:
                case Done():
                    return
                case Lost():
                    if step.rival is None and self._unsure_of_entry:
                        raise self._unsure_of_entry
                    raise LostRace(step.reason, device=self.wwid)
                case Foreign():
                    raise ForeignOwner(step.keys, device=self.wwid, detail=step.reason)
                case Preempt() if self._lun.await_rival and self._may_be_fencing(step.victim):
                    self._awaited.add(step.victim)
                    self._stopwatch.time(self.wwid, "preempt", self._lun.await_rival)
                case Register() | Reserve() | Preempt() | Unregister():
                    self._try(step, state)
                case _ as unreachable:
                    assert_never(unreachable)

    def _may_be_fencing(self, victim: int) -> bool:
        """A node whose epoch is not in the label yet may have a command running. It reads before its next one, and
        gives up when it sees this node's key, so one wait is enough."""
        rival = Key.parse(victim)
        if self._served is None or victim in self._awaited or not rival.belongs_to(self._key.cluster_tag):
            return False
        return rival.node != self._key.node and rival.epoch > self._served

    def _observe(self) -> ReservationState:
        for attempt in range(1, REPEATS_MAX + 1):
            try:
                state = self._stopwatch.time(self.wwid, "read", self._lun.port.read)
            except NotDelivered:
                if attempt == REPEATS_MAX:
                    raise
            else:
                break
        self.earlier.saw(state)
        self._entered = self._entered or self._key.value in state.keys
        return state

    def _try(self, step: Action, state: ReservationState) -> None:
        """Carry out one step. Its failure is not raised: what the device shows next decides."""
        self._tried[step] += 1
        if self._tried[step] > REPEATS_MAX:
            self._withdraw(state)
            raise self._failure or self._no_effect(step, state)
        self._failure = None
        try:
            self._stopwatch.time(self.wwid, type(step).__name__.lower(), lambda: self._act(step, state))
        except (NotDelivered, Refused) as error:
            self._failure = error
            return
        except OutcomeUnknown as error:
            self._failure, self._unsure = error, True
            if isinstance(step, Register):
                self._unsure_of_entry = error
            if isinstance(step, Preempt):
                self.earlier.preempted(answered=False)
        # also after an unknown outcome: a key that may have been registered must not come back
        self._entered = self._entered or isinstance(step, Register)

    def _withdraw(self, state: ReservationState) -> None:
        """Removes the key of an attempt that gives up. A key that holds the reservation, or may get it through a late
        command, must stay: without it the device would be open to every host."""
        key = self._key.value
        if key in state.keys and key not in state.holders and not self._unsure:
            with suppress(PortError):  # The next acquisition preempts it.
                self._lun.port.register(key, 0)

    def _act(self, step: Action, state: ReservationState) -> None:
        port, key = self._lun.port, self._key.value
        match step:
            case Register() if self._lun.nexus:
                refuse_shared(self._lun, state, self._key)
                port.register(own_key(state, self._lun.nexus), key)
            case Register():
                self._enter()
            case Reserve():
                port.reserve(key, OUR_TYPE)
            case Preempt():
                # LIO takes this node's own commands for the victim's: a PREEMPT AND ABORT that meets one never ends.
                with self._lun.quiet():
                    aborted = evict(port, key, step.victim)
                self.earlier.preempted(answered=aborted)
                self._handle.unaborted |= not aborted
            case Unregister():
                port.register(key, 0)
            case _ as unreachable:
                assert_never(unreachable)

    def _enter(self) -> None:
        try:
            register(self._lun, self._key.value)
        except Refused:
            # a node with the same initiator may have registered between the survey and this step
            refuse_shared(self._lun, self._lun.port.read(), self._key)
            raise

    def _no_effect(self, step: Action, state: ReservationState) -> NoEffect:
        return NoEffect(
            f"the device reported success {REPEATS_MAX} times, but nothing changed: {state.describe()}",
            device=self._lun.port.device,
            operation=type(step).__name__.lower(),
            own_key=self._key.value,
            generation=state.generation,
        )
