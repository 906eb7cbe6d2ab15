"""Tells a slow start from a hung one while it does no disk I/O.

On a slow host, loading modules, creating devices and starting helpers take many seconds. The volume's thread, or a
program that it started, keeps running meanwhile. A thread whose system call hangs does not run at all.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

WATCH_AFTER_S = 1.0
"""An ordinary step ends sooner, so an ordinary failover spends no time on reading /proc."""
WATCH_UNTIL_S = 60.0
"""A step that still runs after this time may be in an endless loop."""


class ThreadSample(NamedTuple):
    runnable: bool = False
    """The thread or one of its descendants is using a CPU, or is waiting for one."""
    sleeps: int = 0


def sample_thread(thread_id: int) -> ThreadSample:
    """The sleeps of children do not count, because idle helpers wake up periodically."""
    statuses = list(_statuses(thread_id))
    runnable = any(status.get("State", "").startswith("R") for status in statuses)
    return ThreadSample(runnable, int(statuses[0]["voluntary_ctxt_switches"]) if statuses else 0)


def _statuses(thread_id: int) -> Iterator[dict[str, str]]:
    """Yields the status of the thread, and then those of its descendants."""
    task = Path(f"/proc/{thread_id}/task/{thread_id}")
    with suppress(OSError):  # It has just ended.
        yield dict(line.partition(":\t")[::2] for line in (task / "status").read_text(errors="replace").splitlines())
        for child in (task / "children").read_text().split():
            yield from _statuses(int(child))


class ThreadActivity:
    """The thread calls `attach`. The other methods run on the event loop."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._thread_id = self._count = 0
        self._began_s = self._sampled_s = now_s()
        self._sleeps: int | None = None

    def attach(self) -> None:
        self._thread_id = threading.get_native_id()

    def begin_step(self) -> None:
        self._began_s, self._sleeps = self._now_s(), None

    def progress(self) -> int:
        """Grows while the thread is active, but at most twice a second, since each change causes a report."""
        now_s = self._now_s()
        if WATCH_AFTER_S <= now_s - self._began_s < WATCH_UNTIL_S and now_s - self._sampled_s >= WATCH_AFTER_S / 2:
            sample = sample_thread(self._thread_id)
            self._count += sample.runnable or self._sleeps not in (None, sample.sleeps)
            self._sleeps, self._sampled_s = sample.sleeps, now_s
        return self._count
