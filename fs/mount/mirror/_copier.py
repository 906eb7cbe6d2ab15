"""Attaches legs to a running mirror, and lets md copy to them as far as it is told to.

md sets a chunk's bit on all legs before it writes there, and keeps it while a leg is missing. The leg that was missing
has bits of its own, for what was under way or in its cache when it failed. What either bitmap has is copied. A new leg
gets the bits of all that it lacks, so the next owner continues its copy.

md's own word that a copy is finished proves nothing, because it skips what it could not read. Every copy therefore has
a limit, which `hactl/volume/storage/mirror/copies.py` raises as it verifies the data.
"""

from __future__ import annotations

import errno
import time
from collections.abc import Iterable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field

from fs.mount.mirror._array import MdArray
from fs.mount.mirror._bitmaps import flush
from fs.mount.mirror._shield import Shield
from fs.mount.mirror.model import CLEAR_S, NEVER_S, Extent, Marks, may_start_copy


@dataclass(slots=True)
class Copier:
    """Every method may wait for a write that a guard holds. Offsets are bytes of the mirrored area."""

    _array: MdArray
    _shield: Shield
    synced: set[str] = field(default_factory=set)
    """The legs whose copy this process has confirmed."""
    held_until_s: float = 0.0
    """`tune` starts a resynchronization that the assembly has held back from this time on."""

    def detach(self, wwid: str) -> None:
        """Removes a leg that is cut. md refuses that during a copy, and does not end one that waits at its limit."""
        array = self._array
        with array.changing:
            if array.get(state := f"{array.member(wwid)}/state"):
                with nullcontext() if array.get("sync_max") == "max" else array.frozen():
                    array.put(state, "remove")
            self.synced.discard(wwid)
            array.layers.remove(wwid)

    def resize(self, slots: int) -> None:
        """md keeps its bits while a slot is empty."""
        if self._array.get("raid_disks") != str(slots):
            with self._array.frozen():
                self._array.put("raid_disks", slots)

    def may_start(self) -> bool:
        """Marking, attaching and growing must wait until this returns True; see `may_start_copy`."""
        array = self._array
        slots = {array.get(f"{member}/slot"): member for member in array.members()}
        in_sync = {int(slot): "in_sync" in array.get(f"{slots[slot]}/state") for slot in slots if slot.isdecimal()}
        return may_start_copy(in_sync, resyncing=array.resyncing())

    def marks(self) -> Marks:
        """Returns what the bitmaps of the legs that are in sync have marked."""
        array, bitmap, chunks = self._array, self._array.bitmap, 0
        for member in self._sources():
            chunks |= array.area.read(f"/dev/{member.removeprefix('dev-')}", bitmap)
        return Marks(bitmap, chunks)

    def mark(self, chunks: int) -> None:
        with self._array.frozen():
            self._mark_missed(chunks & self._array.bitmap.everything)

    def pin_marks(self) -> None:
        """Counts the recent writes as missed by the absent legs, or md would clear their bits when it stops."""
        with self._array.frozen():
            self._mark_missed(self.marks().chunks)

    def freeze_marks(self, wwids: Iterable[str]) -> None:
        """Has md keep the marks of these legs when it stops, as it would in a crash. Only the stop may follow."""
        array, chunks = self._array, 0
        for leg in filter(None, map(array.layers.leg, sorted(wwids))):
            with suppress(OSError):  # md cannot clear the bitmap of a leg that has failed.
                chunks |= array.area.read(leg, array.bitmap)
        if chunks and array.get("bitmap/location") != "none":
            array.put("sync_action", "frozen")
            array.mark(chunks)

    def keep_marks(self, keep: bool) -> None:
        """Sets whether md keeps the bits of finished writes, or clears them after `CLEAR_S`."""
        seconds = str(NEVER_S if keep else CLEAR_S)
        if self._array.get("bitmap/time_base") not in ("", seconds):  # An interrupted growth leaves no bitmap.
            self._array.put("bitmap/time_base", seconds)

    def attach(self, wwid: str, disk: str, unverified: Iterable[Extent], is_marked: bool = False) -> Marks:
        """The leg gets every write from now on. Returns what must be copied to it. The limit of the copy is 0.

        A leg without a bitmap gets everything, unless it `is_marked`: the caller has marked all that it needs."""
        array = self._array
        self._shield.insert()
        with array.changing, array.frozen():
            array.put("sync_min", 0)
            array.put("sync_max", 0)
            leg, (bitmap, missed) = array.layers.make(wwid, disk), self.marks()
            # With the last chunk marked, md cannot finish before the limit is lifted.
            missed |= bitmap.covering([*unverified, (bitmap.size - 1, bitmap.size)])
            missed |= 0 if is_marked else array.area.read(leg, bitmap)
            self._mark_missed(missed)
            array.area.write(leg, bitmap, missed)
            taken = {array.get(f"{member}/slot") for member in array.members()}
            array.add(leg, min(slot for slot in range(len(taken) + 1) if str(slot) not in taken), write_mostly=True)
        return Marks(bitmap, missed)

    def hide(self, wwid: str, disk: str, unverified: Extent) -> None:
        """Keeps md from reading what it may have skipped on this target.

        md tries a target only if a read fails while two legs are in sync, and then writes the result to them. It also
        fails a target that it cannot read while it repairs another leg, so no more than necessary is hidden."""
        (start, end), array = unverified, self._array
        if len(self._sources()) > 1:
            array.layers.hide(wwid, disk, (array.data_offset + start) >> 9, (end - start) >> 9)
        else:
            array.layers.reveal(wwid)

    def allow(self, offset: int | None) -> None:
        """Raises the limit of the copy, or lifts it. md lifts it automatically at the end."""
        sectors = self._array.get("sync_max")
        if sectors.isdecimal() and (offset is None or offset >> 9 > int(sectors)):
            self._array.put("sync_max", "max" if offset is None else offset >> 9)

    def rest(self) -> None:
        """Removes what a copy has needed. No leg is being copied."""
        self.allow(None)
        self._shield.withdraw()

    def position(self) -> int:
        return self._array.position()

    def is_in_sync(self, wwid: str) -> bool:
        """A leg also has this state before md has given it a slot."""
        member = self._array.member(wwid)
        return self._array.get(f"{member}/slot").isdecimal() and "in_sync" in self._array.get(f"{member}/state")

    def confirm(self, wwid: str) -> None:
        """Makes a leg SYNCED. The caller has verified its copy."""
        if not self.is_in_sync(wwid):
            raise OSError(errno.EIO, "md has not finished the copy", wwid)
        self._array.layers.reveal(wwid)
        flush(self._array.layers.leg(wwid))
        self.synced.add(wwid)

    def tune(self, copy_mb_s: int, avoided: Mapping[str, bool]) -> None:
        """An avoided leg is read only if no other one has the data. That waits for the end of a resynchronization, in
        which the flag would make md overwrite the leg that it has been reading from."""
        array = self._array
        array.put("sync_speed_max", copy_mb_s * 10**6 >> 10)
        for wwid in avoided:
            array.layers.count_io(wwid)
        action, resyncing = array.get("sync_action"), array.resyncing()
        if (action == "frozen" or (action == "idle" and resyncing)) and time.monotonic() >= self.held_until_s:
            array.put("sync_action", "idle")  # The assembly or an interrupted change has left md waiting for this.
        if resyncing:
            return
        for wwid, is_avoided in avoided.items():
            state = f"{array.member(wwid)}/state"
            if is_avoided != ("write_mostly" in array.get(state)):
                array.put(state, "writemostly" if is_avoided else "-writemostly")

    def _sources(self) -> list[str]:
        return [member for member in self._array.members() if "in_sync" in self._array.get(f"{member}/state")]

    def _mark_missed(self, chunks: int) -> None:
        """Marks the chunks that a missing leg needs, in a frozen array. md concludes that the other legs need a
        resynchronization too, so that is taken back (see `may_start_copy`)."""
        resyncing = self._array.resyncing()
        self._array.mark(chunks)
        if not resyncing:
            self._array.put("resync_start", "none")
