"""Watches the threads of one NFS server, and carries out what `pool.py` decides.

An idle volume is not watched. The health check sends a NULL request twice a second anyway, and a late reply to it wakes
the governor.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import replace
from io import FileIO

from fs.kernel._io_stats import io_times
from fs.kernel.threads._periodic import JOBS
from fs.kernel.threads._pool import namespaces_of
from fs.nfs._nfsd import Nfsd
from fs.nfs.load import _connections, pool
from fs.nfs.load._export_stats import read_export_stats
from fs.nfs.load._limit import HOST_LIMIT
from fs.nfs.load._threads import PROC, NfsdThreads
from fs.nfs.load.hangs import Hang, HangWatch
from fs.nfs.load.pool import PoolPlan, PoolSample
from fs.nfs.load.requests import segments
from fs.nfs.load.statistics import NfsCounters, NfsLoad, NullWaits, parse_counters
from fs.nfs.load.traffic import TrafficCounters, parse_entries
from fs.shared import _libc

_log = logging.getLogger(__name__)

LATE_S = 0.002
"""A free thread answers sooner. If the delay had another cause, it costs one look at the threads."""
_RETRY_S = 2.0
_HUNG_POLL_S = 0.2
_watched: set[str] = set()
"""The volumes of this node whose pools are sampled regularly."""


class Governor:
    """`start_threads`, `start` and `stop` belong to the volume's worker thread. Any thread may call the others."""

    def __init__(self, server: Nfsd, io_done: Callable[[], int]) -> None:
        self._server = server
        self._spec = server.spec
        self._io_done = io_done
        self._threads = NfsdThreads(server.run / "thread-ids")
        self._changing = threading.Lock()
        self._job = f"load-{self._spec.name}"
        self._worker_id = 0
        self._statistics: FileIO | None = None
        self._plan: PoolPlan | None = None
        """None while nfsd must be left alone."""
        self._waits = NullWaits()
        self._late = False
        self._allowed_bytes: int | None = None
        self._hangs = HangWatch()
        self._ended: int | None = None
        """A lower bound of the requests that had ended at the last sample. nfsd counts a request when it begins."""

    def start_threads(self, running: int) -> None:
        """Brings nfsd up to its minimum. A failover starts no more threads than that."""
        with self._changing, self._threads.starting(first=not running):
            self._server.set_threads(self._spec.threads)

    def start(self, threads: int) -> None:
        """Must be called in the volume's namespaces."""
        self.stop()
        with self._changing:
            self._worker_id, self._ended = threading.get_native_id(), None
            with suppress(FileNotFoundError):  # Older kernels count only for the whole host.
                self._statistics = FileIO(PROC / "thread-self/net/rpc/nfsd")
            self._set_limit(None)
            JOBS.start(self._job, self._look, pool.FIRST_LOOK_S)
            self._plan = PoolPlan.first(self._spec.threads, threads, time.monotonic())

    def stop(self) -> None:
        """When this returns, the governor changes nothing any more, and has withdrawn its limit."""
        with self._changing:
            plan, self._plan = self._plan, None
            if plan is not None:
                JOBS.stop(self._job, wait=False)
            if self._statistics is not None:
                self._statistics.close()
            _watched.discard(self._spec.name)
            if plan is not None and plan.limit is not None:
                self._set_limit(None)

    def limit_requests(self, size_bytes: int | None) -> None:
        """Keeps the pool so small that its threads together write no more than this. Its minimum stays."""
        self._allowed_bytes = size_bytes
        JOBS.wake(self._job)

    def probed(self, wait_s: float | None) -> None:
        """Takes the time until nfsd answered the health check, or None if it has not answered yet."""
        if wait_s is not None:
            self._waits = self._waits.added(wait_s)
        self._late = wait_s is None or wait_s > LATE_S
        # A look reads every thread. On a busy CPU each reply is late, so a watched pool keeps its own pace.
        if wait_s is None or (self._late and (plan := self._plan) is not None and plan.look_in_s is None):
            JOBS.wake(self._job)

    @property
    def stuck(self) -> bool:
        return (plan := self._plan) is not None and plan.stuck

    @property
    def hangs(self) -> bool:
        return self._hangs.hang is not None

    def find_hang(self) -> Hang | None:
        """Belongs to the health check. While no request arrives, it reads only their counter, and that rarely."""
        if self._plan is None:
            return None
        if self._hangs.is_due(now_s := time.monotonic()):
            requests = counters.requests if (counters := self._counters()) else None
            threads = {} if self._hangs.is_idle(requests) else self._threads.busy()
            self._hangs = self._hangs.after(threads, requests, now_s)
        return self._hangs.hang

    def outwait_hang(self) -> None:
        """Returns when no thread is known to hang, which may be never. It must precede a stop of nfsd.

        The kernel would wait for that thread too, but with a mutex that all NFS servers of the host need."""
        while self.hangs:
            self._hangs = self._hangs.after(self._threads.busy(), None, time.monotonic())
            if self.hangs:
                time.sleep(_HUNG_POLL_S)

    def load(self) -> NfsLoad | None:
        """Waits neither for the disk nor for nfsd."""
        if (plan := self._plan) is None:
            return None
        idle, *busy = self._threads.states()
        return NfsLoad(
            threads=plan.threads,
            busy=sum(busy) if idle + sum(busy) >= min(plan.threads, plan.minimum) else None,
            limit=plan.limit,
            waits=self._waits,
            counters=self._counters(),
            disk=io_times(self._spec.device),
        )

    def traffic(self, export_at: Callable[[str], str], names: Mapping[str, str]) -> TrafficCounters:
        """Waits neither for the disk nor for nfsd. Raises OSError."""
        at_s, counters, messages, text = time.monotonic(), self._counters(), [], ""
        if self._plan is not None:
            with namespaces_of(self._worker_id, "net"):
                messages = _connections.dump(self._server.family)
            text = read_export_stats(self._server.control)
        return TrafficCounters(
            at_s=at_s,
            entries=parse_entries(text, export_at),
            connections=segments(messages),
            requests=counters.requests if counters else None,
            disk=io_times(self._spec.device),
            names=names,
        )

    def _look(self) -> float | None:
        with self._changing:
            plan = self._plan
        try:
            return self._adjust(plan) if plan else None
        except OSError as error:
            _log.warning("volume=%s the number of nfsd threads was not adjusted: %s", self._spec.name, error)
            return _RETRY_S

    def _adjust(self, before: PoolPlan) -> float | None:
        counters = self._counters()
        if counters and self._ended is not None and before.can_skip(counters.requests - self._ended, time.monotonic()):
            with self._changing:
                self._plan = replace(before, flowing_s=time.monotonic()) if self._plan is before else self._plan
            return before.rest_s(len(_watched))
        sample = self._sample(counters)
        self._ended = counters.requests - sample.busy if counters else None
        if not sample.threads:  # Another process stopped nfsd. Only a repair may start it again.
            return None
        plan = before.after(sample)
        with self._changing:
            if self._plan is not before:
                return 0
            if plan.threads != sample.threads and self._server.threads():
                self._resize(plan.threads, grows=plan.threads > sample.threads)
            if plan.limit != before.limit:
                self._set_limit(plan.limit)
            self._plan = plan
            (_watched.discard if plan.look_in_s is None else _watched.add)(self._spec.name)
        if plan.limit is not None and before.limit is None:
            _log.warning(
                "volume=%s nfsd is overloaded (%d of %d threads are busy); limiting the requests of each connection",
                *(self._spec.name, sample.busy, plan.threads),
            )
        return plan.rest_s(len(_watched))

    def _resize(self, threads: int, *, grows: bool) -> None:
        """The kernel takes the server's scope from the host name of the thread that writes to `threads`."""
        with namespaces_of(self._worker_id, "uts"), self._threads.starting(first=False) if grows else nullcontext():
            self._server.set_threads(threads)

    def _sample(self, counters: NfsCounters | None) -> PoolSample:
        threads = self._server.threads()
        idle, blocked, running = self._threads.states()
        # Threads are unknown if a full /run has lost their IDs. A late reply suggests that none of them is free.
        unknown = max(0, threads - idle - blocked - running) if self._late and not idle else 0
        memory = {line.split(":")[0]: line.split()[1] for line in _libc.read_text(PROC / "meminfo").splitlines()}
        total, available = int(memory["MemTotal"]) << 10, int(memory["MemAvailable"]) << 10
        block_bytes, allowed_bytes = self._server.block_bytes(), self._allowed_bytes
        return PoolSample(
            now_s=time.monotonic(),
            threads=threads,
            busy=blocked + running + unknown,
            blocked=blocked + unknown,
            hangs=self.hangs,
            progress=self._io_done() + (sum(counters.data_bytes.values()) if counters else 0),
            ceiling=pool.ceiling(total, available, block_bytes),
            allowed=pool.THREADS_MAX if allowed_bytes is None else allowed_bytes // max(block_bytes, 1),
        )

    def _counters(self) -> NfsCounters | None:
        try:
            return parse_counters(_libc.reread_text(self._statistics)) if self._statistics else None
        except (OSError, ValueError):
            return None

    def _set_limit(self, limit: int | None) -> None:
        try:
            HOST_LIMIT.wish(self._spec.name, limit)
        except OSError as error:
            _log.warning("volume=%s the limit of requests per connection was not set: %s", self._spec.name, error)
