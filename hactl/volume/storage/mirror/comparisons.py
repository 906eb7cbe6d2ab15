"""Compares the two complete legs of a mirror, and records the result in the label's annex.

The annex says from where a comparison is due, so it continues after a restart of hactld and on the next primary. The
first one of a new mirror also makes its unused blocks equal.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field

from fencing.label import Label
from fencing.mirror import members
from fs.mount.mirror.model import BLOCK_BYTES, BlockState
from hactl.protocol.changes import Compared
from hactl.volume.storage.mirror import differences
from hactl.volume.storage.mirror.copies import window_bytes
from hactl.volume.storage.mirror.equalization import Equalization
from hactl.volume.storage.mirror.keeper import MirrorKeeper
from hactl.volume.storage.mirror.rescue import LOST_MAX
from nodewatch._host import NOTICE

_log = logging.getLogger(__name__)

NOTE_PROGRESS_BYTES = 1 << 30
DAY_S = 86400
REST_S = 3.0
"""Nothing is scheduled for this long after the volume has started here, or has made way for other work."""
NAMED_MAX = 16
"""The annex keeps the first block of so many differing ranges."""
_IDLE_BYTES = 1 << 20
"""A new mirror with less I/O during a window is compared without rests."""
_FIRST_WINDOW_BYTES, _WINDOW_S = 16 << 20, 2.0
"""Windows grow and shrink so that one takes about this long, because a comparison rests only between them."""


@dataclass(slots=True, kw_only=True)
class Scan:
    """One pass over the legs. Offsets are bytes of the mirrored area."""

    branch: object
    """The label begins a new branch whenever a leg is dropped, which makes the pass worthless."""
    position: int
    length: int = _FIRST_WINDOW_BYTES
    end: int = 0
    """The end of the window that is being read or rechecked."""
    reading: Future[list[int]] | None = None
    began_s: float = 0.0
    next_s: float = 0.0
    used_bytes: int = 0
    """The volume's own I/O on the legs, up to the end of the last window."""
    equalization: Equalization | None = None
    doubtful: list[int] = field(default_factory=list)
    differing_bytes: int = 0
    differing_at: list[int] = field(default_factory=list)

    def add(self, offsets: list[int]) -> None:
        self.differing_bytes += len(offsets) * BLOCK_BYTES
        firsts = sorted(set(offsets) - {offset + BLOCK_BYTES for offset in offsets})
        self.differing_at = [*self.differing_at, *firsts][:NAMED_MAX]


def _due_from(label: Label) -> int:
    return min(filter(None, (label.annex.compare_from, label.annex.unequal_from)), default=0)


class Comparisons:
    """All methods but `followed` and the properties run on the thread that tends the mirror."""

    def __init__(self, keeper: MirrorKeeper) -> None:
        self.keeper = keeper
        self.owners: Mapping[int, str] = {}
        """What the differing blocks of the annex belong to."""
        self._naming: Future[dict[int, str]] | None = None
        self._scan: Scan | None = None
        self._is_requested = self._is_queued = False
        self._result: int | None = None
        self._rest_until_s: float | None = None

    @property
    def percent(self) -> int | None:
        scan, size = self._scan, self.keeper.handle.proposed.data_bytes
        return None if scan is None else min(100 * scan.position // max(size, 1), 99)

    @property
    def is_idle(self) -> bool:
        label = self.keeper.handle.proposed
        is_due = _due_from(label) and members.is_whole(label)
        is_queued = self._is_queued and not self._is_requested
        return (is_queued or not is_due) and self.owners.keys() == set(label.annex.differing_at)

    def followed(self) -> Compared:
        """Returns what `hactl volume compare` sees. A comparison that is waiting for its turn counts as running."""
        scan, label = self._scan, self.keeper.handle.proposed
        if (label.annex.compare_from and members.is_whole(label)) or scan:
            return Compared(running=not self.keeper.rescue.lost, percent=(scan and self.percent) or 0)
        return Compared(running=False, differing_bytes=self._result)

    def request(self) -> None:
        """A background comparison starts again, because the result must cover the present."""
        if not (self._is_requested and self.followed().running):
            self._scan, self._result, self._is_requested = None, None, True
            self._note(compare_from=1)

    def cancel(self) -> None:
        """The schedule then counts from now, or it would start the next comparison at once."""
        self._scan, self._result, self._is_requested = None, None, False
        self._note(compare_from=0, scheduled_from_unix_s=int(self.keeper.handle.ports.unix_s()))

    def make_way(self) -> None:
        """Leaves the disks to other work for a while."""
        self._rest_until_s = self.keeper.handle.ports.clock() + REST_S

    def end(self) -> None:
        """The volume is about to leave this node."""
        if self._scan:
            self.keeper.device.reader.stop()
        self._scan, self._is_requested, self._rest_until_s = None, False, math.inf

    def tend(self) -> None:
        handle, device = self.keeper.handle, self.keeper.device
        if handle.lost or (label := handle.label) is None or not device.assembled():
            return
        now_s, self._is_queued = handle.ports.clock(), False
        if self._rest_until_s is None:
            self._rest_until_s = now_s + REST_S
        if action := device.cancel_scrub():
            line = "volume=%s mirror: cancelled a %s that another program started; use `hactl volume compare`"
            _log.log(NOTICE, line, label.volume, action)
        self._name_differences(label)
        if self._scan and self._scan.branch != label.annex.history[-1:]:
            self._scan = None
        is_resting = now_s < self._rest_until_s and not self._is_requested
        if not members.is_whole(label):
            self._scan, self._is_requested = None, False
        elif is_resting or not device.idle() or device.data_bytes() < label.data_bytes:
            return
        elif _due_from(label):
            self._advance(label, now_s)
        else:
            self._schedule(label)

    def _schedule(self, label: Label) -> None:
        unix_s = self.keeper.handle.ports.unix_s()
        passed_s = unix_s - label.annex.scheduled_from_unix_s
        if not label.annex.scheduled_from_unix_s or passed_s < -DAY_S:
            self._note(scheduled_from_unix_s=int(unix_s))
        elif 0 < label.compare_days * DAY_S <= passed_s:
            self._note(compare_from=1)

    def _advance(self, label: Label, now_s: float) -> None:
        """Work that has failed raises OSError here, and is started again."""
        keeper, (first, size), legs = self.keeper, self.keeper.device.data_extent(), differences.best_first(label)
        if (scan := self._scan) is None:
            start = max(first, _due_from(label) & -BLOCK_BYTES)
            scan = self._scan = Scan(branch=label.annex.history[-1:], position=start)
            self._result = None
        if (reading := scan.reading) and reading.done():
            scan.reading = None
            keeper.copy_turns.end(self)
            scan.doubtful, scan.position = reading.result(), scan.end
            took_s = now_s - scan.began_s
            scan.length = max(scan.length // 2, 1 << 20) if took_s > _WINDOW_S else scan.length * 2
            used_before, scan.used_bytes = scan.used_bytes, sum(io.bytes for io in keeper.device.io(legs).values())
            is_unused = label.annex.unequal_from and scan.used_bytes - used_before < _IDLE_BYTES
            if not (self._is_requested or is_unused):  # Other work gets the disks for half of the time.
                scan.next_s = max(scan.next_s, now_s + took_s)
            if scan.doubtful and label.annex.unequal_from:
                scan.equalization = Equalization(keeper, legs, scan.doubtful)
        if scan.equalization:
            self._equalize(scan, scan.equalization)
        if scan.reading or scan.equalization or len(keeper.rescue.found) >= LOST_MAX:
            return
        if scan.doubtful:
            self._recheck(scan, legs)
        elif scan.position >= size:
            if not keeper.rescue.found:
                self._finish(scan)
        elif now_s >= scan.next_s:
            if not (self._is_requested or keeper.copy_turns.take(self, now_s, for_copy=False)):
                self._is_queued = True
                return
            is_clean = not (scan.differing_bytes or keeper.rescue.found)
            if is_clean and scan.position - _due_from(label) >= NOTE_PROGRESS_BYTES:
                due = {"compare_from": label.annex.compare_from, "unequal_from": label.annex.unequal_from}
                self._note(**{name: max(start, scan.position) for name, start in due.items() if start})
            scan.length = min(scan.length, window_bytes(label.copy_mb_s))
            scan.end, scan.began_s = min(scan.position + scan.length, size), now_s
            scan.next_s = now_s + (scan.end - scan.position) / (label.copy_mb_s * 1e6)
            source, other = map(keeper.disk, legs)
            scan.reading = keeper.device.reader.compare([source], other, [(scan.position, scan.end)], {})

    def _equalize(self, scan: Scan, equalization: Equalization) -> None:
        try:
            if (doubtful := equalization.step()) is not None:
                scan.equalization, scan.doubtful = None, doubtful
        except OSError:
            self._scan = None
            raise

    def _recheck(self, scan: Scan, legs: list[str]) -> None:
        """Clients wait for each recheck. Once a difference is certain, the rest of the window counts without one."""
        keeper, is_first = self.keeper, not scan.differing_bytes
        findings = keeper.device.reader.recheck(legs[:1], legs[1], scan.doubtful, repair_source=True)
        keeper.rescue.add([offset for offset, finding in findings.items() if finding is BlockState.LOST])
        scan.doubtful = scan.doubtful[len(findings) :]
        if different := [offset for offset, finding in findings.items() if finding is BlockState.DIFFERENT]:
            scan.add([*different, *scan.doubtful])
            scan.doubtful = []
            if is_first:  # Clients must stop reading the suspect leg now, and not hours later.
                keeper.update(lambda label: self._with_result(label, scan))

    def _with_result(self, label: Label, scan: Scan) -> Label:
        if not scan.differing_bytes:
            return members.known_equal(label)
        return differences.noted(label, scan.differing_bytes, scan.differing_at, self.keeper.near(label))

    def _finish(self, scan: Scan) -> None:
        unix_s = int(self.keeper.handle.ports.unix_s())
        ended = {"compare_from": 0, "unequal_from": 0, "scheduled_from_unix_s": unix_s, "compared_unix_s": unix_s}
        try:
            self.keeper.update(lambda label: members.noted(self._with_result(label, scan), **ended))
        finally:  # Without a majority, the keeper commits the same proposal later.
            self._result, self._is_requested, self._scan = scan.differing_bytes, False, None

    def _name_differences(self, label: Label) -> None:
        offsets, blocks = set(label.annex.differing_at), self.keeper.device.bad_blocks
        if naming := self._naming:
            if naming.done():
                self._naming = None
                self.owners = {**naming.result(), **self.owners}
        elif self.owners.keys() != offsets and (unused := blocks.unused(offsets) if offsets else set()) is not None:
            self.owners = dict.fromkeys(unused, "free space")
            self._naming = blocks.describe(offsets - unused) if offsets - unused else None

    def _note(self, **values: int) -> None:
        self.keeper.update(lambda label: members.noted(label, **values))
