"""Runs the lookups that `cache.py` asks for.

A lookup cannot be cancelled and may never return, so each one has a thread of the pool, for which nothing waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import queue
import threading
import time
from collections.abc import Callable, Iterable, Mapping

from fs.kernel.threads._background import BackgroundThread
from fs.kernel.threads._pool import POOL
from fs.names import _lookups
from fs.names.cache import RETRY_S, NameCache
from fs.names.subjects import Fact, LookupResult, describe

_log = logging.getLogger(__name__)


class Resolver:
    """The name lookups of one volume. Any thread may call the methods up to `trouble`; only the background thread may
    call the others."""

    def __init__(self, volume: str, background: BackgroundThread) -> None:
        self._volume = volume
        self._background = background
        self._cache = NameCache()
        self._lock = threading.Lock()
        self._waiting: list[Callable[[], None]] = []
        self._deadline: asyncio.TimerHandle | None = None
        self._ticker: asyncio.TimerHandle | None = None
        self._changed: Callable[[], None] = lambda: None

    def fact(self, subject: str) -> Fact:
        """Never waits for a lookup."""
        with self._lock:
            return self._cache.fact(subject)

    def answers(self) -> dict[str, Fact]:
        with self._lock:
            return self._cache.answers()

    def recall(self, answers: Mapping[str, Fact]) -> None:
        with self._lock:
            self._cache.recall(answers)

    def forget_hosts(self, needed: Callable[[str], bool]) -> None:
        with self._lock:
            self._cache.forget_hosts(needed)

    def unwatch(self) -> None:
        with self._lock:
            self._cache.watched.clear()

    def trouble(self) -> str:
        with self._lock:
            outage = self._cache.outage(time.monotonic())
        return outage and f"{outage}; earlier answers stay in use, see docs/manual/exports.md"

    def untried(self, subjects: Iterable[str]) -> set[str]:
        with self._lock:
            return self._cache.untried(subjects)

    def valid_s(self, subject: str) -> int:
        with self._lock:
            return self._cache.valid_s(subject)

    def request(self, subjects: Iterable[str], older_than_s: float = 0) -> None:
        with self._lock:
            self._cache.request(subjects, time.monotonic(), older_than_s)
        self._start()

    def watch(self, subjects: Iterable[str], changed: Callable[[], None]) -> None:
        """Repeats these lookups until `unwatch`, and calls `changed` if a result differs."""
        self._changed = changed
        with self._lock:
            self._cache.watched.update(subjects)
        self._keep_ticking()

    def defer(self, subjects: Iterable[str], retry: Callable[[], None], *, has_fallback: bool = False) -> bool:
        """Returns whether these lookups are worth waiting for. If so, `retry` is called when any lookup has ended, or
        at their deadline."""
        with self._lock:
            wait_s = self._cache.wait_s(subjects, time.monotonic(), has_fallback=has_fallback)
        if not wait_s:
            return False
        loop = asyncio.get_running_loop()
        self._waiting.append(retry)
        if self._deadline is None or self._deadline.when() > loop.time() + wait_s:
            if self._deadline is not None:
                self._deadline.cancel()
            self._deadline = loop.call_later(wait_s, self._wake)
        return True

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, []
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        for retry in waiting:
            self._background.soon(retry)

    def _keep_ticking(self) -> None:
        if self._ticker is None:
            self._ticker = asyncio.get_running_loop().call_later(RETRY_S, self._tick)

    def _tick(self) -> None:
        self._ticker = None
        with self._lock:
            more = self._cache.tick(time.monotonic())
        if more:
            self._keep_ticking()
        self._start()

    def _start(self) -> None:
        with self._lock:
            subjects = self._cache.start()
        for subject in subjects:
            _start_lookup(subject, self._deliver)

    def _deliver(self, subject: str, result: LookupResult) -> None:
        with contextlib.suppress(RuntimeError):  # The service was closed meanwhile.
            self._background.soon(lambda: self._finish(subject, result))

    def _finish(self, subject: str, result: LookupResult) -> None:
        with self._lock:
            failed_before = self._cache.failed(subject)
            changed = self._cache.finish(subject, result, time.monotonic())
        if result.failure:
            self._keep_ticking()
            if not failed_before:
                _log.warning("volume=%s cannot look up %s: %s", self._volume, describe(subject), result.failure)
        self._wake()
        self._start()
        if changed:
            self._changed()


def look_up_all(subjects: Iterable[str], within_s: float) -> dict[str, LookupResult]:
    """Blocks. It is for commands, which have no earlier answers."""
    results = dict.fromkeys(subjects, LookupResult(failure=f"there is no answer within {within_s:.0f} s"))
    cache, until_s = NameCache(), time.monotonic() + within_s
    ended: queue.SimpleQueue[tuple[str, LookupResult]] = queue.SimpleQueue()
    cache.request(results, 0, 0)
    with contextlib.suppress(queue.Empty):
        for _ in range(len(results)):
            for subject in cache.start():
                _start_lookup(subject, lambda *pair: ended.put(pair))
            subject, results[subject] = ended.get(timeout=max(0, until_s - time.monotonic()))
            cache.finish(subject, results[subject], 0)
    return results


def _start_lookup(subject: str, deliver: Callable[[str, LookupResult], None]) -> None:
    def run() -> None:
        try:
            result = _lookups.look_up(subject)
        except Exception as error:
            result = LookupResult(failure=str(error) or repr(error))
        deliver(subject, result)

    try:
        POOL.submit(run)  # No name server can be reached from the volume's namespace.
    except (RuntimeError, OSError) as error:
        deliver(subject, LookupResult(failure=str(error)))
