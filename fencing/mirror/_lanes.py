"""Asks the members of a mirror, each on a thread of its own: one that hangs delays no other."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from concurrent.futures import FIRST_COMPLETED, Executor, Future, wait
from typing import Any, TypeVar

from fencing.devices._disk import RawDisk
from fencing.mirror.quorum import Lane
from fencing.port import Lun

T = TypeVar("T")
LINGER_S = 0.3
"""For the rest, once enough have answered. A leg that misses a takeover by that catches up afterwards."""
GIVE_UP_S = 10.0
"""A needed member may be silent for this long. A commit takes about ten requests, so a slow disk gets it for each."""
SLOW_TASK_S = 60.0


class Lanes:
    """A `quorum.Ask`. `lun` gives the open LUN of a WWID, and may hang or raise. `dropping` returns the legs whose
    loss is being committed. Clients wait for that commit, so it waits for such a leg only if it needs its vote.
    `queue` makes an executor that runs one call at a time."""

    def __init__(
        self, lun: Callable[[str], Lun], queue: Callable[[], Executor], dropping: Callable[[], Collection[str]] = tuple
    ) -> None:
        self._lun, self._dropping = lun, dropping
        self._queues: defaultdict[tuple[Lane, str], Executor] = defaultdict(queue)
        self._last: dict[tuple[Lane, str], Future[Any]] = {}
        self._opened: dict[str, Lun] = {}

    def __call__(
        self, lane: Lane, wwids: Iterable[str], task: Callable[[Lun], T], enough: Callable[[Mapping[str, T]], bool]
    ) -> tuple[dict[str, T], dict[str, Exception]]:
        answers: dict[str, T] = {}
        errors: dict[str, Exception] = {}
        unasked, running = set(wwids), dict[Future[T], str]()
        deadline_s, latest_s = time.monotonic() + GIVE_UP_S, time.monotonic() + SLOW_TASK_S
        while True:
            # Nothing is queued behind a task that hangs, and that is waited for only if its member is needed.
            busy = {wwid: last for wwid in unasked if (last := self._last.get((lane, wwid))) and not last.done()}
            running |= {self._start(lane, wwid, task): wwid for wwid in unasked - busy.keys()}
            unasked = set(busy)
            if enough(answers):
                is_urgent = lane is Lane.LABELS and set(running.values()).issubset(self._dropping())
                busy, deadline_s = {}, min(deadline_s, time.monotonic() + (0 if is_urgent else LINGER_S))
            awaited = [*running, *busy.values()]
            done = wait(awaited, max(0, deadline_s - time.monotonic()), FIRST_COMPLETED).done if awaited else set()
            if not done and awaited and lane is Lane.LABELS and not enough(answers):
                deadline_s = min(latest_s, max(map(self._answered_s, [*running.values(), *busy])) + GIVE_UP_S)
                if time.monotonic() < deadline_s:
                    continue
            if not done:
                return answers, errors
            for each in done.intersection(running):
                wwid = running.pop(each)
                try:
                    answers[wwid] = each.result()
                except Exception as error:
                    errors[wwid] = error

    def _start(self, lane: Lane, wwid: str, task: Callable[[Lun], T]) -> Future[T]:
        started = self._last[lane, wwid] = self._queues[lane, wwid].submit(lambda: task(self._open(wwid)))
        return started

    def _open(self, wwid: str) -> Lun:
        self._opened[wwid] = lun = self._lun(wwid)
        return lun

    def _answered_s(self, wwid: str) -> float:
        lun = self._opened.get(wwid)
        return lun.labels.answered_s if lun and isinstance(lun.labels, RawDisk) else 0.0

    def idle(self, wwid: str) -> bool:
        return all(self._last[lane, wwid].done() for lane in Lane if (lane, wwid) in self._last)
