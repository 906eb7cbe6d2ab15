"""md's `repair` action, which makes the unused blocks of a new mirror equal."""

from __future__ import annotations

import time
from dataclasses import dataclass

from fs.mount.mirror._array import BUSY_POLL_S, BUSY_S, MdArray


@dataclass(frozen=True, slots=True)
class Equalizer:
    """Offsets are bytes of the mirrored area."""

    _array: MdArray

    def start(self, offset: int) -> None:
        """The offset must be above 0, because md shows the end only by resetting it."""
        self._array.put("sync_min", offset >> 9)
        self._array.put("sync_action", "repair")

    def action(self) -> str | None:
        """Returns "repair" or "check" while md runs one, whichever program has started it."""
        action = self._array.get("sync_action")
        return action if action in ("check", "repair") else None

    def position(self) -> int:
        return self._array.position()

    def has_finished(self) -> bool:
        """With a leg missing, md reaches the end without reading anything."""
        found = [self._array.get(name) for name in ("sync_action", "last_sync_action", "sync_min", "degraded")]
        return found == ["idle", "repair", "0", "0"]

    def cancel(self) -> None:
        if self.action():
            self._array.put("sync_action", "idle")
            until_s = time.monotonic() + BUSY_S
            while not self._array.idle() and time.monotonic() < until_s:
                time.sleep(BUSY_POLL_S)
