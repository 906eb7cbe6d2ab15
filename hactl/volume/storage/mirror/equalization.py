"""Makes the legs of a new mirror equal in the blocks that were never written. md reads both, and writes only where
they differ. Comparisons wait for that."""

from __future__ import annotations

import logging
from concurrent.futures import Future
from dataclasses import dataclass

from fencing.label import Label
from fencing.mirror import members
from fs.mount.mirror.model import BLOCK_BYTES, SourceRead
from hactl.volume.storage.mirror.copies import window_bytes
from hactl.volume.storage.mirror.keeper import MirrorKeeper
from hactl.volume.storage.mirror.rescue import LOST_MAX
from nodewatch._host import NOTICE

_log = logging.getLogger(__name__)

NOTE_PROGRESS_BYTES = 1 << 30
_IN_FLIGHT_BYTES = 64 << 20


@dataclass(slots=True)
class Equalization:
    keeper: MirrorKeeper
    position: int | None = None
    """It is None unless md's repair is running for hactl."""
    _search_from: int | None = None
    _search: tuple[int, Future[SourceRead]] | None = None

    def follow(self, label: Label) -> None:
        """Cancels what another program has started: a check would keep the mirror from growing, and a repair would
        overwrite an arbitrary leg."""
        equalizer, before, self.position = self.keeper.device.equalizer, self.position, None
        action, start = equalizer.action(), label.annex.unequal_from
        if action == "repair" and start:
            self.position = max(equalizer.position() & -BLOCK_BYTES, before or 0)
            if self.position - start >= NOTE_PROGRESS_BYTES:
                self._note(self.position - _IN_FLIGHT_BYTES)
        elif action:
            equalizer.cancel()
            line = "volume=%s mirror: cancelled a %s that another program started; use `hactl volume compare`"
            _log.log(NOTICE, line, label.volume, action)
        elif before is not None and not self.keeper.device.idle():
            self.position = before
        elif before is not None and equalizer.has_finished():
            self._note(0)
        elif before is not None and members.is_whole(label):  # md aborts at a block that neither leg can read.
            self._search_from = max(before - _IN_FLIGHT_BYTES, 0)

    def advance(self, label: Label) -> None:
        """The mirror is whole and idle."""
        if self.keeper.rescue.found:
            return
        if self._search_from is None:
            first, _ = self.keeper.device.data_extent()
            self.keeper.device.equalizer.start(start := max(first, label.annex.unequal_from & -BLOCK_BYTES))
            self.position = start
        else:
            self._find_lost_blocks(label, self._search_from)

    def interrupt(self) -> None:
        if self.position is not None:
            self.position = None
            self.keeper.device.equalizer.cancel()

    def _find_lost_blocks(self, label: Label, start: int) -> None:
        keeper, (_, size) = self.keeper, self.keeper.device.data_extent()
        if self._search is None:
            disks, end = [*map(keeper.disk, members.legs(label))], min(start + window_bytes(label.copy_mb_s), size)
            self._search = end, keeper.device.reader.read(disks, [(start, end)], LOST_MAX)
        elif self._search[1].done():
            (end, search), self._search = self._search, None
            keeper.rescue.add(search.result().unreadable)
            self._search_from = None if end == size or keeper.rescue.found else end

    def _note(self, offset: int) -> None:
        self.keeper.update(lambda label: members.noted(label, unequal_from=offset))
