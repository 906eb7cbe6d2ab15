"""Keeps a mirror's label and its legs in the kernel in step: Q3 to Q5 of `fencing/mirror/quorum.py`.

Two threads call it again and again. `guard` decides which legs are complete, and never waits for a write that is held
back; `tend` brings legs back, and may. Both go by what they observe, so a restarted hactld simply goes on.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import filterfalse

from fencing.acquisition.ownership import Lost
from fencing.errors import FencingError, LostRace
from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.members import COMPLETE, COPYING, STALE
from fencing.mirror.quorum import MirrorHandle, NoMajority
from fs.mount._file_system import MirrorDevice
from fs.mount.mirror.model import CopyProgress, LegCondition
from hactl.cluster.messages import LegTrouble
from hactl.protocol.status import LegAction
from hactl.volume.storage.mirror import differences, retries
from hactl.volume.storage.mirror.copy_turns import CopyTurns
from hactl.volume.storage.mirror.deadline import LegDeadlines
from hactl.volume.storage.mirror.rescue import Rescue
from hactl.volume.storage.mirror.returns import LegReturns

_log = logging.getLogger(__name__)

WORKING, SYNCED, FAILED, CUT = LegCondition
LABEL_HEARTBEAT_S = 5.0
"""How often the label is written in any case: a member that was restored to an earlier state shows by it."""
FIRST_HEARTBEAT_S = 0.5
"""A new owner's second label exposes a leg that is restored to before the takeover. It waits for this long, because
the assembly and the returning clients would have to wait for it."""
RETRY_S = 1.0
SILENT_S = 10.0
"""How long a leg may keep its return waiting before the status says why."""
HOLD_S = 4.0
"""How long writes are held back for want of a majority, until the volume is given up."""


class Activity(Enum):
    """How much attention a mirror needs from its owner."""

    BUSY = auto()
    """It has work or I/O in flight, so its keeper polls."""
    WAITING = auto()
    """A member is away or out of date, but only an event or the next label heartbeat can give the keeper work."""
    QUIET = auto()
    """The keeper has no work, and all members answer and are up to date. Only such a mirror can become idle."""


@dataclass(kw_only=True)
class MirrorKeeper:
    """`disk` gives the device of a WWID. `proposing` is a lock."""

    handle: MirrorHandle
    device: MirrorDevice
    disk: Callable[[str], str]
    proposing: AbstractContextManager[object]
    site: str = ""
    is_own: Callable[[str], bool] = lambda wwid: False
    """Whether a WWID is a local disk of this node."""
    abort: Callable[[str, float], None]
    """Has the I/O of a leg aborted unless the leg is released within so many seconds. It returns at once."""
    hold_reads: Callable[[Collection[str]], None]
    """Makes the I/O of exactly these legs wait for a lost connection, instead of failing at once."""
    writes_ended: Callable[[str], bool]
    """Q8. Returns whether no write can still land on this leg that has already been reported as failed."""
    copy_turns: CopyTurns = field(default_factory=CopyTurns)
    rescue: Rescue = field(init=False)
    dropping: set[str] = field(default_factory=set)
    """The legs for whose release the clients are waiting."""
    _deadlines: LegDeadlines = field(default_factory=LegDeadlines)
    _retries: retries.LegRetries = field(default_factory=retries.LegRetries)
    _late: set[str] = field(default_factory=set)
    """The legs that are being dropped because of their deadline."""
    _labelled_s: dict[str, float] = field(default_factory=dict)
    """Since when a member has answered reservation commands, but has taken no label."""
    _returns: LegReturns = field(init=False)
    _guarded: Label | None = None
    """The label of the last `guard`, if that found exactly its complete legs working and idle."""
    _closed: bool = False
    _committed_s: float = field(init=False)
    _has_committed: bool = False
    _held_since_s: float | None = None

    def __post_init__(self) -> None:
        self._hold_last_leg(members.having(self.handle.proposed, COMPLETE))  # Clients may read before the first guard.
        self._committed_s = self.handle.ports.clock() - LABEL_HEARTBEAT_S + FIRST_HEARTBEAT_S
        self.rescue = Rescue(self.device.bad_blocks)
        self._returns = LegReturns(
            handle=self.handle,
            device=self.device,
            disk=self.disk,
            update=self.update,
            near=self.near,
            writes_ended=self.writes_ended,
            rescue=self.rescue,
            delays=self._retries,
            copy_turns=self.copy_turns,
        )

    def update(self, change: Callable[[Label], Label]) -> Label:
        with self.proposing:
            return self.handle.commit(change(self.handle.proposed))

    def assemble(self) -> None:
        label = self.handle.proposed
        if label is not self.handle.label:
            label = self.update(lambda label: label)
        disks = {wwid: self.disk(wwid) for wwid in members.having(label, COMPLETE)}
        slots, read = len(members.legs(label)), differences.legs_to_read(label, disks, self.near(label))
        self.device.assemble(disks, slots, label.data_bytes, differences.suspect_of(label), read)

    def guard(self, *, heartbeat: bool = False) -> None:
        """`heartbeat` asks for a label now. LostRace: the handle has ended, and `abandon` is due."""
        handle = self.handle
        with self.proposing:
            label, now_s = handle.proposed, handle.ports.clock()
            was_unpolled, self._guarded = self._guarded is not None, None
            legs = self.device.legs(members.legs(label))
            broken = {wwid for wwid, each in legs.items() if each in (FAILED, CUT)}
            complete = members.having(label, COMPLETE)
            if handle.lost or complete <= broken:
                raise self._lose("no complete leg of its mirror works")
            if self.device.shield.has_failed():
                raise self._lose("md refuses all writes, because a copy has met an unreadable block")
            if complete - broken - handle.failing:  # no write need find out
                broken |= handle.failing.intersection(legs)
            wanted = self._note_late(label, legs.keys() - broken, now_s, at_once=was_unpolled)
            dropped = self.dropping = broken | self._late
            self._hold_last_leg(complete - dropped)
            synced = {wwid for wwid in members.having(label, COPYING) if legs.get(wwid) is SYNCED} - dropped
            wanted = members.changed(wanted, complete & dropped, state=STALE)
            wanted = members.changed(wanted, synced - set(label.leaving), state=COMPLETE)
            if wanted.annex.unverified and members.is_whole(wanted):
                wanted = members.noted(wanted, unverified=())
            wanted = retries.reviewed(wanted, handle.ports.unix_s())
            is_committed = wanted is label and label is handle.label
            if is_committed and self.device.assembled():
                wanted = members.next_change(label, handle.current, {*legs, *self._returns.filling})
            is_behind = not all(map(handle.is_writing, handle.behind()))
            is_overdue = now_s - self._committed_s >= (RETRY_S if is_behind else LABEL_HEARTBEAT_S)
            due = is_overdue or (heartbeat and self._has_committed)
            if due or not is_committed or wanted is not label:
                self._commit(wanted, holding=bool(broken) or handle.drops_a_leg(wanted))
            used = members.having(handle.proposed, COMPLETE) | members.staying(handle.proposed, COPYING)
            if not members.having(handle.proposed, COMPLETE):
                raise self._lose("no complete leg of its mirror is left")
            self._drop(legs, dropped | (legs.keys() - used), broken)
            if wanted is label and not dropped and legs.keys() == complete and self._deadlines.is_idle:
                self._guarded = handle.proposed

    @property
    def activity(self) -> Activity:
        """Covers the work of `guard`. A member that is still writing the label is no reason to poll. Any thread may
        ask."""
        handle, label = self.handle, self._guarded
        if label is None or label is not handle.proposed or handle.lost or label.joining or label.leaving:
            return Activity.BUSY
        complete = members.having(label, COMPLETE)
        behind = set(filterfalse(handle.is_writing, handle.answering - handle.current))
        returning = behind | (handle.current & (members.legs(label) - complete - self._returns.queued))
        if returning or complete & handle.failing or not self._has_committed:
            return Activity.BUSY
        is_healthy = members.is_whole(label) and len(handle.answering) == len(label.wwids)
        return Activity.QUIET if is_healthy else Activity.WAITING

    @property
    def awaits_a_label(self) -> bool:
        """A leg has not finished writing the label, so `guard` must find out whether it hangs."""
        return any(map(self.handle.is_writing, members.having(self.handle.proposed, COMPLETE)))

    def _hold_last_leg(self, working: set[str]) -> None:
        """Reads bypass the guard, so a client would get an error at once if the last good leg lost its connection."""
        good = working - self.handle.refusing - self._deadlines.erring or working
        self.hold_reads(good if len(good) == 1 else ())

    def _note_late(self, label: Label, working: Collection[str], now_s: float, *, at_once: bool) -> Label:
        """A late leg is better than none, so it stays unless the other members can commit its loss."""
        handle, deadlines = self.handle, self._deadlines
        self._late.intersection_update(working)
        if self._late or not (at_once or deadlines.is_due(now_s)):
            return label
        sample = self.device.io(working)
        deadlines.add(now_s, sample, members.having(label, COMPLETE), label.leg_deadline_s)
        unlabelled = {wwid for wwid, io in sample.items() if wwid not in handle.current and not io.busy}
        for wwid in sorted(deadlines.to_probe(label.leg_deadline_s) | unlabelled):
            self.device.probe(wwid)
        for wwid, (reason, droppable) in sorted(deadlines.late.items()):
            if droppable and members.is_majority(label, handle.answering - {wwid}):
                self._late.add(wwid)
                return retries.failed(label, wwid, reason, handle.ports.unix_s(), counts=wwid in handle.answering)
        return label

    def _drop(self, legs: dict[str, LegCondition], wwids: set[str], broken: set[str]) -> None:
        """A label without these legs is committed. Clients continue before the cause of a failure is determined."""
        handle, new = self.handle, sorted(wwid for wwid in wwids if legs[wwid] is not CUT)
        errors = {wwid: self.device.errors(wwid) for wwid in new if wwid in broken}
        for wwid in new:
            self.abort(wwid, 0 if wwid in self._late else handle.proposed.leg_deadline_s)
        self._release(legs, wwids)
        self._late, self.dropping = set(), set()
        for wwid, reason in errors.items():
            if reason and wwid not in handle.failing and handle.answers(wwid):
                handle.commit(retries.failed(handle.proposed, wwid, reason, handle.ports.unix_s()))
            else:
                self._retries.disconnected(wwid, handle.ports.clock())

    def retry(self, wwid: str, *, overwrite: bool) -> None:
        """Carries out the order to use a leg again."""
        with self.proposing:
            if overwrite:
                self.handle.discard(wwid)
                self.handle.commit(differences.overwriting(self.handle.proposed, wwid))
            self.handle.commit(retries.pardoned(self.handle.proposed, wwid))
            self._retries.pardon(wwid)

    def troubles(self) -> dict[str, LegTrouble]:
        """Returns what is wrong with each sick leg. Any thread may call this."""
        label = self.handle.proposed
        found = {wwid: self._trouble(label, wwid) for wwid in sorted(members.legs(label))}
        return {wwid: LegTrouble(reason=trouble[0], action=trouble[1]) for wwid, trouble in found.items() if trouble}

    def _trouble(self, label: Label, wwid: str) -> tuple[str, str] | None:
        if own := self.handle.diverged.get(wwid):
            return f"it has {members.data_time(wwid, own)}, with writes that the volume lacks", LegAction.PROTECTED
        if (fault := label.annex.faults.get(wwid)) and fault.out:
            return fault.reason, LegAction.EXCLUDED if retries.stays_out(fault) else LegAction.RETRYING
        if late := self._deadlines.late.get(wwid):
            return late.reason, LegAction.KEPT
        if wwid in members.having(label, COMPLETE):
            return ("unreadable blocks", LegAction.KEPT) if self.rescue.lost else None
        if self._committed_s - self._returns.unended_s.get(wwid, self._committed_s) > SILENT_S:
            return "hactld on its host does not confirm that earlier writes have ended", LegAction.RETRYING
        if self._committed_s - self._labelled_s.get(wwid, self._committed_s) > SILENT_S:
            return "it is connected, but does not complete writes", LegAction.RETRYING
        return (retries.FLAPPING, LegAction.RETRYING) if self._retries.is_flapping(wwid) else None

    def _commit(self, label: Label, *, holding: bool) -> None:
        now_s = self.handle.ports.clock()
        if holding and self._held_since_s is None:
            self._held_since_s = now_s
        try:
            self.handle.commit(label)
        except NoMajority as error:
            if self._held_since_s is not None and self.handle.ports.clock() - self._held_since_s >= HOLD_S:
                raise self._lose(error.what) from error
            raise
        # The pause counts from the end, because a leg can return only between two commits.
        self._committed_s, self._held_since_s, self._has_committed = self.handle.ports.clock(), None, True
        silent = self.handle.behind()
        self._labelled_s = {wwid: self._labelled_s.get(wwid, now_s) for wwid in silent}

    def _lose(self, why: str) -> LostRace:
        lost = self.handle.lost = self.handle.lost or Lost(rival=None, reason=why, device=self.handle.proposed.volume)
        return LostRace(lost.reason, device=lost.device)

    def abandon(self) -> None:
        """Ends all writes, so that the file system can be unmounted. Some that were held back end as if they had
        succeeded: BEFORE this, the address must be shut and the volume's services killed."""
        with self.proposing:
            if not self._closed:
                legs = self.device.legs(members.legs(self.handle.proposed))
                self.hold_reads(())
                for wwid in sorted(wwid for wwid in legs if legs[wwid] is not CUT):
                    self.abort(wwid, self.handle.proposed.leg_deadline_s)
                self.device.shield.cut()
                self._release(legs, set(legs))

    def outdate_snapshots(self) -> None:
        """Runs after the last write, and BEFORE md stops and clears its bitmap. From then on, only the labels can
        expose a leg that is restored to an earlier moment. If they do not cover all legs, the marks are kept."""
        handle = self.handle
        try:
            with self.proposing:
                self._write_closing_labels()
            if members.legs(handle.proposed) == members.having(handle.proposed, COMPLETE):
                return
        except FencingError as error:
            _log.warning("volume=%s mirror: its closing labels are unconfirmed: %s", handle.proposed.volume, error.what)
        if handle.lost:
            self.abandon()  # md can then no longer write its bitmap.
        else:
            with suppress(OSError):  # The last leg has failed. That must not keep md from being stopped.
                self.device.copier.freeze_marks(members.having(handle.proposed, COMPLETE))

    def _write_closing_labels(self) -> None:
        """The first label reaches the legs, and the second one records that. A leg that misses either is dropped.
        The last complete one gets a second chance instead."""
        handle = self.handle
        if not members.is_majority(handle.proposed, handle.answering):
            raise NoMajority("too few of its disks answer", device=handle.proposed.volume)
        taken = missed = 0
        while taken < 2:
            complete = members.having(handle.proposed, COMPLETE)
            try:
                handle.commit(handle.proposed, awaited=complete)
            finally:  # Without a majority, the next owner finds the proposal on the other leg.
                if complete & (takers := handle.takers()) and (late := complete - takers):
                    handle.commit(members.changed(handle.proposed, late, state=STALE))
            taken, missed = (taken + 1, missed) if complete & takers else (0, missed + 1)
            if missed == 2:
                raise NoMajority("its last complete leg takes no label", device=handle.proposed.volume)

    def close(self) -> None:
        """From now on it touches neither labels nor legs: the next keeper may have them."""
        with self.proposing:
            self._lose("this node released it")
            self._closed = True
            self.hold_reads(())

    def _release(self, legs: dict[str, LegCondition], wwids: set[str]) -> None:
        self.device.cut([wwid for wwid in sorted(wwids) if legs[wwid] is not CUT])
        for wwid in sorted(wwids):
            self.device.unblock(wwid)
        self.device.resume()

    def tend(self) -> CopyProgress | None:
        label = self.handle.label
        return None if self.handle.lost or label is None or not self.device.assembled() else self._returns.step(label)

    def near(self, label: Label) -> set[str]:
        """Returns the legs that this node prefers to read."""
        at_site = {wwid for wwid, member in members.of(label).items() if self.site and member.site == self.site}
        return set(filter(self.is_own, members.legs(label))) or at_site
