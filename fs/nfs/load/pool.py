"""How many threads nfsd gets, and how many of them one connection may occupy (pure).

A thread stays with its request while that waits for the disk. A request that needs no disk, such as an open, a renewal
or a reclaim, is therefore quick exactly if a thread is free. The rules keep some threads free:

- When three quarters of the threads are busy, the pool doubles, up to a ceiling that depends on the host's memory.
- If it cannot grow, the number of requests that nfsd takes from one connection is halved until threads are free. Other
  requests of that connection wait in its socket, and TCP slows the sender down. The limit rises again while
  there is room, and ends `ALERT_S` after it was last needed.
- After each `SHRINK_AFTER_S` in which less than half was busy, the pool shrinks by at most half, down to its minimum.

Sources: Linux net/sunrpc/svc_xprt.c (`svc_xprt_slots_in_range`) and fs/nfsd/nfssvc.c.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

THREADS_MAX = 256
"""A planned move must stop every thread."""
MEMORY_SHARE = 16
"""The threads of one volume may use this fraction of the host's memory."""
MEMORY_RESERVE = 8
"""No thread is added while less than this fraction of the host's memory is available."""
LIMIT_MIN = 4
"""The limit applies to the host's other volumes too. With it, a client with `nconnect=16` occupies 64 threads."""
SHRINK_AFTER_S = 30.0
ALERT_S = 10.0
"""For so long after nfsd started or was busy, even a pool of the minimum size is watched."""
STUCK_AFTER_S = 1.0
FIRST_LOOK_S = 0.2
_THREAD_OVERHEAD_BYTES = 64 << 10
_SOON_S, _OFTEN_S, _SELDOM_S = 0.02, 0.2, 2.0
_THREADS_READ_PER_S = 64


def ceiling(total_bytes: int, available_bytes: int, block_bytes: int) -> int:
    """The size up to which a pool may grow now. A thread has a buffer for a request, and in Linux 7.2 another one for
    the reply."""
    if available_bytes < total_bytes // MEMORY_RESERVE:
        return 0
    return min(THREADS_MAX, total_bytes // MEMORY_SHARE // (2 * block_bytes + _THREAD_OVERHEAD_BYTES))


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolSample:
    now_s: float
    threads: int
    busy: int
    blocked: int
    """The busy threads that wait for the disk or for a lock."""
    hangs: bool = False
    """One of them has not run for seconds, although others may transfer data."""
    progress: int
    """Changes whenever nfsd or the disk transfers data."""
    ceiling: int
    allowed: int = THREADS_MAX
    """The storage has room for the requests of only so many threads."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolPlan:
    minimum: int
    threads: int
    limit: int | None = None
    """How many requests of one connection may run at once. None means any number."""
    look_in_s: float | None = FIRST_LOOK_S
    """When the next sample is due. None means only when the health check had to wait for nfsd."""
    stuck: bool = False
    """Nothing is transferred, and the blocked threads would fill a pool of the minimum size."""
    alert_until_s: float
    window_s: float
    """When the pool last changed its size, or was last found to be needed."""
    peak: int = 0
    """The most busy threads since `window_s`."""
    progress: int | None = None
    flowing_s: float
    """When data last moved, or fewer than `minimum` threads were blocked."""

    @classmethod
    def first(cls, minimum: int, threads: int, now_s: float) -> PoolPlan:
        return cls(minimum=minimum, threads=threads, alert_until_s=now_s + ALERT_S, window_s=now_s, flowing_s=now_s)

    def can_skip(self, busy_at_most: int, now_s: float) -> bool:
        """Returns whether a sample would change nothing. It would read every thread."""
        return self._is_plain and self.look_in_s == self._interval_s(now_s) and 0 <= 4 * busy_at_most < 3 * self.threads

    @property
    def _is_plain(self) -> bool:
        return self.threads == self.minimum and self.limit is None and not self.stuck

    def rest_s(self, watched: int) -> float | None:
        """The node's `watched` pools share one pace while they have room. A waiting health check ends the rest."""
        if self.look_in_s is None or not self._is_plain or 4 * self.peak >= 3 * self.threads:
            return self.look_in_s
        return min(_SELDOM_S, self.look_in_s * max(1, watched))

    def after(self, sample: PoolSample) -> PoolPlan:
        now_s, moved = sample.now_s, sample.progress != self.progress
        crowded = 4 * sample.busy >= 3 * sample.threads
        limited = self.limit is not None and sample.busy >= self.limit
        flowing_s = now_s if moved or sample.blocked < self.minimum else self.flowing_s
        plan = replace(
            self,
            threads=sample.threads,
            peak=max(self.peak, sample.busy),
            progress=sample.progress,
            flowing_s=flowing_s,
            stuck=now_s - flowing_s >= STUCK_AFTER_S,
            alert_until_s=now_s + ALERT_S if crowded or limited else self.alert_until_s,
        )
        allowed = max(self.minimum, sample.allowed)
        if sample.threads > allowed and not sample.hangs and (moved or not sample.blocked):
            return replace(plan, threads=allowed, window_s=now_s, peak=0, look_in_s=_SOON_S)
        if crowded and sample.threads < min(sample.ceiling, allowed):
            threads = min(2 * sample.threads, sample.ceiling, allowed)
            return replace(plan, threads=threads, window_s=now_s, peak=0, look_in_s=_SOON_S)
        plan = replace(plan, limit=self._limit(sample, moved))
        if now_s - self.window_s >= SHRINK_AFTER_S:
            plan = replace(plan, threads=plan._shrunk(sample, moved), window_s=now_s, peak=0)
        return replace(plan, look_in_s=_OFTEN_S if crowded and plan.limit != self.limit else plan._interval_s(now_s))

    def _limit(self, sample: PoolSample, moved: bool) -> int | None:
        """A volume whose disk does nothing gains no threads from a limit, and must not slow down the others."""
        if not moved and sample.busy:
            return self.limit
        if 8 * sample.busy >= 7 * sample.threads:
            return max(LIMIT_MIN, (self.limit or sample.threads) // 2)
        if self.limit is None or 2 * sample.busy >= sample.threads:
            return self.limit
        if sample.busy >= self.limit:
            return self.limit * 3 // 2
        return self.limit if sample.now_s < self.alert_until_s else None

    def _shrunk(self, sample: PoolSample, moved: bool) -> int:
        """The kernel waits for a thread that it stops, and holds a mutex of all the host's NFS servers meanwhile. So no
        thread is stopped while one may hang."""
        if self.limit is not None or sample.hangs or (sample.blocked and not moved):
            return self.threads
        return min(self.threads, max(self.minimum, self.threads // 2, 2 * self.peak))

    def _interval_s(self, now_s: float) -> float | None:
        if now_s < self.alert_until_s:
            return min(_SELDOM_S, max(_OFTEN_S, self.threads / _THREADS_READ_PER_S))
        return _SELDOM_S if self.threads > self.minimum or self.limit is not None else None
