"""The pool of threads on which a process makes its blocking calls.

A call that hangs in the kernel cannot be cancelled. The pool therefore has no upper limit, and a hung call keeps only
its own thread. Callers limit the threads instead: they make one call at a time for each device, as `CallQueue` does.

Every thread of the pool is in the host's namespaces. A call must leave its thread as it found it.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, Future, wait
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, ParamSpec, TypeVar

from fs.shared import _libc

P = ParamSpec("P")
T = TypeVar("T")
Call = tuple[Future[Any], Callable[[], object]]
IDLE_S = 12.0
"""A thread ends after this time without a call."""
STALL_S = 0.02
"""In `run_together`, a call that takes longer gets its thread to itself."""
_NAMESPACES = {"net": _libc.CLONE_NEWNET, "uts": _libc.CLONE_NEWUTS}


@contextmanager
def namespaces_of(thread_id: int, *names: str) -> Iterator[None]:
    """Moves the calling thread into these namespaces of another thread for the duration of the block."""
    with ExitStack() as back:
        for name in names:
            own, other = f"/proc/thread-self/ns/{name}", f"/proc/self/task/{thread_id}/ns/{name}"
            if os.readlink(own) != os.readlink(other):
                before, wanted = (back.enter_context(_libc.Descriptor(os.open(ns, os.O_RDONLY))) for ns in (own, other))
                _libc.setns(wanted, _NAMESPACES[name])
                back.callback(_libc.setns, before, _NAMESPACES[name])
        yield


def _carry_out(future: Future[Any], call: Callable[[], object]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)


class ElasticPool(Executor):
    """Each call begins at once. The thread that became idle last takes it, so that surplus threads end."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: list[SimpleQueue[Call]] = []

    def submit(self, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Raises RuntimeError or OSError if a thread is needed and cannot be started."""
        with self._lock:
            inbox = self._idle.pop() if self._idle else None
        if inbox is None:
            inbox = SimpleQueue()
            with namespaces_of(os.getpid(), *_NAMESPACES):  # A new thread inherits those of its creator.
                threading.Thread(target=self._serve, args=[inbox], name="pool", daemon=True).start()
        future: Future[T] = Future()
        inbox.put((future, partial(call, *args, **kwargs)))
        return future

    def _serve(self, inbox: SimpleQueue[Call]) -> None:
        while True:
            try:
                _carry_out(*inbox.get(timeout=IDLE_S))
            except Empty:
                with self._lock:
                    if inbox in self._idle:  # Otherwise a call is on its way.
                        self._idle.remove(inbox)
                        return
            else:
                with self._lock:
                    self._idle.append(inbox)


POOL = ElasticPool()


@contextmanager
def alongside(*calls: Callable[[], object]) -> Iterator[None]:
    """Makes the calls during the block. They have ended afterwards, also if the block or one of them fails."""
    with ExitStack() as ends:
        for call in calls:
            ends.callback(POOL.submit(call).result)
        yield


class CallQueue(Executor):
    """Runs its calls on the pool, one at a time and in order. It has no thread while it has no call."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._calls: deque[Call] = deque()
        self._is_running = False

    def submit(self, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        with self._lock:
            if not self._is_running:
                POOL.submit(self._drain)
            self._is_running = True
            self._calls.append((future, partial(call, *args, **kwargs)))
        return future

    def _drain(self) -> None:
        while call := self._next():
            _carry_out(*call)

    def _next(self) -> Call | None:
        with self._lock:
            self._is_running = bool(self._calls)
            return self._calls.popleft() if self._calls else None


def run_together(calls: Sequence[Callable[[], T]]) -> list[Future[T]]:
    """Runs short calls one after another on one thread, which costs much less than waking a thread for each.

    While no call ends, the number of threads doubles. It returns when every call has ended or has stalled."""
    futures = [Future[T]() for _ in calls]
    waiting, threads, left = deque(zip(futures, calls, strict=True)), list[Future[None]](), len(calls)

    def drain() -> None:
        with suppress(IndexError):
            while True:
                _carry_out(*waiting.popleft())

    while True:
        if left == len(waiting):  # No call has begun since the last look.
            if not left:
                break
            try:
                threads += [POOL.submit(drain) for _ in range(min(left, len(threads) or 1))]
            except (RuntimeError, OSError):  # The host has no thread to spare.
                drain()
        left = len(waiting)
        if not wait(threads, STALL_S).not_done:
            break
    return futures
