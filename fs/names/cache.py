"""Decides what counts as known about a subject, what to look up next, and how long to wait for it (pure).

- A lookup that fails or hangs leaves the last answer in force, for as long as the outage lasts.
- Without an earlier answer, the result of a failed lookup is only a guess, which is not passed to the next server.
- An outage can look like an unknown name, so the kernel may keep "unknown" and guesses for seconds only.
- Hosts and users have separate queues, so that a dead LDAP server does not delay DNS lookups, or the reverse.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from fs.names.subjects import Fact, LookupResult, about_host, describe

WAIT_S, BRIEF_WAIT_S = 2.0, 0.3
"""How long after its start a lookup may keep a request waiting. Such a request occupies a thread of nfsd."""
VALID_S, OUTAGE_VALID_S, UNKNOWN_VALID_S = 600, 30, 3
"""How long the kernel may keep a reply. For one that is in use, it asks again after half of that time."""
REFRESH_S = 60.0
"""How often watched subjects are looked up again."""
RETRY_S = 1.0
"""The shortest time between two lookups of a subject."""
RETRY_FOR_S = 120.0
"""How long after the last request for it a failed lookup is repeated and reported."""
PARALLEL_MAX = 32
SUBJECTS_MAX = 8192


@dataclass(slots=True)
class _Knowledge:
    answer: Fact = ()
    guess: Fact = ()
    checked_s: float = -math.inf
    wanted_s: float = -math.inf


@dataclass(slots=True)
class _Queue:
    pending: dict[str, float] = field(default_factory=dict)
    """When each lookup was requested, the oldest first."""
    running: set[str] = field(default_factory=set)
    last_was_late: bool = False

    def overdue(self, now_s: float) -> str | None:
        oldest = next(iter(self.pending), None)
        return oldest if oldest is not None and now_s >= self.pending[oldest] + WAIT_S else None


class NameCache:
    def __init__(self) -> None:
        self._known: dict[str, _Knowledge] = {}
        self._queues = {True: _Queue(), False: _Queue()}
        self._failures: dict[str, tuple[float, str]] = {}
        """Since when, and why, the lookups of each subject fail."""
        self.watched: set[str] = set()
        """The subjects on which replies without an expiry depend."""

    def _queue(self, subject: str) -> _Queue:
        return self._queues[about_host(subject)]

    def fact(self, subject: str) -> Fact:
        known = self._known.get(subject)
        return known.answer or known.guess if known else ()

    def untried(self, subjects: Iterable[str]) -> set[str]:
        """Returns those for which no lookup has ended yet, on this server or an earlier one."""
        return {subject for subject in subjects if subject not in self._known}

    def failed(self, subject: str) -> bool:
        return subject in self._failures

    def valid_s(self, subject: str) -> int:
        """How long the kernel may keep a reply that rests on the present fact."""
        known = self._known.get(subject)
        if known is None or not known.answer:
            return UNKNOWN_VALID_S
        if self.failed(subject):
            return OUTAGE_VALID_S
        return UNKNOWN_VALID_S if subject in self._queue(subject).pending else VALID_S

    def request(self, subjects: Iterable[str], now_s: float, older_than_s: float) -> None:
        """Queues a lookup for each subject whose last one ended at least that long ago."""
        for subject in subjects:
            known = self._known.get(subject) or _Knowledge()
            known.wanted_s = now_s
            if now_s - known.checked_s >= older_than_s:
                self._enqueue(subject, now_s)

    def _enqueue(self, subject: str, now_s: float) -> None:
        if len(pending := self._queue(subject).pending) < SUBJECTS_MAX:
            pending.setdefault(subject, now_s)

    def tick(self, now_s: float) -> bool:
        """Queues the lookups that are due without a request. Returns whether more of them will follow."""
        for subject in self.watched:
            if subject not in self._known or now_s >= self._known[subject].checked_s + REFRESH_S:
                self._enqueue(subject, now_s)
        for subject, (since_s, _) in list(self._failures.items()):
            known = self._known[subject]
            if subject not in self.watched and now_s >= known.wanted_s + RETRY_FOR_S:
                del self._failures[subject]
                known.checked_s = -math.inf
            elif now_s >= known.checked_s + min(max(RETRY_S, (known.checked_s - since_s) / 2), REFRESH_S):
                self._enqueue(subject, now_s)
        return bool(self.watched or self._failures)

    def start(self) -> list[str]:
        """Returns the subjects to look up now. `finish` must follow for each one."""
        started = []
        for queue in self._queues.values():
            for subject in queue.pending:
                if len(queue.running) >= PARALLEL_MAX:
                    break
                if subject not in queue.running:
                    queue.running.add(subject)
                    started.append(subject)
        return started

    def finish(self, subject: str, result: LookupResult, now_s: float) -> bool:
        """Returns whether the fact of a watched subject has changed."""
        queue, before = self._queue(subject), self.fact(subject)
        began_s = queue.pending.pop(subject)
        queue.running.remove(subject)
        queue.last_was_late = now_s >= began_s + WAIT_S
        if subject not in self._known and len(self._known) >= SUBJECTS_MAX:
            self._drop(min(self._known, key=self._worth))
        known = self._known.setdefault(subject, _Knowledge(wanted_s=now_s))
        known.checked_s = now_s
        if result.failure:
            known.guess = result.fact
            self._failures[subject] = self._failures.get(subject, (now_s,))[0], result.failure
        else:
            known.answer, known.guess = result.fact, ()
            self._failures.pop(subject, None)
        return subject in self.watched and self.fact(subject) != before

    def _worth(self, subject: str) -> tuple[bool, bool, bool, float]:
        """Clients can ask for any number of users, which must not displace what admits a host."""
        known = self._known[subject]
        return subject in self.watched, bool(known.answer), bool(known.answer) and about_host(subject), known.wanted_s

    def _drop(self, subject: str) -> None:
        del self._known[subject]
        self._failures.pop(subject, None)

    def wait_s(self, subjects: Iterable[str], now_s: float, *, has_fallback: bool = False) -> float:
        """How much longer a request should wait for these lookups. It waits less if an older answer would do, and
        less if the name service is slow at present."""
        left_s = 0.0
        for subject in subjects:
            if (began_s := (queue := self._queue(subject)).pending.get(subject)) is not None:
                slow = queue.last_was_late or queue.overdue(now_s) is not None
                left_s = max(left_s, began_s + (WAIT_S, BRIEF_WAIT_S, 0)[slow + has_fallback] - now_s)
        return left_s

    def outage(self, now_s: float) -> str:
        """Describes the longest failure, or returns ""."""
        for subject, (_, failure) in self._failures.items():
            return f"cannot look up {describe(subject)}: {failure}"
        for queue in self._queues.values():
            if (late := queue.overdue(now_s)) is not None:
                return f"cannot look up {describe(late)}: there is no answer within {WAIT_S:.0f} s"
        return ""

    def answers(self) -> dict[str, Fact]:
        """What the next server needs. It includes unknown hosts, because their first lookup would delay clients."""
        return {subject: each.answer for subject, each in self._known.items() if each.answer or about_host(subject)}

    def recall(self, answers: Mapping[str, Fact]) -> None:
        """Replaces all facts with those of the previous server. Each one is looked up again at its first use."""
        self._known = {subject: _Knowledge(answer) for subject, answer in answers.items()}
        self._failures.clear()

    def forget_hosts(self, needed: Callable[[str], bool]) -> None:
        for subject in [each for each in self._known if about_host(each) and not needed(each)]:
            self._drop(subject)
