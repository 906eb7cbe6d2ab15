"""Tasks for many LUNs at once, on a few threads that are kept, because starting one takes longer than a command.

A command to a LUN is mostly waiting, and the interpreter is free meanwhile: sixteen threads keep sixteen LUNs busy.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Executor, ThreadPoolExecutor, wait

from fencing.acquisition.spread import Task, in_turn, worst

THREADS_MAX = 16


class Threads:
    """A `fencing.acquisition.spread.Spread`. Its caller waits for all tasks, so each LUN has one at a time.
    Without a `pool`, it starts threads of its own."""

    def __init__(self, threads: int = THREADS_MAX, pool: Executor | None = None) -> None:
        self._threads, self._pool = threads, pool or ThreadPoolExecutor(threads, "luns")

    def __call__(self, tasks: Sequence[Task]) -> None:
        if len(tasks) < 2:
            in_turn(tasks)
            return
        raised: list[BaseException] = []

        def run(share: Sequence[Task]) -> None:
            for task in share:
                if raised:
                    return
                try:
                    task()
                except BaseException as error:
                    raised.append(error)

        # a share for each thread: a handful of futures, not one for each LUN
        shares = [tasks[start :: self._threads] for start in range(min(self._threads, len(tasks)))]
        wait([self._pool.submit(run, share) for share in shares])
        if raised:
            raise worst(raised)

    def close(self) -> None:
        """Does not wait for a LUN that hangs: threads end when their last command does."""
        self._pool.shutdown(wait=False)
