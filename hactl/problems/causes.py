"""Links each problem to its first cause. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from hactl.problems import Problem
from hactl.problems.kinds import kind_by_code


def with_causes(problems: Sequence[Problem]) -> tuple[Problem, ...]:
    """Afterwards, each `cause` is the key of one of these problems, and that one has no cause."""
    by_key: dict[str, int] = {}
    by_code: dict[str, list[int]] = {}
    for index, problem in enumerate(problems):
        by_key.setdefault(problem.key, index)
        by_code.setdefault(problem.code, []).append(index)
    causes: dict[int, int] = {}
    first_alike: dict[object, int] = {}
    for index, problem in enumerate(problems):
        kind = kind_by_code(problem.code)
        usual = (other for cause in kind.follows for other in by_code.get(cause.code, ()))
        cause = by_key.get(problem.cause or "")
        if cause is None:
            cause = next((other for other in usual if _concerns(problems[other], problem)), None)
        if cause is None and kind.shares_cause:
            cause = first_alike.setdefault((problem.code, problem.nodes, problem.advice), index)
        if cause is not None and _first_cause(cause, causes) != index:  # No problem may follow from itself.
            causes[index] = cause
    return tuple(
        replace(problem, cause=problems[_first_cause(index, causes)].key if index in causes else None)
        for index, problem in enumerate(problems)
    )


def _concerns(cause: Problem, effect: Problem) -> bool:
    if cause.volume:
        return cause.volume == effect.volume
    return not cause.nodes or cause.nodes == effect.nodes


def _first_cause(index: int, causes: Mapping[int, int]) -> int:
    while index in causes:
        index = causes[index]
    return index
