"""Keeps a mirror's label and its legs in the kernel in step: Q3 to Q5 of `fencing/mirror/quorum.py`.

Two threads call it again and again. `guard` decides which legs are complete, and never waits for a write that is held
back; `tend` brings legs back, and may. Both go by what they observe, so a restarted hactld simply goes on.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

from fencing.acquisition.ownership import Lost
from fencing.errors import LostRace
from fencing.label import Label, MemberState
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, COPYING, STALE
from fencing.mirror.quorum import MirrorHandle, NoMajority
from fs.mount._file_system import MirrorDevice
from fs.mount.mirror.model import CopyProgress, LegCondition

WORKING, SYNCED, FAILED, CUT = LegCondition
PULSE_S = 5.0
"""How often the label is written in any case: a member that was restored to an earlier state shows by it."""
RETRY_S = 1.0
HOLD_S = 4.0
"""How long writes are held back for want of a majority, until the volume is given up."""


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
    _closed: bool = False
    _committed_s: float = 0.0
    _held_since_s: float | None = None

    def update(self, change: Callable[[Label], Label]) -> Label:
        with self.proposing:
            return self.handle.commit(change(self.handle.proposed))

    def assemble(self) -> None:
        label = self.handle.proposed
        if label is not self.handle.label:
            label = self.update(lambda label: label)
        disks = {wwid: self.disk(wwid) for wwid in members.having(label, COMPLETE)}
        self.device.assemble(disks, len(members.legs(label)), label.data_bytes)

    def guard(self) -> None:
        """LostRace: the handle has ended, and `abandon` is due."""
        handle = self.handle
        with self.proposing:
            label, now_s = handle.proposed, handle.ports.clock()
            legs = self.device.legs(members.legs(label))
            broken = {wwid for wwid, each in legs.items() if each in (FAILED, CUT)}
            complete = members.having(label, COMPLETE)
            if handle.lost or complete <= broken:
                raise self._lose("no complete leg of its mirror works")
            if complete - broken - handle.failing:  # no write need find out
                broken |= handle.failing.intersection(legs)
            synced = {wwid for wwid in members.having(label, COPYING) if legs.get(wwid) is SYNCED} - broken
            wanted = members.changed(label, complete & broken, state=STALE)
            wanted = members.changed(wanted, synced - set(label.leaving), state=COMPLETE)
            settled = wanted.states == label.states and label is handle.label
            if settled:
                wanted = members.next_change(label, handle.current, legs) if self.device.assembled() else label
            due = now_s - self._committed_s >= (RETRY_S if handle.behind() else PULSE_S)
            if due or not settled or wanted is not label:
                self._commit(wanted, holding=bool(broken))
            used = members.having(handle.proposed, COMPLETE) | _to_copy(handle.proposed, COPYING)
            if not members.having(handle.proposed, COMPLETE):
                raise self._lose("no complete leg of its mirror is left")
            self._release(legs, broken | (legs.keys() - used))

    def _commit(self, label: Label, *, holding: bool) -> None:
        now_s = self.handle.ports.clock()
        if holding and self._held_since_s is None:
            self._held_since_s = now_s
        try:
            self.handle.commit(label)
        except NoMajority as error:
            if self._held_since_s is not None and now_s - self._held_since_s >= HOLD_S:
                raise self._lose(error.what) from error
            raise
        self._committed_s, self._held_since_s = now_s, None

    def _lose(self, why: str) -> LostRace:
        lost = self.handle.lost = self.handle.lost or Lost(rival=None, reason=why, device=self.handle.proposed.volume)
        return LostRace(lost.reason, device=lost.device)

    def abandon(self) -> None:
        """Ends all writes, so that the file system can be unmounted. Some that were held back end as if they had
        succeeded: BEFORE this, the address must be shut and the volume's services killed."""
        with self.proposing:
            if not self._closed:
                legs = self.device.legs(members.legs(self.handle.proposed))
                self._release(legs, set(legs))

    def close(self) -> None:
        """From now on it touches neither labels nor legs: the next keeper may have them."""
        with self.proposing:
            self._lose("this node released it")
            self._closed = True

    def _release(self, legs: dict[str, LegCondition], wwids: set[str]) -> None:
        self.device.cut([wwid for wwid in sorted(wwids) if legs[wwid] is not CUT])
        for wwid in sorted(wwids):
            self.device.unblock(wwid)
        self.device.resume()

    def tend(self) -> CopyProgress | None:
        handle, device, label = self.handle, self.device, self.handle.label
        if handle.lost or label is None or not device.assembled():
            return None
        legs = device.legs(members.legs(label))
        for wwid, condition in sorted(legs.items()):
            if condition is CUT:
                device.detach(wwid)
            elif condition is WORKING:
                device.confirm(wwid)
        if {FAILED, CUT}.intersection(legs.values()):
            return None
        for wwid in sorted(legs):
            device.pass_flushes(wwid, self.disk(wwid))
        device.resize(len(members.legs(label)))
        near = {wwid for wwid, each in members.of(label).items() if self.site and each.site == self.site}
        near = set(filter(self.is_own, legs)) or near
        device.tune(label.copy_mb_s, {wwid: bool(near.intersection(legs)) and wwid not in near for wwid in legs})
        if device.data_bytes() >= label.data_bytes:
            for wwid in sorted(_to_copy(label, STALE, COPYING, BLANK) & handle.current - handle.failing - legs.keys()):
                if device.may_start_copy():
                    self._bring_back(wwid, members.of(label)[wwid].state)
        elif device.idle() and device.may_start_copy():
            device.grow({wwid: self.disk(wwid) for wwid in legs}, label.data_bytes)
        copying = members.having(label, COPYING).intersection(legs)
        return device.copied(min(members.having(label, COMPLETE))) if copying else None

    def _bring_back(self, wwid: str, state: str) -> None:
        def copying(label: Label) -> Label:
            same = wwid in label.wwids and members.of(label)[wwid].state == state
            return members.changed(label, [wwid], state=COPYING) if same else label

        if state == BLANK:
            self.device.dirty_all()
        if wwid in _to_copy(self.update(copying), COPYING) & self.handle.current:
            self.device.attach(wwid, self.disk(wwid))


def _to_copy(label: Label, *states: MemberState) -> set[str]:
    return members.having(label, *states) - {*label.joining, *label.leaving}
