"""The problems of a status as lines for people, for Nagios and for Checkmk. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import IntEnum

from hactl.cli.client import harmless
from hactl.protocol.problems import Problem, Severity
from hactl.protocol.problems.catalogue import REPORTED, VOLUME_DOWN, VOLUME_UNKNOWN
from hactl.protocol.status import ClusterStatus, VolumeState, VolumeStatus, maintenance_problem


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


def problems_of(state: ClusterStatus) -> Sequence[Problem]:
    """Each sentence becomes one generic problem if no other problem accounts for them, as from an older hactld."""
    details = state.problem_details or ()
    if any(problem.fails_check for problem in details):
        return details
    is_out = not state.quorum or any(row.fault or row.state == VolumeState.DOWN for row in state.volumes)
    severity = Severity.CRITICAL if is_out else REPORTED.severity
    generic = (
        Problem(code=REPORTED.code, severity=severity, text=text, step=REPORTED.step, runbook=REPORTED.runbook)
        for text in wrong(state)
    )
    return [*generic, *details]


def fails_check(state: ClusterStatus, *, warnings: bool = False) -> bool:
    return any(warnings or problem.fails_check for problem in problems_of(state))


def line(problem: Problem) -> str:
    return harmless(f"{problem.sentence}; next: {problem.step}", keep="")


def summary_of(state: ClusterStatus) -> StatusSummary:
    found = tuple(sorted(problems_of(state), key=lambda problem: problem.severity != Severity.CRITICAL))
    down = list(dict.fromkeys(each.volume for each in found if each.code == VOLUME_DOWN.code and each.volume))
    count = f"{len(found)} problems need" if found[1:] else "1 problem needs"
    if not found:
        text = f"Nothing is wrong. {_served(state.volumes)}"
    elif not state.quorum:
        text = f"{state.me} has no quorum. It serves nothing, and does not know what the other nodes do."
    elif down:
        text = f"{len(down)} volumes are down." if down[1:] else f"Volume {down[0]} is down."
    elif found[0].severity == Severity.CRITICAL:
        text = f"Clients or their data are affected. {count} attention."
    elif any(problem.code == VOLUME_UNKNOWN.code for problem in found):
        text = f"{count} attention. The state of some volumes is not known."
    else:
        text = f"{count} attention. {_served(state.volumes)}"
    return StatusSummary(severity=found[0].severity if found else "ok", text=text, problems=found)


def _served(volumes: Sequence[VolumeStatus]) -> str:
    served = sum(volume.is_served for volume in volumes)
    if len(volumes) == 1:
        return f"Volume {volumes[0].name} is {'served' if served else 'not served'}."
    return f"{served} of {len(volumes)} volumes are served." if volumes else "There are no volumes."


def plugin_result(state: ClusterStatus) -> tuple[PluginState, list[str]]:
    """The first line sums the others up."""
    found = summary_of(state).problems
    if not found:
        served = sum(volume.is_served for volume in state.volumes)
        return PluginState.OK, [f"nothing is wrong; {served} of {len(state.volumes)} volumes are served"]
    summary = harmless(found[0].sentence, keep="") + (f" (and {len(found) - 1} more)" if found[1:] else "")
    result = PluginState.CRITICAL if found[0].severity == Severity.CRITICAL else PluginState.WARNING
    return result, [summary, *(f"{problem.severity}: {line(problem)}" for problem in found)]


def for_nagios(result: PluginState, lines: Sequence[str]) -> str:
    """A vertical bar would begin the performance data."""
    return f"HACTL {result.name} - " + "\n".join(lines).replace("|", "/")


def for_checkmk(result: PluginState, lines: Sequence[str]) -> str:
    """A local check has a single line, in which a backslash and an n separate the lines of the details."""
    return f"{result.value} hactl - " + "\\n".join(text.replace("\\", "/") for text in lines)


def wrong(state: ClusterStatus) -> list[str]:
    """Lists each sentence once. The JSON repeats that of a volume for every node, and among each node's reasons."""
    listed = {(row.name, problem) for row in state.volumes for problem in row.problems}
    lines = [*([maintenance_problem(state.maintenance)] if state.maintenance else []), *state.problems]
    for node in state.nodes:
        for reason in node.reasons:
            volume, _, cause = reason.partition(": ")
            if (volume, f"{node.name}: {cause}") not in listed:
                lines.append(f"node {node.name}: {reason}")
    names = {node.name for node in state.nodes}
    return lines + [f"volume {row.name}: {problem}" for row in state.volumes for problem in _merged(row, names)]


def _merged(volume: VolumeStatus, nodes: Collection[str]) -> list[str]:
    """Names all nodes with the same cause on one line. An outage and its only cause share a line, too."""
    general: list[str] = []
    nodes_by_cause: dict[str, list[str]] = {}
    for problem in dict.fromkeys(volume.problems):
        node, _, cause = problem.partition(": ")
        if node in nodes:
            nodes_by_cause.setdefault(cause, []).append(node)
        else:
            general.append(problem)
    causes = [f"{', '.join(names)}: {cause}" for cause, names in nodes_by_cause.items()]
    if volume.state == VolumeState.DOWN and len(general) == len(causes) == 1:
        return [f"{general[0]}; {causes[0]}"]
    return general + causes
