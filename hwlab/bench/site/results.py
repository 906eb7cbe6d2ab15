"""Judges the runs of the ordinary site, and shows them as a table. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from hwlab.bench.figures import ratio, spread
from hwlab.bench.measurement import BenchRecord
from hwlab.checker.gather import Row

TOPOLOGIES = {"ext4": "site", "XFS": "sitexfs"}
DRILL_ROW = "kill-primary: beside the site"
USUAL_ROUND, FILE_RATE = "usual round, ms", "small files/s"


class SiteEvent(StrEnum):
    FAILOVER = "failover"
    MOVE = "planned move"


def row_of(file_system: str, event: SiteEvent) -> str:
    return f"{event}: site on {file_system}"


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteRun:
    """What was observed around one event. `application`, `small_files` and `idle` are answers of `workload.py`.

    `known_clients` is `hactl client list` just before the event, and `takeovers` are the history's entries since then.
    """

    event: SiteEvent
    old_primary: str
    switched_off: str
    known_clients: Sequence[Row]
    application: Row
    small_files: Row
    idle: Row
    takeovers: Sequence[Row]


def problems(run: SiteRun, verified: Row) -> list[str]:
    """Returns the reasons why a run is not valid. `verified` is the result of reading its acknowledged files back."""
    found = [f"the application got an error: {error}" for error in run.application["errors"]]
    found += [f"the writer of small files got an error: {error}" for error in run.small_files["errors"]]
    found += [f"an idle client cannot use its files: {error}" for error in run.idle["errors"]]
    if verified["lost"]:
        found.append(f"{verified['lost']} acknowledged files are lost, such as {', '.join(verified['examples'])}")
    if run.idle["took_lock"]:
        found.append("another client could take the application's lock")
    # Only the one rename that is in flight when a primary dies may fail falsely: docs/manual/applications.md.
    if run.application["repeated_renames"] > (1 if run.event is SiteEvent.FAILOVER else 0):
        found.append(f"{run.application['repeated_renames']} renames failed with ENOENT")
    if run.switched_off not in {client["address"] for client in run.known_clients}:
        found.append("the primary did not know the client that was switched off")
    if not any(takeover["to"] != run.old_primary for takeover in run.takeovers):
        found.append(f"the history does not show that the volume left {run.old_primary}")
    return found


def steps_ms(takeover: Row) -> dict[str, int]:
    """Returns how long each step of an entry of `hactl history` took. Repeated steps are added up."""
    durations: dict[str, float] = {}
    for step in takeover["steps"]:
        durations[step["name"]] = durations.get(step["name"], 0) + step["end_unix_ms"] - step["start_unix_ms"]
    return {name: round(duration) for name, duration in durations.items()}


def details(file_system: str, run: SiteRun, found: Sequence[str]) -> Mapping[str, Any]:
    """Returns what the record keeps of a run, so that a slow or invalid one can be explained."""
    return {
        "row": row_of(file_system, run.event),
        "pause_ms": round(run.application["longest_ms"]),
        "calls_ms": run.application["calls_ms"],
        "not_dormant": [client["address"] for client in run.known_clients if not client.get("dormant")],
        "steps_ms": [steps_ms(takeover) for takeover in run.takeovers],
        "problems": list(found),
    }


def table(record: BenchRecord) -> list[str]:
    drill = record.of(DRILL_ROW)
    lines = ["| Event | Pause, ms | Ratio to the drill | Usual round, ms | Valid runs |", "|---|---|---|---|---|"]
    for event in SiteEvent:
        for file_system in TOPOLOGIES:
            row = row_of(file_system, event)
            compared = ratio(record.of(row), drill) if event is SiteEvent.FAILOVER else "-"
            cells = (spread(record.of(row)), compared, spread(record.of(row, USUAL_ROUND)), record.valid_runs(row))
            lines.append(f"| {event.capitalize()} on {file_system} | {' | '.join(cells)} |")
    return [*lines, f"| The drill `kill-primary` | {spread(drill)} | - | - | {record.valid_runs(DRILL_ROW)} |"]
