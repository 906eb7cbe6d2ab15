"""Lets the mirrors of a node take turns at copying and comparing their legs.

When a server returns, all of its legs need a copy and then a comparison. Together they would keep the primary from
checking its disks in time, and it would pause its volumes. A turn has a time limit, so a copy that takes hours or makes
no progress delays the next one only briefly.
"""

from __future__ import annotations

import math
import threading

TURN_S = 10.0
WAITING_S = 6.0
"""A mirror that waits does not poll. If it waits for a copy, it asks again after each label, so this must exceed the
keeper's `LABEL_HEARTBEAT_S`."""


class CopyTurns:
    """Any thread may call the methods."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holder: object = None
        self._is_copy = False
        self._began_s = self._copy_refused_s = -math.inf

    def take(self, holder: object, now_s: float, *, for_copy: bool) -> bool:
        """Returns whether it is the holder's turn. A copy never waits for a comparison, because its volume lacks
        redundancy."""
        with self._lock:
            if self._holder is not None and now_s - self._began_s < TURN_S and (self._is_copy or not for_copy):
                if for_copy and holder is not self._holder:
                    self._copy_refused_s = now_s
                return holder is self._holder
            if not for_copy and now_s - self._copy_refused_s < WAITING_S:
                return False
            self._holder, self._is_copy, self._began_s = holder, for_copy, now_s
            return True

    def end(self, holder: object) -> None:
        with self._lock:
            if holder is self._holder:
                self._holder = None
