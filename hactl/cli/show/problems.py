"""The problems in `hactl status`: each once, with the names of hosts and devices, and with its next step. Pure.

The JSON keeps the wording of earlier releases, and a node of any release may have written a sentence in it. A sentence
that is not recognized here is shown as it is, with a general next step.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import timedelta

from hactl.protocol.status import (
    LEGS_DIFFER,
    MAY_BE_SERVED,
    NO_BACKUP,
    ON_STANDBY,
    ONE_COPY,
    UNREACHABLE,
    ClusterStatus,
    MaintenanceStatus,
    MemberStatus,
    VolumeState,
    VolumeStatus,
)

WWID = re.compile(r"\b(?:naa|eui|uuid)\.[0-9a-f-]+")
_HAS_STEP = re.compile(r"(?:; |\. )(?:next:|check|see|install|reboot|replace|renew) |\b(?:run|see|until|with) `|docs/")
_REMEDY = re.compile(r"(?:if it does not return automatically,|to mirror it,|start \S+(?: and \S+)*;) ")
_MEMBER = re.compile(r"(\S+) of its mirror is (.*)")
_WAIT = "wait a few seconds"
_NETWORK = "check the interface, cable and VLAN of the client network on {server}"
_FAULT_STEPS: Mapping[str | None, str] = {
    "network": _NETWORK,
    "unreachable": _NETWORK,
    "no-space": "give the storage more space",
    "frozen": "unless a backup is running, run `fsfreeze --unfreeze /srv/{name}` on {server}",
    "disk-wait": "look for disk errors with `journalctl -k` on {server}",
}
"""The keys are values of `ServiceFault`, whose import would slow the command down."""


def wrong(state: ClusterStatus) -> list[str]:
    """Lists each problem once. The JSON repeats a problem of a volume for every node, and among each node's reasons."""
    names = _node_names(state)
    of_volumes = [f"volume {row.name}: {problem}" for row in state.volumes for problem in _merged(row, names)]
    return _of_cluster_and_nodes(state) + of_volumes


def _of_cluster_and_nodes(state: ClusterStatus) -> list[str]:
    listed = {(row.name, problem) for row in state.volumes for problem in row.problems}
    lines = [*([maintenance(state.maintenance)] if state.maintenance else []), *state.problems]
    for node in state.nodes:
        for reason in node.reasons:
            volume, _, cause = reason.partition(": ")
            if (volume, f"{node.name}: {cause}") not in listed:
                lines.append(f"node {node.name}: {reason}")
    return lines


def maintenance(mode: MaintenanceStatus) -> str:
    until = "until `hactl maintenance off`" if mode.left_s is None else f"for {timedelta(seconds=mode.left_s)} more"
    return f"maintenance mode is on {until}, so no volume fails over (set by {mode.by})"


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


def is_unreachable(node: MemberStatus) -> bool:
    return UNREACHABLE in node.reasons


def explained(state: ClusterStatus, devices: Mapping[str, str]) -> list[str]:
    """Rewords `wrong` for people. Every volume that has a problem keeps a line.

    `devices` has NODE:DEVICE by WWID, and the host behind each of this node's devices that leads to a local disk."""
    lost = [node.name for node in state.nodes if is_unreachable(node)]
    hosts = {wwid: host for volume in state.volumes for wwid, host in volume.hosts.items()}
    on_lost = tuple(f"local disk {wwid}:" for wwid, host in hosts.items() if host in lost)
    on_lost += tuple(f"{device}:" for device, host in devices.items() if host in lost)
    names = {**hosts, **devices}
    state = replace(
        state,
        problems=_named((problem for problem in state.problems if not problem.startswith(on_lost)), names),
        nodes=tuple(replace(node, reasons=_named(node.reasons, names)) for node in state.nodes),
        volumes=tuple(replace(row, problems=_named(_condensed(row), names)) for row in state.volumes),
    )
    return list(dict.fromkeys(_with_steps(state, lost)))


def _named(texts: Iterable[str], names: Mapping[str, str]) -> tuple[str, ...]:
    """A WWID in a command stays, because the command may run on another node."""
    either = rf"`[^`]*`|{WWID.pattern}"
    return tuple(re.sub(either, lambda found: names.get(found[0], found[0]), text) for text in texts)


def _condensed(volume: VolumeStatus) -> Iterator[str]:
    """The JSON describes one incomplete leg as a single copy, as a sick leg, and by its state. It also has
    a difference between the legs with and without the suspect."""
    has_one_copy = any(problem.startswith(ONE_COPY) for problem in volume.problems)
    sick = {leg.wwid for leg in volume.sick_legs}
    has_suspect = volume.comparison and volume.comparison.suspect
    for problem in volume.problems:
        node, _, cause = problem.partition(": ")
        if node != volume.server or not (_MEMBER.search(cause) or LEGS_DIFFER in cause):
            yield problem
            continue
        for part in cause.split("; "):
            if has_suspect and part.startswith(LEGS_DIFFER):
                continue
            if (found := _MEMBER.fullmatch(part)) is None:
                yield f"{node}: {part}"
            elif found[2].startswith("witness"):
                yield f"{node}: the mirror witness on {found[1]} does not answer"
            elif found[2].startswith("complete") or not (has_one_copy or found[1] in sick):
                yield f"{node}: leg {found[1]} is {found[2]}"


def _with_steps(state: ClusterStatus, lost: Collection[str]) -> Iterator[str]:
    nodes = {f"node {node.name}": node for node in state.nodes}
    for line in _of_cluster_and_nodes(state):
        subject, _, reason = line.partition(": ")
        if subject in nodes:
            yield f"{subject}: {_node_problem(nodes[subject], reason)}"
        elif line.startswith("maintenance mode"):
            yield _ended(line, "run `hactl maintenance off` when the work is done")
        else:
            yield _ended(line, _cluster_step(state, lost) or "run `hactl doctor`")
    for volume in state.volumes:
        yield from (f"volume {volume.name}: {line}" for line in _volume_problems(volume, state, lost))


def _node_names(state: ClusterStatus) -> set[str]:
    return {node.name for node in state.nodes}


def _ended(line: str, step: str) -> str:
    return line if _HAS_STEP.search(line) else f"{line}; next: {step}"


def _bring_back(nodes: Iterable[str]) -> str:
    return f"bring {' and '.join(nodes)} back"


def _cluster_step(state: ClusterStatus, lost: Collection[str]) -> str | None:
    if state.quorum and state.leader:
        return None
    return _bring_back(lost) if lost else f"{_WAIT}, and then run `hactl doctor`"


def _node_problem(node: MemberStatus, reason: str) -> str:
    if reason == UNREACHABLE and node.excluded:
        return _ended(reason, "find out why it was fenced, before you switch it on")
    if reason == UNREACHABLE:
        return _ended(reason, "switch it on, or check its network and `systemctl status hactl-nodewatch` there")
    if reason == ON_STANDBY and node.drained:
        return _ended("drained", f"run `hactl node resume {node.name}` when the work is done")
    if reason == ON_STANDBY:
        return _ended("drained locally, or still joining", f"if this lasts, run `hactl node resume` on {node.name}")
    return _ended(reason, f"if this lasts, run `journalctl -u hactld` on {node.name}")


def _volume_problems(volume: VolumeStatus, state: ClusterStatus, lost: Collection[str]) -> list[str]:
    """The JSON lists a remedy as a problem of its own. Here it ends the lines that have no other step."""
    if volume.awaits_reports:  # Its other problems and their remedies may follow from the missing reports.
        step = _cluster_step(state, lost) or _WAIT
        return [_ended(text, step) for text in volume.problems if text.startswith(MAY_BE_SERVED)]
    remedy = "; ".join(filter(_REMEDY.match, volume.problems))
    problems = [text.replace(f": {volume.name}: ", ": ", 1) for text in volume.problems if not _REMEDY.match(text)]
    lines = _merged(replace(volume, problems=tuple(problems)), _node_names(state))
    if NO_BACKUP in lines and any(line.startswith(ONE_COPY) for line in lines):
        lines = [f"{NO_BACKUP}, and {line}" if line.startswith(ONE_COPY) else line for line in lines]
        lines.remove(NO_BACKUP)
    ended = [
        _ended(
            line, remedy if _solves(remedy, line) else _cluster_step(state, lost) or _volume_step(line, volume, lost)
        )
        for line in lines
    ]
    return ended if not remedy or any(remedy in line for line in ended) else [*ended, remedy]


def _solves(remedy: str, line: str) -> bool:
    return ONE_COPY in line or NO_BACKUP in line if remedy.startswith("to mirror it") else bool(remedy)


def _volume_step(line: str, volume: VolumeStatus, lost: Collection[str]) -> str:
    needed = [node for node in lost if node in volume.hosts.values() or volume.is_meant_for(node)]
    nodes = [node for node in line.partition(": ")[0].split(", ") if node in volume.phases]
    if ONE_COPY in line and (volume.sick_legs or volume.unreadable):
        return "attend to the disk that is named above"
    if LEGS_DIFFER in line:
        return f"run `hactl volume compare {volume.name}`, which names the suspect leg and the files"
    if ONE_COPY in line and volume.copy:
        return f"keep {' and '.join(volume.data_on)} running until the copy has ended"
    if any(words in line for words in ("only just resumed", "is not complete", "waits a moment")):
        return _WAIT
    if volume.server in nodes and volume.fault in _FAULT_STEPS:
        return _FAULT_STEPS[volume.fault].format(server=volume.server, name=volume.name)
    if needed and (not nodes or "mirror witness" in line):
        return _bring_back(needed)
    if nodes:
        return f"run `hactl doctor`, and `journalctl VOLUME={volume.name}` on {nodes[0]}"
    return f"if this lasts, run `hactl {'doctor' if ONE_COPY in line else f'explain {volume.name}'}`"
