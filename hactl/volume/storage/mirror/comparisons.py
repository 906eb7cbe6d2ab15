"""Starts the comparisons of a mirror's legs, and records their results in the label's annex.

The legs of a new mirror are complete from the start, but may differ in blocks that were never written. They are
equalized once: md reads both, and writes only where they differ. Any comparison waits for that.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from fencing.label import Label
from fencing.mirror import members
from fs.mount.mirror.model import Comparison
from hactl.volume.storage.mirror.keeper import MirrorKeeper

DAY_S = 86400
REST_S = 3.0
"""Nothing is scheduled for this long after the volume has started here, or has made way for other work."""
_NOTE_PROGRESS_BYTES = 1 << 30
_IN_FLIGHT_BYTES = 64 << 20


@dataclass(slots=True)
class Comparisons:
    """All methods but `followed` run on the thread that tends the mirror."""

    keeper: MirrorKeeper
    state: Comparison = Comparison()  # noqa: RUF009 (It is frozen.)
    _wanted: bool = False
    _scheduled: bool = False
    """Nobody has asked for the running comparison."""
    _recorded: bool = False
    _rest_until_s: float | None = None

    def followed(self) -> Comparison:
        """Returns what `hactl volume compare` sees. A comparison that is waiting for its turn counts as running."""
        wanted, found = self._wanted, self.keeper.device.comparison()
        return Comparison(running=wanted) if wanted or found.equalizing else found

    @property
    def is_idle(self) -> bool:
        label = self.keeper.handle.proposed
        return not (self._wanted or self.state.running or (label.annex.unequal_from and members.is_whole(label)))

    def request(self) -> None:
        self._scheduled = False
        self._wanted = not self.followed().running or self._wanted
        self.tend()

    def cancel(self) -> None:
        """The schedule then counts from now, or it would start the next comparison at once."""
        self._wanted = False
        if self.followed().running:
            self._interrupt()
            self._note(scheduled_from_unix_s=int(self.keeper.handle.ports.unix_s()))

    def make_way(self) -> None:
        """Interrupts what nobody has asked for."""
        self._rest_until_s = self.keeper.handle.ports.clock() + REST_S
        if self._scheduled or self.state.equalizing:
            self._interrupt()

    def end(self) -> None:
        """The volume is about to leave this node, and the next primary follows the schedule."""
        self._wanted, self._rest_until_s = False, math.inf
        self._interrupt()

    def _interrupt(self) -> None:
        self.keeper.device.cancel_comparison()
        self.state = replace(self.state, running=False)

    def tend(self) -> None:
        keeper, label = self.keeper, self.keeper.handle.label
        if keeper.handle.lost or label is None or not keeper.device.assembled():
            return
        before, self.state = self.state, keeper.device.comparison()
        if self.state.running:
            if self.state.equalizing and self.state.position - label.annex.unequal_from >= _NOTE_PROGRESS_BYTES:
                self._note(unequal_from=self.state.position - _IN_FLIGHT_BYTES)
        elif self.state.differing_bytes is not None and not self._recorded:
            self._record(self.state.differing_bytes)
        elif not members.is_whole(label) or keeper.rescue.lost:
            self._wanted = False
        elif before.running:  # md aborts at a block that neither leg can read.
            keeper.rescue.search_from(max(before.position - _IN_FLIGHT_BYTES, 0))
        elif not keeper.rescue.busy:
            self._start_if_due(label)

    def _record(self, differing_bytes: int) -> None:
        if self.state.equalizing:
            self._note(unequal_from=0)
        elif differing_bytes and self._scheduled:
            # md counts a block that it has repaired as a difference, so only a second result is reported.
            self._wanted = True
        else:
            unix_s = self.state.ended_unix_s
            self._note(scheduled_from_unix_s=unix_s, compared_unix_s=unix_s, differing_bytes=differing_bytes)
        self._recorded = True

    def _start_if_due(self, label: Label) -> None:
        ports, device, annex = self.keeper.handle.ports, self.keeper.device, label.annex
        if self._rest_until_s is None:
            self._rest_until_s = ports.clock() + REST_S
        if not self._wanted and ports.clock() < self._rest_until_s:
            return
        passed_s = ports.unix_s() - annex.scheduled_from_unix_s
        if not annex.scheduled_from_unix_s or passed_s < -DAY_S:
            self._note(scheduled_from_unix_s=int(ports.unix_s()))
            passed_s = 0
        due = self._wanted or annex.unequal_from or 0 < label.compare_days * DAY_S <= passed_s
        if due and device.idle() and device.data_bytes() >= label.data_bytes:
            device.start_comparison(equalize_from=annex.unequal_from)
            self.state, self._recorded = Comparison(running=True, equalizing=bool(annex.unequal_from)), False
            if not annex.unequal_from:
                self._scheduled, self._wanted = not self._wanted, False

    def _note(self, **values: int) -> None:
        self.keeper.update(lambda label: members.noted(label, **values))
