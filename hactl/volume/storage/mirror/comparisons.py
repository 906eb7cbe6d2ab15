"""Compares the two complete legs of a mirror, and records the result in the label's annex.

The annex says which ranges are due, so a comparison continues after a restart of hactld and on the next primary. The
first one of a new mirror also makes its unused blocks equal. Below a snapshot pool, unused blocks are skipped instead,
and may differ permanently.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from concurrent.futures import Future

from fencing.label import Label
from fencing.mirror import members
from fs.mount.mirror.model import BLOCK_BYTES, BlockState
from fs.mount.mirror.used import UsedBlocks
from hactl.protocol.changes import Compared
from hactl.volume.storage.mirror import differences
from hactl.volume.storage.mirror.copies import window_bytes
from hactl.volume.storage.mirror.equalization import Equalization
from hactl.volume.storage.mirror.keeper import MirrorKeeper
from hactl.volume.storage.mirror.rescue import LOST_MAX
from hactl.volume.storage.mirror.scan import Scan
from nodewatch._host import NOTICE

_log = logging.getLogger(__name__)

NOTE_PROGRESS_BYTES = 1 << 30
DAY_S = 86400
REST_S = 3.0
"""Nothing is scheduled for this long after the volume has started here, or has made way for other work."""
RETRY_S = 60.0
"""The next attempt waits for this long if the pool cannot say which blocks are in use."""


class Comparisons:
    """All methods but `followed` and the properties run on the thread that tends the mirror."""

    def __init__(self, keeper: MirrorKeeper) -> None:
        self.keeper = keeper
        self.owners: Mapping[int, str] = {}
        """What the differing blocks of the annex belong to."""
        self._naming: Future[dict[int, str]] | None = None
        self._is_requested = self._is_queued = False
        self._skips_unused: bool | None = None
        self._result: int | None = None
        self._rest_until_s: float | None = None
        self._retry_s = 0.0
        self._forget_scan()

    def _forget_scan(self) -> None:
        self._finding: tuple[object, Future[UsedBlocks]] | None = None
        """The used blocks for the next scan, and the branch of the label in which they were asked for."""
        self._scan: Scan | None = None
        self._reading: Future[list[int]] | None = None
        self._ended_s: list[float] = []
        """It gets the time at which the reading has ended."""
        self._equalization: Equalization | None = None
        self._doubtful: list[int] = []

    @property
    def percent(self) -> int | None:
        return scan.percent if (scan := self._scan) else None

    @property
    def left_s(self) -> int | None:
        return scan.left_s if (scan := self._scan) else None

    @property
    def is_equalizing(self) -> bool:
        label = self.keeper.handle.proposed
        return bool(label.annex.unequal_from) and (not label.thin or self._skips_unused is False)

    @property
    def is_overdue(self) -> bool:
        """No comparison has ended for two intervals of the schedule."""
        label, unix_s = self.keeper.handle.proposed, self.keeper.handle.ports.unix_s()
        passed_s = unix_s - (label.annex.scheduled_from_unix_s or unix_s)
        return members.is_whole(label) and 0 < 2 * label.compare_days * DAY_S < passed_s

    @property
    def is_idle(self) -> bool:
        label = self.keeper.handle.proposed
        is_due = (label.annex.compare_from or (label.annex.unequal_from and not self._skips_unused)) != 0
        is_queued = self._is_queued and not self._is_requested
        is_waiting = is_queued or not (is_due and members.is_whole(label))
        return is_waiting and self.owners.keys() == set(label.annex.differing_at)

    def followed(self) -> Compared:
        """Returns what `hactl volume compare` sees. A comparison that is waiting for its turn counts as running."""
        label, is_stuck = self.keeper.handle.proposed, self.keeper.rescue.lost or self._retry_s
        if (label.annex.compare_from and members.is_whole(label)) or self._scan:
            return Compared(running=not is_stuck, percent=self.percent or 0, left_s=self.left_s)
        return Compared(running=False, differing_bytes=self._result)

    def request(self) -> None:
        """A background comparison starts again, because the result must cover the present."""
        if not (self._is_requested and self.followed().running):
            self._forget_scan()
            self._result, self._is_requested, self._retry_s = None, True, 0.0
            self._note(compare_from=1, compare_next=())

    def cancel(self) -> None:
        """The schedule then counts from now, or it would start the next comparison at once."""
        self._forget_scan()
        self._result, self._is_requested = None, False
        self._note(compare_from=0, compare_next=(), scheduled_from_unix_s=int(self.keeper.handle.ports.unix_s()))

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
            self._forget_scan()
        if self._scan is None:  # A scan keeps the kind with which it has begun.
            self._skips_unused = label.thin and device.skips_unused()
        is_resting = now_s < self._rest_until_s and not self._is_requested
        if not members.is_whole(label):
            self._forget_scan()
            self._is_requested = False
        elif is_resting or self._skips_unused is None or not device.idle() or device.data_bytes() < label.data_bytes:
            return
        elif not (label.annex.scheduled_from_unix_s and (label.annex.compare_from or self.is_equalizing)):
            self._schedule(label)
        elif scan := self._scan or self._begin(label, now_s):
            self._advance(scan, label, now_s)

    def _schedule(self, label: Label) -> None:
        unix_s = self.keeper.handle.ports.unix_s()
        passed_s = unix_s - label.annex.scheduled_from_unix_s
        if not label.annex.scheduled_from_unix_s or passed_s < -DAY_S:
            self._note(scheduled_from_unix_s=max(int(unix_s), 1))
        elif 0 < label.compare_days * DAY_S <= passed_s:
            self._note(compare_from=1, compare_next=())

    def _begin(self, label: Label, now_s: float) -> Scan | None:
        """Returns None until the used blocks are known."""
        if (used := self._find_used(label, now_s) if self._skips_unused else UsedBlocks()) is None:
            return None
        first, size = self.keeper.device.data_extent()
        due = differences.due_ranges(label, with_unused=self.is_equalizing)
        clipped = ((max(start & -BLOCK_BYTES, first), min(end & -BLOCK_BYTES, size)) for start, end in due)
        self._forget_scan()
        self._result, self._scan = None, Scan(
            branch=label.annex.history[-1:],
            used=used,
            pending=[(start, end) for start, end in clipped if start < end],
            total_bytes=used.bytes_in(first, size),
            started_s=now_s,
            requests=(self._requests(label), now_s),
        )
        return self._scan

    def _find_used(self, label: Label, now_s: float) -> UsedBlocks | None:
        """A block that the pool has freed stays equal on the legs only until a leg gets its next copy."""
        if now_s < self._retry_s:
            self._is_queued = True
            return None
        if self._finding is None or self._finding[0] != label.annex.history[-1:]:
            self._finding = label.annex.history[-1:], self.keeper.device.find_used()
        if not (finding := self._finding[1]).done():
            return None
        self._finding, self._retry_s = None, now_s + RETRY_S if finding.exception() else 0.0
        return finding.result()

    def _requests(self, label: Label) -> int:
        return max((io.requests for io in self.keeper.device.io(members.legs(label)).values()), default=0)

    def _advance(self, scan: Scan, label: Label, now_s: float) -> None:
        """Work that has failed raises OSError here, and is started again."""
        keeper, legs = self.keeper, differences.best_first(label)
        if (reading := self._reading) and self._ended_s:
            self._reading = None
            keeper.copy_turns.end(self)
            self._doubtful = reading.result()
            scan.end_window(self._ended_s[0], self._requests(label), is_urgent=self._is_requested or self.is_equalizing)
            if self._doubtful and self.is_equalizing:
                self._equalization = Equalization(keeper, legs, self._doubtful)
        if self._equalization:
            self._equalize(self._equalization)
        if self._reading or self._equalization or len(keeper.rescue.found) >= LOST_MAX:
            return
        if self._doubtful:
            self._recheck(scan, legs)
        elif not scan.pending:
            if not keeper.rescue.found:
                self._finish(scan)
        elif now_s >= scan.next_s:
            if self._is_requested or keeper.copy_turns.take(self, now_s, for_copy=False):
                self._read_window(scan, label, legs)
            else:
                self._is_queued = True

    def _read_window(self, scan: Scan, label: Label, legs: list[str]) -> None:
        keeper, clock = self.keeper, self.keeper.handle.ports.clock
        is_clean = not (scan.differing_bytes or keeper.rescue.found)
        if is_clean and scan.done_bytes - scan.noted_bytes >= NOTE_PROGRESS_BYTES:
            keeper.update(lambda label: differences.advanced(label, scan.pending, with_unused=self.is_equalizing))
            scan.noted_bytes = scan.done_bytes
        extents = scan.begin_window(clock(), window_bytes(label.copy_mb_s), label.copy_mb_s * 1e6)
        source, other = map(keeper.disk, legs)
        self._reading = keeper.device.reader.compare([source], other, extents, {})
        self._ended_s = ended_s = []
        self._reading.add_done_callback(lambda _: ended_s.append(clock()))

    def _equalize(self, equalization: Equalization) -> None:
        try:
            if (doubtful := equalization.step()) is not None:
                self._equalization, self._doubtful = None, doubtful
        except OSError:
            self._forget_scan()
            raise

    def _recheck(self, scan: Scan, legs: list[str]) -> None:
        """Clients wait for each recheck. Once a difference is certain, the rest of the window counts without one."""
        keeper, is_first = self.keeper, not scan.differing_bytes
        findings = keeper.device.reader.recheck(legs[:1], legs[1], self._doubtful, repair_source=True)
        keeper.rescue.add([offset for offset, finding in findings.items() if finding is BlockState.LOST])
        self._doubtful = self._doubtful[len(findings) :]
        if different := [offset for offset, finding in findings.items() if finding is BlockState.DIFFERENT]:
            scan.add([*different, *self._doubtful])
            self._doubtful = []
            if is_first:  # Clients must stop reading the suspect leg now, and not hours later.
                keeper.update(lambda label: self._with_result(label, scan))

    def _with_result(self, label: Label, scan: Scan) -> Label:
        if not scan.differing_bytes:
            return members.known_equal(label)
        return differences.noted(label, scan.differing_bytes, scan.differing_at, self.keeper.near(label))

    def _finish(self, scan: Scan) -> None:
        unix_s = int(self.keeper.handle.ports.unix_s())

        def ended(label: Label) -> Label:
            unequal_from = label.annex.unequal_from if self._skips_unused else 0
            after = members.noted(self._with_result(label, scan), compare_from=0, compare_next=())
            return members.noted(after, unequal_from=unequal_from, scheduled_from_unix_s=unix_s, compared_unix_s=unix_s)

        try:
            self.keeper.update(ended)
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

    def _note(self, **values: object) -> None:
        self.keeper.update(lambda label: members.noted(label, **values))
