"""Keeps udev from competing with a failover for the CPU.

udev forks a worker for each new block device, whatever its rules say. These workers delay modprobe and the kernel
threads that carry the volume's I/O, although no step of a failover needs their results. udev's queue is not stopped,
because it would stay stopped if this process were killed.
"""

from __future__ import annotations

import contextlib
import os
import threading
from pathlib import Path

CGROUP = Path("/sys/fs/cgroup/system.slice/systemd-udevd.service")
LOWERED_S = 2.0
"""This covers the mount, the start of nfsd and the return of the clients."""
_USUAL, _LOWERED = os.SCHED_OTHER, os.SCHED_IDLE
"""A high nice value is not enough, because a thread that wakes up would still wait for the end of udev's time slice."""

_lock = threading.Lock()
_restoring: threading.Timer | None = None


def lower_priority() -> None:
    """Lowers udev's CPU priority for `LOWERED_S`, unless udev has a special scheduling policy. It never fails."""
    global _restoring
    with _lock:
        if _restoring is not None:
            _restoring.cancel()
        if not _reschedule(_USUAL, _LOWERED):
            return
        _restoring = threading.Timer(LOWERED_S, _restore)
        _restoring.daemon = False  # A command must not exit before it has restored the priority.
        try:
            _restoring.start()
        except RuntimeError:  # The node has no thread to spare.
            _reschedule(_LOWERED, _USUAL)


def _restore() -> None:
    with _lock:
        for _ in range(2):  # A worker that was forked during the first pass has inherited the low priority.
            _reschedule(_LOWERED, _USUAL)


def _reschedule(old: int, new: int) -> bool:
    """Returns whether any of udev's processes has the new policy now. One that a killed process left counts."""
    found = False
    for listing in (CGROUP / "cgroup.procs", CGROUP / "udev/cgroup.procs"):
        with contextlib.suppress(OSError):
            for pid in filter(None, map(int, listing.read_text().split())):  # 0 is a process of another namespace.
                with contextlib.suppress(OSError):  # The worker has exited.
                    if os.sched_getscheduler(pid) in (old, new):
                        os.sched_setscheduler(pid, new, os.sched_param(0))
                        found = True
    return found
