"""Runs the checks of all modules, and adds what they find to the status. Pure.

`problem_details` has each problem once, with the names of its disks, its next step and its cause. The lists of
sentences have the problems as the checks found them, without the warnings.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from hactl.api.status.legs import name_legs
from hactl.api.status.orders import MAINTENANCE, in_force
from hactl.backup import problems as backup
from hactl.cluster.problems import VOLUME_MOVING, ClusterScene, leadership, outdated_reports, state_directories
from hactl.local_disks import problems as local_disks
from hactl.notify import problems as notify
from hactl.problems import Problem
from hactl.problems.causes import with_causes
from hactl.problems.kinds import kind_by_code
from hactl.problems.merging import located, merged
from hactl.protocol.status import ClusterStatus, VolumeStatus
from hactl.snapshots import problems as snapshots
from hactl.usage import problems as usage
from hactl.volume.problems import Checks, VolumeScene, mirror, reported, service

CHECKS = (
    Checks(cluster=(leadership, outdated_reports, state_directories, in_force)),
    *(module.CHECKS for module in (mirror, service, reported, local_disks, usage, snapshots, backup, notify)),
)
LOCAL_CHECKS = tuple(check for checks in CHECKS for check in checks.local)
_COMMAND_OR_WWID = re.compile(r"`[^`]*`|\b(?:naa|eui|uuid)\.[0-9a-f-]+")


def with_problems(
    scene: ClusterScene,
    volumes: Sequence[VolumeScene],
    *,
    of_nodes: Iterable[Problem],
    own: Iterable[Problem],
    names: Mapping[str, str],
) -> ClusterStatus:
    """Only this node knows of the `own` problems. `names` has the host and the device of each disk, by WWID."""
    of_cluster = [problem for checks in CHECKS for check in checks.cluster for problem in check(scene)]
    of_cluster += (replace(problem, local=True) for problem in own)
    found, rows = [replace(each, nodes=(scene.state.me,)) if each.local else each for each in of_cluster], {}
    for volume in volumes:
        status = volume.volume
        of_volume = [problem for checks in CHECKS for check in checks.volume for problem in check(volume)]
        of_volume = [replace(problem, volume=status.name) for problem in of_volume]
        listed = (name_legs(_with_step(located(each), each), status, scene.facts) for each in _listed(of_volume))
        rows[status.name] = replace(status, problems=tuple(listed))
        found += of_volume
    # Missing reports may explain all other problems of a volume, and would make their steps wrong.
    doubtful = {name for name, status in rows.items() if status.awaits_reports}
    # A node's readiness repeats what the checks of a volume have already taken from the same report.
    explained = {(each.volume, each.nodes) for each in found if kind_by_code(each.code) in service.REASONS}
    found += (each for each in of_nodes if not each.volume or (each.volume, each.nodes) not in explained)
    certain = (_without_subject(each) for each in found if each.volume not in doubtful or _is_doubt(each))
    details = [_completed(each, scene, rows.get(each.volume or ""), names) for each in merged(certain)]
    return replace(
        scene.state,
        volumes=tuple(rows.values()),
        problems=tuple(_with_step(problem.sentence, problem) for problem in _listed(of_cluster)),
        problem_details=with_causes(details),
    )


def _without_subject(problem: Problem) -> Problem:
    """An error message begins with its volume, which the sentence would then name twice."""
    return replace(problem, text=problem.text.removeprefix(f"{problem.volume}: "))


def _is_doubt(problem: Problem) -> bool:
    return problem.code == service.VOLUME_UNKNOWN.code


def _listed(problems: Iterable[Problem]) -> list[Problem]:
    """The metrics count the sentences, and maintenance mode has its own field, metric and alert."""
    return [problem for problem in problems if problem.fails_check and problem.code != MAINTENANCE.code]


def _with_step(text: str, problem: Problem) -> str:
    return f"{text}; {problem.step}" if problem.step else text


def _completed(problem: Problem, scene: ClusterScene, volume: VolumeStatus | None, names: Mapping[str, str]) -> Problem:
    def named(text: str) -> str:
        """A WWID in a command stays, because the command may run on another node."""
        return _COMMAND_OR_WWID.sub(lambda found: names.get(found[0], found[0]), text)

    kind = kind_by_code(problem.code)
    is_ordered = kind is VOLUME_MOVING and volume is not None and scene.facts.pending(volume.name) is not None
    return replace(
        problem,
        text=named(located(problem)),
        step=named(problem.step or _usual_step(problem, scene.state, volume)),
        planned=problem.planned or is_ordered or (kind.excusable and scene.excuses(problem.nodes)),
    )


def _usual_step(problem: Problem, state: ClusterStatus, volume: VolumeStatus | None) -> str:
    kind = kind_by_code(problem.code)
    lost = [node.name for node in state.nodes if not node.reachable]
    if volume and state.quorum and state.leader:
        uses = (name for name in lost if name in volume.hosts.values() or volume.is_meant_for(name))
        lost = [*uses] if kind.needs_nodes else []
    elif not volume and not kind.needs_nodes:
        lost = []
    if lost and not kind.advisory:
        return f"bring {' and '.join(lost)} back"
    node = next(iter(problem.nodes), (volume and volume.server) or state.me)
    return kind.step.format(volume=problem.volume, node=node)
