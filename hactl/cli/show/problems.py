"""The problems of a status as lines for people, for Nagios and for Checkmk. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum

from hactl.cli.client import harmless
from hactl.problems import Problem, Severity, ranked
from hactl.problems.incidents import Incident, Symptom, incidents
from hactl.protocol.status import ClusterStatus, VolumeStatus

_DOWN, _UNKNOWN = "volume-down", "volume-unknown"
"""These codes are documented. Importing their kinds would load the checks, and slow down `hactl status`."""


class PluginState(IntEnum):
    """The exit codes of a Nagios plug-in. Checkmk uses the same numbers."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusSummary:
    severity: str
    text: str
    problems: tuple[Problem, ...]
    incidents: tuple[Incident, ...]


def fails_check(state: ClusterStatus, *, warnings: bool = False) -> bool:
    return any(warnings or problem.fails_check for problem in state.problem_details)


def line(symptom: Symptom) -> str:
    return harmless(symptom.full_sentence + (f"; next: {symptom.step}" if symptom.step else ""), keep="")


def elsewhere(state: ClusterStatus) -> str | None:
    """Returns what a node without problems says instead of "Nothing is wrong" if another node knows better."""
    if names := " and ".join(node.name for node in state.nodes if node.has_own_problems and node.name != state.me):
        return f"{state.me} sees no problem, but the status on {names} lists one that is visible only there."
    return None


def summary_of(state: ClusterStatus) -> StatusSummary:
    found, causes = tuple(ranked(state.problem_details)), tuple(incidents(state.problem_details))
    down = list(dict.fromkeys(each.volume for each in found if each.code == _DOWN and each.volume))
    count = f"{len(causes)} problems need" if causes[1:] else "1 problem needs"
    severity = found[0].severity if found else Severity.WARNING.value if elsewhere(state) else "ok"
    if not found:
        text = f"{elsewhere(state) or 'Nothing is wrong.'} {_served(state.volumes)}"
    elif not state.quorum:
        text = f"{state.me} has no quorum. It serves nothing, and does not know what the other nodes do."
    elif down:
        text = f"{len(down)} volumes are down." if down[1:] else f"Volume {down[0]} is down."
    elif found[0].severity == Severity.CRITICAL:
        text = f"Clients or their data are affected. {count} attention."
    elif any(problem.code == _UNKNOWN for problem in found):
        text = f"{count} attention. The state of some volumes is not known."
    else:
        text = f"{count} attention. {_served(state.volumes)}"
    return StatusSummary(severity=severity, text=text, problems=found, incidents=causes)


def _served(volumes: Sequence[VolumeStatus]) -> str:
    served = sum(volume.is_served for volume in volumes)
    if len(volumes) == 1:
        return f"Volume {volumes[0].name} is {'served' if served else 'not served'}."
    return f"{served} of {len(volumes)} volumes are served." if volumes else "There are no volumes."


def plugin_result(state: ClusterStatus) -> tuple[PluginState, list[str]]:
    """The first line sums the others up."""
    found = incidents(state.problem_details)
    if not found:
        served = sum(volume.is_served for volume in state.volumes)
        here = f" on {state.me}" if elsewhere(state) else ""  # The check of that other node reports its problem.
        return PluginState.OK, [f"nothing is wrong{here}; {served} of {len(state.volumes)} volumes are served"]
    summary = harmless(found[0].headline, keep="") + (f" (and {len(found) - 1} more)" if found[1:] else "")
    result = PluginState.CRITICAL if found[0].worst.severity == Severity.CRITICAL else PluginState.WARNING
    lines = [summary]
    for incident in found:
        lines.append(f"{incident.worst.severity}: {line(incident.cause)}")
        lines += (f"- {line(consequence)}" for consequence in incident.consequences)
    return result, lines


def for_nagios(result: PluginState, lines: Sequence[str]) -> str:
    """A vertical bar would begin the performance data."""
    return f"HACTL {result.name} - " + "\n".join(lines).replace("|", "/")


def for_checkmk(result: PluginState, lines: Sequence[str]) -> str:
    """A local check has a single line, in which a backslash and an n separate the lines of the details."""
    return f"{result.value} hactl - " + "\\n".join(text.replace("\\", "/") for text in lines)
