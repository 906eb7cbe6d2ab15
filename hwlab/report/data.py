"""report.json: what a drill found, as data. docs/testing/drill-formats.md describes the format."""

import math
import statistics
from dataclasses import dataclass, fields, is_dataclass
from typing import Any

from hwlab.checker.history import Reason, RunHistory, RunVerdict, invalid, worst
from hwlab.checker.judgement import Judgement
from hwlab.machines.protocols import Stage
from hwlab.runner.drillfile import Drill

SCHEMA = 1
"""Grows when a field changes its meaning or goes away; new fields may come at any time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunResult:
    """One run: what was seen and what it means. Without a history it could not begin; the judgement says why."""

    number: int
    judgement: Judgement
    history: RunHistory | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DrillSeries:
    """All runs of one drill in one lab."""

    drill: Drill
    stage: Stage
    began_s: float
    runs: tuple[RunResult, ...]
    commit: str = ""
    """Of the code under test."""

    @property
    def verdict(self) -> RunVerdict:
        """The worst of the runs; without any, nothing is known."""
        if not self.runs:
            return RunVerdict.UNKNOWN
        return worst([*(run.judgement.verdict for run in self.runs), *(reason.verdict for reason in self.reasons)])

    @property
    def reasons(self) -> tuple[Reason, ...]:
        """What is wrong with all runs together."""
        allowed_ms, stalls_ms = self.drill.end.stall_ms_max, self.stalls_ms
        if allowed_ms is None or not stalls_ms or statistics.median(stalls_ms) <= allowed_ms:
            return ()
        return (invalid(f"median stall {statistics.median(stalls_ms):.0f} ms, {allowed_ms:.0f} ms allowed"),)

    @property
    def stalls_ms(self) -> list[float]:
        return [run.judgement.stall_ms for run in self.runs if run.judgement.stall_ms is not None]


def as_dict(session: DrillSeries) -> dict[str, Any]:
    """The whole report. Times in ms from the fault on, keys as 0x%016x."""
    stalls = session.stalls_ms
    return {
        "schema": SCHEMA,
        "commit": session.commit,
        "drill": session.drill.name,
        "title": session.drill.title,
        "driver": session.stage.driver,
        "transport": session.stage.transport,
        "volume": session.stage.share.volume,
        "began_unix_ms": int(session.began_s * 1000),
        "verdict": str(session.verdict),
        "reasons": as_json(session.reasons, 0.0),
        "stall_ms_max_allowed": session.drill.end.stall_ms_max,
        "stall_ms_median": rounded(statistics.median(stalls)) if stalls else None,
        "stall_ms_min": rounded(min(stalls, default=None)),
        "stall_ms_max": rounded(max(stalls, default=None)),
        "runs": [run_as_dict(run) for run in session.runs],
    }


PROMISED = ("verdict", "reasons", "stall_ms", "acknowledged", "lost", "holders_max", "late_writes", "lock", "phases")
"""What also a run has that could not begin."""


def run_as_dict(run: RunResult) -> dict[str, Any]:
    history, judgement = run.history, run.judgement
    if history is None:
        return {"run": run.number, **as_json({name: getattr(judgement, name) for name in PROMISED}, 0.0)}
    more = {
        "primary": history.primary,
        "server": history.end.server if history.end else None,
        "ready": history.end.ready if history.end else None,
        "uncertainty_ms": history.uncertainty_ms,
        "marks": history.marks,
        "conditions": history.conditions,
        "reservations": history.reservations,
    }
    return {"run": run.number, **as_json(judgement, history.fault_ms), **as_json(more, history.fault_ms)}


MOMENTS = (
    "at_ms",
    "since_ms",
    "until_ms",
    "start_ms",
    "end_ms",
    "first_ms",
    "last_ms",
    "stall_start_ms",
    "first_ack_ms",
    "detected_ms",
)
KEYS = ("holder", "registrants")


def as_json(value: Any, zero: float, name: str = "") -> Any:
    """Data as JSON takes it; moments count from `zero`, and registration keys are written as such."""
    if is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in fields(value)}
    match value:
        case dict():
            return {key: as_json(each, zero, key) for key, each in value.items()}
        case tuple() | list():
            return [as_json(each, zero, name) for each in value]
        case int() if name in KEYS:
            return f"0x{value:016x}"
        case int() | float() if name in MOMENTS:
            return rounded(value - zero)
        case float():
            return rounded(value)
    return value


def rounded(value: float | None) -> float | None:
    """Tenths of a millisecond: finer than any clock here."""
    return round(value, 1) if value is not None and math.isfinite(value) else None
