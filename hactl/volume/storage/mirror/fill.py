"""Fills a blank leg with the used blocks before md gets it, so that the source is read once instead of twice.

The leg gets no client's write meanwhile. md marks those, and keeps the marks while the leg is missing, as it does for
a stale one. Whatever the fill cannot copy is marked too. The verified copy of `copies.py` then covers the marks.

A window is read back only after the label exposes a restore of the leg to a moment before its write. Every restore that
undoes the write is therefore noticed, either by that reading or by the label.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import NamedTuple

from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.quorum import MirrorHandle
from fs.mount._file_system import MirrorDevice
from fs.mount.mirror.model import CopyProgress, Extent, Marks, progress
from fs.mount.mirror.used import UsedBlocks
from hactl.volume.storage.mirror import differences
from hactl.volume.storage.mirror.copies import window_bytes
from hactl.volume.storage.mirror.scan import has_clients
from nodewatch._host import NOTICE

_log = logging.getLogger(__name__)

_WINDOWS_MAX, _EXTENTS_MAX, _REST_MAX_S = 10, 256, 10.0


class FilledWindow(NamedTuple):
    end: int
    digests: Mapping[Extent, int | None]
    flushed_s: float


class WindowWrite(NamedTuple):
    end: int
    result: Future[dict[Extent, int | None]]
    began_s: float
    requests: int
    """How many the volume had sent to the sources by then."""


@dataclass(slots=True)
class Fill:
    """Offsets are bytes of the mirrored area. `update` commits a changed label."""

    wwid: str
    handle: MirrorHandle
    device: MirrorDevice
    update: Callable[[Callable[[Label], Label]], Label]
    used: UsedBlocks
    began_s: float = field(init=False)
    total_bytes: int = field(init=False)
    _first: Label = field(init=False)
    _due: Marks = field(init=False)
    _marked_bytes: int = field(init=False)
    _filled: int = field(init=False)
    """The label says that the leg has all unmarked chunks in front of this offset."""
    _next_s: float = 0.0
    _failed: tuple[int, float] = (-1, -math.inf)
    """Where the last write has failed, and when."""
    _written: list[FilledWindow] = field(default_factory=list)
    _writing: WindowWrite | None = None
    _checking: tuple[int, Future[list[int]]] | None = None

    def __post_init__(self) -> None:
        """md may still clear marks that are older than the leg, so those that the fill relies on are set again."""
        marks = self.device.copier.marks()
        self.device.copier.mark(marks.chunks)
        self._due = Marks(marks.bitmap, self.used.chunks(marks.bitmap) & ~marks.chunks)
        self._first = self.update(lambda label: differences.filling(label, self.wwid))
        self._filled, self._marked_bytes = self._first.annex.filled.get(self.wwid, 0), marks.bytes_beyond(0)
        self.total_bytes, self.began_s = self._due.bytes_beyond(self._filled), self.handle.ports.clock()

    def is_valid(self, label: Label) -> bool:
        """It ends if the leg was restored, a source was dropped, or the mirror has grown."""
        first, annex = self._first, label.annex
        is_same = (annex.history[-1:], label.data_bytes) == (first.annex.history[-1:], first.data_bytes)
        return is_same and annex.filled.get(self.wwid) == self._filled

    @property
    def is_done(self) -> bool:
        return self._filled >= self._due.bitmap.size

    @property
    def is_writing(self) -> bool:
        return (writing := self._writing) is not None and not writing.result.done()

    def progress(self, now_s: float) -> CopyProgress:
        left_bytes = self._due.bytes_beyond(self._filled) + self._marked_bytes
        return progress(self.total_bytes + self._marked_bytes, left_bytes, now_s - self.began_s)

    def step(self, sources: Mapping[str, str], disk: str, copy_mb_s: int) -> None:
        """A reading that has failed raises OSError here, and is started again."""
        now_s, proven_s = self.handle.ports.clock(), self.handle.proven_s.get(self.wwid, -math.inf)
        if self.is_writing:
            return
        self._collect_write(sources, now_s)
        self._verify(sources, disk, proven_s)
        if self.is_done:
            return
        if self._end < self._due.bitmap.size and len(self._written) < _WINDOWS_MAX and self._failed[1] <= proven_s:
            if now_s >= self._next_s:
                self._write(sources, disk, window_bytes(copy_mb_s), now_s)
        elif proven_s < self._failed[1] or any(proven_s < each.flushed_s for each in self._written):
            self.update(lambda label: label)  # The next label heartbeats would take seconds.

    @property
    def _end(self) -> int:
        return self._written[-1].end if self._written else self._filled

    def _write(self, sources: Mapping[str, str], disk: str, window: int, now_s: float) -> None:
        end = self._due.end_of(self._end, window, _EXTENTS_MAX)
        extents, requests = [*self._due.extents(self._end, end)], self._requests(sources)
        self._writing = WindowWrite(end, self.device.reader.copy([*sources.values()], disk, extents), now_s, requests)
        self._next_s = now_s + sum(last - first for first, last in extents) / window

    def _requests(self, sources: Mapping[str, str]) -> int:
        return sum(io.requests for io in self.device.io(sources).values())

    def _collect_write(self, sources: Mapping[str, str], now_s: float) -> None:
        """Clients get the disks for half of the time. A window that has failed is tried once more, when the leg has
        taken another label."""
        if self._writing is None:
            return
        (end, result, began_s, requests), self._writing = self._writing, None
        if has_clients(self._requests(sources) - requests, took_s := now_s - began_s):
            self._next_s = max(self._next_s, now_s + min(took_s, _REST_MAX_S))
        try:
            self._written.append(FilledWindow(end, result.result(), now_s))
        except OSError as error:
            (before, _), self._failed = self._failed, (self._end, now_s)
            if before == self._end:
                self._give_up(f"a write has failed twice: {error}")

    def _verify(self, sources: Mapping[str, str], disk: str, proven_s: float) -> None:
        if self._checking and self._checking[1].done():
            (count, result), self._checking = self._checking, None
            if result.result():
                self._give_up("that disk has not kept what was written to it")
                return
            unread = (at for each in self._written[:count] for at, digest in each.digests.items() if digest is None)
            self._record(self._written[count - 1].end, self._due.bitmap.covering(unread))
            del self._written[:count]
        if self._checking is None and (proven := [each for each in self._written if each.flushed_s <= proven_s]):
            digests = {at: digest for each in proven for at, digest in each.digests.items() if digest is not None}
            result = self.device.reader.compare([*sources.values()], disk, sorted(digests), digests)
            self._checking = len(proven), result

    def _give_up(self, reason: str) -> None:
        """Leaves the rest to md. The keeper then judges the disk, as in any other copy."""
        line = "volume=%s mirror: md copies the rest to %s, because %s; this reads the source twice; see `hactl status`"
        _log.log(NOTICE, line, self._first.volume, self.wwid, reason)
        self._written, self._checking, bitmap = [], None, self._due.bitmap
        self._record(bitmap.size, self._due.chunks & bitmap.beyond(self._filled))

    def _record(self, offset: int, lacking: int) -> None:
        if lacking:
            self.device.copier.mark(lacking)
        try:
            self.update(lambda label: members.filled(label, self.wwid, offset) if self.is_valid(label) else label)
        finally:  # A label that has found no majority stays proposed.
            if self.handle.proposed.annex.filled.get(self.wwid) == offset:
                self._filled = offset
