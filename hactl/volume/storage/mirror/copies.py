"""Copies to an attached leg: read the source, let md copy, compare the disks, and advance.

md skips a range that it cannot read, and may then report the copy as finished. So it gets one window at a time, and
the leg counts only when hactld has found each window on it. The target gets every write meanwhile, so a block is good
if it had the same contents on both disks at any two moments of the copy.

Reading ahead keeps md away from bad sectors, at which Linux 7 fails all later writes (`fs/mount/mirror/_shield.py`).

md clears the bitmap behind itself, whether or not a window has been verified. The label therefore names a window
BEFORE md gets it, and the next copy repeats what the label names.

A target that md has finished counts as in sync, even if hactld hangs before it can confirm that. md then drops a
complete leg for a read error that it cannot repair from the target. So md gets the last block only after all others
are verified and no longer hidden, and the copy cannot begin again after that.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import NamedTuple

from fs.mount._file_system import MirrorDevice
from fs.mount.mirror.model import BLOCK_BYTES, BlockState, CopyProgress, Extent, Marks, SourceRead, progress
from hactl.volume.storage.mirror.rescue import LOST_MAX, Rescue

_WINDOWS_MAX = 3
_PARTS_MIN, _PART_BYTES = 32, 32 << 20
"""Even a small mirror gets many windows, so that reading, copying and verifying overlap."""
_STOPPED_S = 2.0
"""md also looks idle for a moment before it begins. If it is slower than this, the copy only starts again."""
_ANNOUNCED_WINDOWS, _EXTENTS_MAX = 10, 32
"""One label names so many windows ahead, but at most so many separate ranges."""


def window_bytes(copy_mb_s: int) -> int:
    """Returns what may be copied or compared in about a second."""
    return min(copy_mb_s, 1024) << 20


class CopyFailed(Exception):
    """The copy must start again. `target` is the leg that differs from a readable source, if there is one."""

    def __init__(self, reason: str, target: str | None = None) -> None:
        super().__init__(reason)
        self.target = target


@dataclass(slots=True)
class CopyWindow:
    """A range that md may copy, and that is not verified yet."""

    start: int
    end: int
    digests: Mapping[Extent, int]
    targets: list[str]
    """The legs that have yet to be compared. The other fields concern the first one."""
    comparing: Future[list[int]] | None = None
    doubtful: list[int] = field(default_factory=list)


class Reading(NamedTuple):
    start: int
    end: int
    result: Future[SourceRead]


@dataclass(slots=True, kw_only=True)
class VerifiedCopy:
    """Offsets are bytes of the mirrored area. `targets` has the disks by WWID. `announce` commits a label."""

    device: MirrorDevice
    rescue: Rescue
    marks: Marks
    targets: Mapping[str, str]
    announce: Callable[[tuple[Extent, ...]], object]
    began_s: float
    filled_bytes: int = 0
    """What the target has got since `began_s`, before it was attached."""
    _running_s: float = 0.0
    _allowed: int = 0
    _announced: int = 0
    _hidden: Extent | None = None
    _searched: int = 0
    _windows: deque[CopyWindow] = field(default_factory=deque)
    _reading: Reading | None = None

    @property
    def is_ending(self) -> bool:
        """md has got the last block, and may count the targets as in sync at any moment."""
        return self._allowed == self.marks.bitmap.size

    @property
    def is_verified(self) -> bool:
        return self.is_ending and not self._windows

    @property
    def _lacks_only_the_last_block(self) -> bool:
        return self._allowed == self.marks.bitmap.size - BLOCK_BYTES and not self._windows

    def progress(self, now_s: float) -> CopyProgress:
        verified = self._windows[0].start if self._windows else self._allowed
        total_bytes = self.filled_bytes + self.marks.bytes_beyond(0)
        return progress(total_bytes, self.marks.bytes_beyond(verified), now_s - self.began_s)

    def step(self, sources: Mapping[str, str], window: int, now_s: float) -> None:
        """`sources` has the disks of the complete legs, and md reads from the first. Work that has failed raises
        OSError here, and is started again."""
        copier, size = self.device.copier, self.marks.bitmap.size
        is_idle, in_sync = self.device.idle(), all(map(copier.is_in_sync, self.targets))
        if in_sync or not is_idle:
            self._running_s = now_s
        elif now_s - max(self._running_s, self.began_s) >= _STOPPED_S:
            raise CopyFailed("md has stopped")
        copied = size if in_sync else min(copier.position(), size - BLOCK_BYTES)
        self._verify(sources, copied)
        if self._lacks_only_the_last_block:
            self._hide((self._allowed, size))
        self._collect_reading()
        if not self._windows and copied >= self._allowed and self.rescue.copy_as_zeros(sources, self._allowed):
            self._allowed += BLOCK_BYTES
        copier.allow(None if self.is_ending else self._allowed)
        is_ahead = len(self._windows) == _WINDOWS_MAX or sum(each.end > copied for each in self._windows) > 1
        if self._reading is None and not is_ahead:
            self._read([*sources.values()], min(window, max(size // _PARTS_MIN, _PART_BYTES)))

    def _verify(self, sources: Mapping[str, str], copied: int) -> None:
        while self._windows and (window := self._windows[0]).end <= copied:
            wwid = window.targets[0]
            if window.doubtful:
                self._recheck(sources, wwid, window)
            elif window.comparing is None:
                extents = [*self.marks.extents(window.start, window.end)]
                disks = [*sources.values()]
                window.comparing = self.device.reader.compare(disks, self.targets[wwid], extents, window.digests)
                return
            elif window.comparing.done():
                comparing, window.comparing = window.comparing, None
                window.doubtful = comparing.result()
            else:
                return
            if window.doubtful:
                return
            window.targets.pop(0)
            if not window.targets:
                self._windows.popleft()

    def _recheck(self, sources: Mapping[str, str], wwid: str, window: CopyWindow) -> None:
        """Clients wait for this, so it happens at most once in each step."""
        findings = self.device.reader.recheck([*sources], wwid, window.doubtful, repair_source=False)
        for offset, finding in findings.items():
            if finding is BlockState.LOST:
                raise CopyFailed(f"the source cannot be read at byte {offset}")
            if finding is BlockState.DIFFERENT:
                raise CopyFailed(f"it differs from the source at byte {offset}", wwid)
        window.doubtful = window.doubtful[len(findings) :]

    def _collect_reading(self) -> None:
        if (reading := self._reading) is None or not reading.result.done():
            return
        self._reading = None
        digests, unreadable = reading.result.result()
        self.rescue.add(unreadable)
        self._searched = max(unreadable) + BLOCK_BYTES if len(unreadable) == LOST_MAX else reading.end
        end = min(reading.end, *self.rescue.found) if self.rescue.found else reading.end
        if reading.start == self._allowed < end <= self._announced:
            self._windows.append(CopyWindow(reading.start, end, digests, sorted(self.targets)))
            self._allowed = end

    def _read(self, disks: Sequence[str], window: int) -> None:
        """md keeps the last block until all else is verified, because it would read from a leg that it has finished."""
        size, found = self.marks.bitmap.size, self.rescue.found
        start, end = self._allowed, min([size if self._lacks_only_the_last_block else size - BLOCK_BYTES, *found])
        if start < end:
            if start >= self._announced:
                self._announce(start, window)
            end = min(end, self._announced)
        elif 0 < len(found) < LOST_MAX:  # The copy waits, so the search continues and lists further blocks.
            start, end = max(self._searched, max(found) + BLOCK_BYTES), size
        if start < end:
            # Newer kernels also copy the chunks that clients have written since the leg was attached.
            needed = self.marks._replace(chunks=self.marks.chunks | self.device.copier.marks().chunks)
            end = min(end, needed.end_of(start, window, _EXTENTS_MAX))
            result = self.device.reader.read(disks, [*needed.extents(start, end)], LOST_MAX)
            self._reading = Reading(start, end, result)

    def _announce(self, start: int, window: int) -> None:
        end = self.marks.end_of(start, _ANNOUNCED_WINDOWS * window, _EXTENTS_MAX)
        unverified = self._windows[0].start if self._windows else start, end
        self.announce(tuple(self.marks.extents(*unverified)))
        self._hide(unverified)
        self._announced = end

    def _hide(self, unverified: Extent) -> None:
        if unverified != self._hidden:
            for wwid, disk in self.targets.items():
                self.device.copier.hide(wwid, disk, unverified)
            self._hidden = unverified
