"""An asyncio event loop in virtual time, and worker threads that are greenlets.

hactld runs on it unchanged. Its timers follow the clock of its host; its worker threads stop at every command to a disk
or a kernel (`block`) and continue with the answer. Computing takes no time. What becomes due while a process is stopped
waits until it continues.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from greenlet import GreenletExit, getcurrent, greenlet

from fs.kernel.threads._pool import CallQueue

if TYPE_CHECKING:
    from .process import Process

TURN_MS = (0.01, 0.08)
"""From when a callback is ready until the loop runs it."""
TIMER_LATE_MS = 1.0


class Handle:
    """A callback that waits for its turn. It is a cheaper `asyncio.Handle`."""

    __slots__ = ("args", "callback", "context")

    def __init__(self, callback: Callable[..., Any], args: tuple[Any, ...], context: Any) -> None:
        self.callback: Callable[..., Any] | None = callback
        self.args = args
        self.context = contextvars.copy_context() if context is None else context

    def cancel(self) -> None:
        self.callback, self.args = None, ()


class VirtualLoop(asyncio.AbstractEventLoop):
    """The loop of one process. After `die` it runs nothing."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self._ready: deque[Handle] = deque()
        self._new_coroutines: list[Any] = []
        """The coroutines of the tasks that were created since the last turn ended."""
        self._turning = False
        self._turn_due = False
        self._workers: dict[object, Worker] = {}
        self.dead = False

    def die(self) -> None:
        self.dead = True
        self._ready.clear()
        self._close_unstarted()
        for worker in self._workers.values():
            worker.die()
        self._world.graveyard.append(self)

    def _close_unstarted(self) -> None:
        """A process may die before a new task takes its first step. Python would warn that it was never awaited."""
        for coroutine in self._new_coroutines:
            if inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                coroutine.close()

    def time(self) -> float:
        return self._process.host.clock() / 1000

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return not self.dead

    def is_closed(self) -> bool:
        return self.dead

    def call_soon(self, callback: Callable[..., Any], *args: Any, context: Any = None) -> Handle:
        handle = Handle(callback, args, context)
        self._put(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_later(self, delay: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> Handle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> Handle:
        handle = Handle(callback, args, context)
        late_ms = self._world.random.random() * TIMER_LATE_MS
        self._process.host.at_clock(when * 1000, lambda: handle.callback and self._put(handle), late_ms=late_ms)
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, *, name: object = None, context: Any = None) -> asyncio.Task[Any]:
        task = asyncio.Task(coro, loop=self, context=context)
        task._log_destroy_pending = False  # type: ignore[attr-defined]
        self._new_coroutines.append(coro)
        if self.dead:
            self._close_unstarted()
        return task

    def add_signal_handler(self, sig: int, callback: Callable[..., Any], *args: Any) -> None:
        self._process.terminate = callback  # type: ignore[attr-defined]

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """An exception that nobody caught: a defect in the code under test, or in the simulation."""
        if not self.dead and not self._world.over:
            self._process.unhandled.append(f"{context.get('message')}: {context.get('exception')!r}")

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        """Calls to an executor with one thread run one after the other, all others at the same time."""
        is_serial = isinstance(executor, CallQueue) or getattr(executor, "_max_workers", 0) == 1
        key = executor if is_serial else object()
        worker = self._workers.get(key)
        if worker is None:
            worker = self._workers[key] = Worker(self._process, self)
        return worker.submit(lambda: func(*args))

    def _put(self, handle: Handle) -> None:
        if self.dead:
            return
        self._ready.append(handle)
        if not self._turning and not self._turn_due:
            self._turn_due = True
            low, high = TURN_MS
            world = self._world
            world.after(low + (high - low) * world.random.random(), lambda: self._process.when_running(self._turn))

    def _turn(self) -> None:
        self._turn_due = False
        if self.dead:
            return
        self._turning = True
        while self._ready:
            handle = self._ready.popleft()
            if (callback := handle.callback) is not None:
                try:
                    handle.context.run(callback, *handle.args)
                except (Exception, asyncio.CancelledError) as error:
                    self.call_exception_handler({"message": f"Exception in callback {callback!r}", "exception": error})
        self._new_coroutines.clear()
        self._turning = False


class Worker:
    """One worker thread: a queue of calls, and a greenlet for the one that runs."""

    def __init__(self, process: Process, loop: VirtualLoop) -> None:
        self._process = process
        self._loop = loop
        self._queue: deque[tuple[Callable[[], Any], asyncio.Future[Any]]] = deque()
        self._busy = False
        self._thread: greenlet | None = None

    def submit(self, call: Callable[[], Any]) -> asyncio.Future[Any]:
        future = self._loop.create_future()
        self._queue.append((call, future))
        if not self._busy:
            self._next()
        return future

    def _next(self) -> None:
        self._busy = bool(self._queue) and not self._loop.dead
        if self._busy:
            world = self._process.world
            world.after(0.02 + 0.05 * world.random.random(), lambda: self._process.when_running(self._begin))

    def _begin(self) -> None:
        if not self._loop.dead:
            self._thread = _idle_threads.pop() if _idle_threads else greenlet(_serve)
            resume(self._thread, self._work)

    def _work(self) -> None:
        call, future = self._queue.popleft()
        try:
            result = call()
        except Exception as error:
            self._loop.call_soon(_settle, future, None, error)
        else:
            self._loop.call_soon(_settle, future, result, None)
        self._thread = None
        self._next()

    def die(self) -> None:
        self._queue.clear()
        if self._thread is not None and self._thread and self._thread is not getcurrent():
            self._thread.parent = getcurrent()
            self._thread.throw()
        self._thread = None


_idle_threads: list[greenlet] = []
"""Greenlets are reused, because each new one maps memory for its stack."""


def _serve(work: Callable[[], None]) -> None:
    while True:
        work()
        del work  # An idle thread must not keep a world alive.
        _idle_threads.append(getcurrent())
        work = getcurrent().parent.switch()


def _settle(future: asyncio.Future[Any], result: object, error: Exception | None) -> None:
    if future.cancelled():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)


def resume(thread: greenlet, value: object = None) -> object:
    """Runs a worker until it blocks again. Called from the queue of events only."""
    if thread.dead:
        return None
    thread.parent = getcurrent()
    return thread.switch(value)


def block(process: Process, begin: Callable[[Callable[[Any], None]], None]) -> Any:
    """In a worker: waits for an answer. `begin` gets the function to call with it, once. An exception is raised. The
    worker continues only when its process runs. A killed process does no more I/O, not even in a `finally`."""
    thread, life = getcurrent(), process.life
    assert thread.parent is not None, "only workers may block"
    if not process.alive:
        raise GreenletExit

    def answer(value: Any) -> None:
        if process.life == life:
            process.when_running(lambda: resume(thread, value))

    begin(answer)
    value = thread.parent.switch()
    if isinstance(value, BaseException):
        raise value
    return value


def pause(process: Process, delay_ms: float) -> None:
    """In a worker: sleeps."""
    block(process, lambda answer: process.world.after(delay_ms, lambda: answer(None)))


class WorkerLock:
    """Stands in for `threading.Lock`, at which a worker would stop the whole simulation."""

    def __init__(self, process: Process) -> None:
        self._process, self._is_held = process, False

    def __enter__(self) -> None:
        while self._is_held:
            pause(self._process, 1)
        self._is_held = True

    def __exit__(self, *raised: object) -> None:
        self._is_held = False
