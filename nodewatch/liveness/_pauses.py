"""Notices that this virtual machine was paused together with its clocks.

The kernel's clocks cannot show that, but the real-time clock (RTC) of QEMU follows the time of its host. It counts
whole seconds, so every pause of two seconds is noticed, and none below one second. Setting the RTC forward looks like a
pause, which costs one round trip of heartbeats.

The value comes from sysfs, because only one program at a time can open /dev/rtc0.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

from nodewatch._host import clock_ms

LOOK_MS = 25
"""A node that serves reads the RTC this often."""
_SLACK_MS = 100


class PauseDetector:
    def __init__(self, read_s: Callable[[], int], now_ms: Callable[[], int] = clock_ms) -> None:
        self._read_s = read_s
        self._now_ms = now_ms
        self._last: tuple[int, int] | None = None
        """The last reading, and the time just before it."""
        self.due_ms = 0

    def paused(self) -> bool:
        """Returns whether the RTC has advanced further than the kernel's clock since the last call."""
        before_ms, last = self._now_ms(), self._last
        try:
            seconds = self._read_s()
        except (OSError, ValueError):
            return False
        finally:
            self.due_ms = self._now_ms() + LOOK_MS
        self._last = seconds, before_ms
        return last is not None and (seconds - last[0] - 1) * 1000 > self._now_ms() - last[1] + _SLACK_MS


def detector(rtc: Path = Path("/sys/class/rtc/rtc0"), cpus: Path = Path("/proc/cpuinfo")) -> PauseDetector | None:
    """Returns None unless the RTC is emulated. Real ones can be slow to read, and physical hosts do not pause."""
    with contextlib.suppress(OSError):
        name = (rtc / "name").read_text()
        if name.startswith("rtc-pl031") or (name.startswith("rtc_cmos") and " hypervisor" in cpus.read_text()):
            fd = os.open(rtc / "since_epoch", os.O_RDONLY)
            return PauseDetector(lambda: int(os.pread(fd, 32, 0)))
    return None
