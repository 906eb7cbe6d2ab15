"""Finds an nfsd thread that hangs, and decides when the threads are worth reading (pure).

A thread whose state is D, and whose count of context switches is unchanged, has not run since it was first seen so.
Whether something explains that wait is decided in `hactl/volume/state_machine/verdict.py`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

LOOK_EVERY_S = 4.0
HUNG_AFTER_S = 5.0


@dataclass(frozen=True, slots=True, kw_only=True)
class BusyThread:
    blocked: bool
    """It sleeps uninterruptibly."""
    switches: int
    upcall: bool = False
    """It waits for a daemon, such as the recorder or gssproxy."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hang:
    """The longest wait of a thread."""

    waited_s: float
    upcall: bool = False
    """A thread waits for a daemon, and others may wait for that thread."""
    behind_work: bool = False
    """Another thread has been busy for as long, and still runs. It may hold the lock that this one needs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Seen:
    thread: BusyThread
    busy_s: float
    """Since when every look has found it busy."""
    ran_s: float
    """When it was last known to have run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HangWatch:
    looked_s: float = 0.0
    requests: int | None = None
    """The requests that had begun before the last look. None if that is unknown."""
    busy: Mapping[int, _Seen] = field(default_factory=dict)

    def is_due(self, now_s: float) -> bool:
        """A thread that has not run between two looks is followed at every check."""
        is_suspect = any(seen.ran_s < self.looked_s for seen in self.busy.values())
        return is_suspect or now_s - self.looked_s >= LOOK_EVERY_S

    def is_idle(self, requests: int | None) -> bool:
        """No thread can be busy, because none was at the last look and no request has begun since."""
        return not self.busy and requests is not None and requests == self.requests

    def after(self, threads: Mapping[int, BusyThread], requests: int | None, now_s: float) -> HangWatch:
        busy = {}
        for pid, thread in threads.items():
            before = self.busy.get(pid) or _Seen(thread=thread, busy_s=now_s, ran_s=now_s)
            stands = thread.blocked and thread == before.thread
            busy[pid] = _Seen(thread=thread, busy_s=before.busy_s, ran_s=before.ran_s if stands else now_s)
        return HangWatch(looked_s=now_s, requests=requests, busy=busy)

    @property
    def hang(self) -> Hang | None:
        since_s = min((seen.ran_s for seen in self.busy.values()), default=self.looked_s)
        if self.looked_s - since_s < HUNG_AFTER_S:
            return None
        return Hang(
            waited_s=self.looked_s - since_s,
            upcall=any(seen.thread.upcall for seen in self.busy.values()),
            behind_work=any(seen.busy_s <= since_s and seen.ran_s == self.looked_s for seen in self.busy.values()),
        )
