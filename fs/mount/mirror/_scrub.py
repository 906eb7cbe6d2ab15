"""md's actions `check` and `repair`, which only other programs start on a mirror."""

from __future__ import annotations

import time

from fs.mount.mirror._array import BUSY_POLL_S, BUSY_S, MdArray


def cancel_scrub(array: MdArray) -> str | None:
    """Returns the action that was running."""
    if (action := array.get("sync_action")) not in ("check", "repair"):
        return None
    array.put("sync_action", "idle")
    until_s = time.monotonic() + BUSY_S
    while not array.idle() and time.monotonic() < until_s:
        time.sleep(BUSY_POLL_S)
    return action
