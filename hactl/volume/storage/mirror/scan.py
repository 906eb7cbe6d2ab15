"""One pass of a comparison over the legs: what is left of it, and when its next window may begin. Pure."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from fs.mount.mirror.model import BLOCK_BYTES, Extent
from fs.mount.mirror.used import UsedBlocks

NAMED_MAX = 16
"""The annex keeps the first block of so many differing ranges."""
RESTS_FOR_CLIENTS = 6
"""While clients use the volume, a pass rests for so many times the duration of each window. They then keep more than
four fifths of their rate, even if a window should stop them completely."""
_BUSY_REQUESTS_S = 10
"""Clients that send fewer requests in a second do not notice a comparison."""
_FIRST_WINDOW_BYTES, _WINDOW_S = 16 << 20, 1.0
"""Windows grow and shrink so that one takes about this long, because a pass rests only between them."""


@dataclass(slots=True, kw_only=True)
class Scan:
    """Offsets are bytes of the mirrored area."""

    branch: object
    """The label begins a new branch whenever a leg is dropped, which ends the pass."""
    used: UsedBlocks
    pending: list[Extent]
    """The ranges that are not compared yet, in the order of their turns."""
    total_bytes: int
    started_s: float
    requests: tuple[int, float]
    """The number of the volume's own requests to the legs, and when they were counted."""
    left_bytes: int = field(init=False)
    done_bytes: int = 0
    noted_bytes: int = 0
    """The part of `done_bytes` that the label records."""
    left_s: int | None = None
    next_s: float = 0.0
    differing_bytes: int = 0
    differing_at: list[int] = field(default_factory=list)
    _length: int = _FIRST_WINDOW_BYTES
    _window: Extent = (0, 0)
    """The bytes that the present window has, and the offset at which it ends."""
    _began_s: float = 0.0

    def __post_init__(self) -> None:
        self.left_bytes = sum(self.used.bytes_in(*extent) for extent in self.pending)

    @property
    def percent(self) -> int:
        return min(max(100 * (self.total_bytes - self.left_bytes) // max(self.total_bytes, 1), 0), 99)

    def begin_window(self, now_s: float, bytes_max: int, bytes_per_s: float) -> list[Extent]:
        """Returns the ranges to read."""
        self._length = room = min(self._length, bytes_max)
        extents, end = list[Extent](), self.pending[0][1]
        for first, last in self.used.extents(*self.pending[0]):
            if not room:
                end = first
                break
            extents.append((first, min(last, first + room)))
            if (room := room - (last - first)) < 0:
                room, end = 0, extents[-1][1]
                break
        self._window, self._began_s = (self._length - room, end), now_s
        self.next_s = now_s + (self._length - room) / bytes_per_s
        return extents

    def end_window(self, ended_s: float, requests: int, *, is_urgent: bool) -> None:
        """Unless the pass `is_urgent`, other volumes get the disks for half of the time."""
        (length, end), (_, last), took_s = self._window, self.pending[0], ended_s - self._began_s
        self.pending[:1] = [(end, last)] if end < last else []
        self.done_bytes, self.left_bytes = self.done_bytes + length, max(self.left_bytes - length, 0)
        self._length = max(self._length // 2 & -BLOCK_BYTES, 1 << 20) if took_s > _WINDOW_S else self._length * 2
        (before, counted_s), self.requests = self.requests, (requests, ended_s)
        rests = RESTS_FOR_CLIENTS if has_clients(requests - before, ended_s - counted_s) else 0 if is_urgent else 1
        self.next_s = max(self.next_s, ended_s + rests * took_s)
        self.left_s = _coarse((self.next_s - self.started_s) * self.left_bytes / max(self.done_bytes, 1))

    def add(self, offsets: list[int]) -> None:
        """Records blocks that differ."""
        self.differing_bytes += len(offsets) * BLOCK_BYTES
        firsts = sorted(set(offsets) - {offset + BLOCK_BYTES for offset in offsets})
        self.differing_at = [*self.differing_at, *firsts][:NAMED_MAX]


def has_clients(requests: int, seconds: float) -> bool:
    """Returns whether clients would notice a pass. `requests` counts what the volume has sent to its legs."""
    return requests > _BUSY_REQUESTS_S * max(seconds, 1)


def _coarse(seconds: float) -> int:
    """Rounds up to minutes or hours, because every change of a report is sent to all nodes."""
    unit = 3600 if seconds > 3 * 3600 else 60
    return unit * math.ceil(seconds / unit)
