"""Merges what the checks have found, so that each problem is shown once, and dates the result. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

from hactl.problems import Problem, ranked
from hactl.problems.kinds import kind_by_code


def merged(problems: Iterable[Problem]) -> list[Problem]:
    """Returns the problems by their subjects: first those of the cluster and its nodes, then those of each volume."""
    subjects: dict[str, list[Problem]] = {}
    for problem in sorted(problems, key=lambda problem: problem.volume is not None):
        subjects.setdefault(problem.subject, []).append(problem)
    return [problem for found in subjects.values() for problem in _absorbed(_grouped(found))]


def _grouped(problems: Iterable[Problem]) -> list[Problem]:
    """Problems that differ only in their nodes are one problem of all those nodes."""
    nodes: dict[Problem, dict[str, None]] = {}
    for problem in problems:
        nodes.setdefault(replace(problem, nodes=()), {}).update(dict.fromkeys(problem.nodes))
    return [replace(problem, nodes=tuple(names)) for problem, names in nodes.items()]


def _absorbed(problems: list[Problem]) -> list[Problem]:
    """Applies `ProblemKind.absorbs` to the problems of one subject."""
    for whole in [*problems]:
        if (kind := kind_by_code(whole.code).absorbs) is None:
            continue
        parts = [problem for problem in problems if problem.code == kind.code]
        if len(parts) == sum(problem.code == whole.code for problem in problems) == 1:
            (part,) = parts
            both = ", and ".join(each.text for each in ranked((part, whole)))
            text = both if part.nodes == whole.nodes else f"{whole.text}; {located(part)}"
            problems = [replace(each, text=text) if each is whole else each for each in problems if each is not part]
    return problems


def located(problem: Problem) -> str:
    """Returns the text, preceded by the nodes if the subject is a volume."""
    return f"{', '.join(problem.nodes)}: {problem.text}" if problem.volume and problem.nodes else problem.text


@dataclass(slots=True)
class Onsets:
    """Remembers when each problem was first seen, for as long as it lasts."""

    _since_unix_s: dict[str, int] = field(default_factory=dict)

    def dated(self, problems: Sequence[Problem], now_unix_s: int) -> tuple[Problem, ...]:
        before = self._since_unix_s
        self._since_unix_s = since = {each.key: before.get(each.key, now_unix_s) for each in problems}
        return tuple(replace(each, since_unix_s=each.since_unix_s or since[each.key]) for each in problems)
