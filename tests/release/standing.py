"""Decides which tests have a pass that counts for a commit, and groups the others into jobs."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from tests.release.record import Entry, Explanation, Fix, Result, Run


@dataclass(frozen=True)
class Case:
    """A test, with the names of its marks."""

    name: str
    marks: Sequence[str] = ()

    @property
    def file(self) -> str:
        return self.name.partition("::")[0]


@dataclass(frozen=True)
class Job:
    """The tests of one pytest process. `seconds` is infinite if one of them has never passed."""

    name: str
    tests: list[str]
    alone: bool
    seconds: float


class Standing:
    def __init__(self, cases: Sequence[Case], entries: Sequence[Entry], history: Sequence[str]) -> None:
        """`history` has the commits up to the one that is judged, oldest first. Other commits do not count."""
        self._cases = cases
        self._place = {commit: place for place, commit in enumerate(history)}
        self._entries = [entry for entry in entries if isinstance(entry, Explanation) or entry.commit in self._place]
        self._fixes = [entry for entry in self._entries if isinstance(entry, Fix)]
        self._results = [entry for entry in self._entries if isinstance(entry, Result)]

    def reviewed(self) -> str | None:
        """The newest commit whose changes the record accounts for, or None if no test has run."""
        commits = [entry.commit for entry in (*self._results[:1], *self._fixes)]
        return max(commits, key=self._place.__getitem__, default=None)

    def current(self) -> dict[str, Result]:
        """The newest result of each test that no fix has voided."""
        names = {case.name for case in self._cases}
        return {result.test: result for result in self._results if result.test in names and not self._voided(result)}

    def lacking(self) -> list[Case]:
        current = self.current()
        return [case for case in self._cases if not (case.name in current and current[case.name].passed)]

    def unexplained(self) -> list[str]:
        """The tests that failed, and for which neither a fix nor an explanation followed."""
        found = set()
        for entry in self._entries:
            if isinstance(entry, Result) and not entry.passed and not self._voided(entry):
                found.add(entry.test)
            elif isinstance(entry, Explanation):
                found -= set(entry.explains)
        return sorted(found)

    def jobs(self, seconds: dict[str, int]) -> list[Job]:
        """The longest jobs come first, and those that need the machine for themselves come last."""
        lacking = self.lacking()
        whole_files = {case.file for case in lacking if "independent" not in case.marks}
        groups: dict[tuple[str, bool], list[str]] = defaultdict(list)
        for case in self._cases:
            if case in lacking or (case.file in whole_files and "independent" not in case.marks):
                groups[case.name if "separate" in case.marks else case.file, "alone" in case.marks].append(case.name)
        jobs = [
            Job(name, tests, alone, sum(seconds.get(test, math.inf) for test in tests))
            for (name, alone), tests in groups.items()
        ]
        return sorted(jobs, key=lambda job: (job.alone, -job.seconds))

    def _voided(self, result: Result) -> bool:
        later = (fix for fix in self._fixes if self._place[fix.commit] > self._place[result.commit])
        return any(result.test in fix.voids or result.test.partition("::")[0] in fix.voids for fix in later)


def durations(entries: Iterable[Entry]) -> dict[str, int]:
    return {entry.test: entry.seconds for entry in entries if isinstance(entry, Result) and entry.passed}


def wall_hours(entries: Iterable[Entry]) -> float:
    """Calls that overlap count once."""
    total = reached = 0
    for began, ended in sorted((entry.began, entry.ended) for entry in entries if isinstance(entry, Run)):
        total += max(0, ended - max(began, reached))
        reached = max(reached, ended)
    return total / 3600


def shortened(names: Iterable[str], cases: Sequence[Case]) -> list[str]:
    """Replaces all tests of a file by the name of that file."""
    chosen = set(names)
    partial = {case.file for case in cases if case.name not in chosen}
    return sorted({case.name if case.file in partial else case.file for case in cases if case.name in chosen})
