"""Groups problems by their cause, and ranks them by their harm. Pure.

Programs get every problem on its own. People get one incident for each cause, however many volumes it affects.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from hactl.problems import Problem, Severity, ranked

_VOLUMES_NAMED = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class Symptom:
    """A problem, and all volumes that have it with the same words."""

    problem: Problem
    volumes: tuple[str, ...]
    step: str
    """It is empty for a consequence that needs no step besides that of its cause."""

    @property
    def sentence(self) -> str:
        """Its length does not grow with the number of volumes."""
        if (more := len(self.volumes) - _VOLUMES_NAMED) < 2:
            return self.full_sentence
        return f"volumes {', '.join(self.volumes[:_VOLUMES_NAMED])} and {more} more: {self.problem.text}"

    @property
    def full_sentence(self) -> str:
        return f"volumes {', '.join(self.volumes)}: {self.problem.text}" if self.volumes[1:] else self.problem.sentence


@dataclass(frozen=True, slots=True, kw_only=True)
class Incident:
    cause: Symptom
    consequences: tuple[Symptom, ...]
    """The most harmful one comes first."""

    @property
    def worst(self) -> Problem:
        return ranked(symptom.problem for symptom in (self.cause, *self.consequences))[0]

    @property
    def headline(self) -> str:
        """The worst news comes first, so that it survives when a subject line is cut off."""
        if self.worst is self.cause.problem:
            return self.cause.sentence
        return f"{self.consequences[0].sentence} ({self.cause.sentence})"


def incidents(problems: Iterable[Problem]) -> list[Incident]:
    """Returns the most harmful incident first. A problem whose cause is not among `problems` is a cause itself."""
    found = ranked(problems)
    keys = {problem.key for problem in found if problem.cause is None}
    effects: dict[str, list[Problem]] = {}
    for problem in found:
        if problem.cause in keys:
            effects.setdefault(problem.cause, []).append(problem)
    grouped = []
    for causes in _alike(problem for problem in found if problem.cause not in keys):
        # Several causes may have one key. Only the first of them gets its effects.
        grouped.append(_incident(causes, ranked(effect for cause in causes for effect in effects.pop(cause.key, ()))))
    return sorted(grouped, key=lambda incident: incident.worst.rank)


def _incident(causes: list[Problem], effects: list[Problem]) -> Incident:
    """A warning ends with its cause. Clients cannot wait for that, so a critical consequence keeps its own step."""
    causes, *others = _alike([*causes, *effects])

    def needs_step(effect: Problem) -> bool:
        return effect.severity == Severity.CRITICAL and effect.advice != causes[0].advice

    consequences = tuple(_symptom(alike, with_step=needs_step(alike[0])) for alike in others)
    return Incident(cause=_symptom(causes, with_step=True), consequences=consequences)


def _alike(problems: Iterable[Problem]) -> list[list[Problem]]:
    groups: dict[object, list[Problem]] = {}
    for problem in problems:
        words = problem.code, problem.nodes, problem.text, problem.advice, problem.volume is None
        groups.setdefault(words, []).append(problem)
    return list(groups.values())


def _symptom(alike: list[Problem], *, with_step: bool) -> Symptom:
    first = alike[0]
    step = first.step if first.step == alike[-1].step else f"{first.step}; do the same for the other volumes"
    volumes = tuple(dict.fromkeys(problem.volume for problem in alike if problem.volume))
    return Symptom(problem=first, volumes=volumes, step=step if with_step else "")
