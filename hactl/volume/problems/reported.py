"""The problems of a volume that only one node can see, and that its report carries to the others."""

from __future__ import annotations

from collections.abc import Iterator

from hactl.cluster.messages import VolumeReport
from hactl.cluster.problems import VOLUME_MOVING, absence_among
from hactl.problems import Harm, Problem
from hactl.problems.kinds import CRITICAL, SEE_VOLUME_LOG, WARNING, ProblemKind, SeenBy, kind_by_code
from hactl.volume.local import LocalVolume
from hactl.volume.problems import Checks, VolumeScene

SERVICE_IMPAIRED = ProblemKind(
    "service-impaired",
    WARNING,
    "A volume is served, but an export, a quota, a host setting or a unit that follows it has a fault.",
    SEE_VOLUME_LOG,
    "manual/troubleshooting.md#client-problems",
    of_reporter=True,
    seen_by=SeenBy.PRIMARY,
)
FILE_SYSTEM_ERRORS = ProblemKind(
    "file-system-errors",
    CRITICAL,
    "ext4 has recorded errors.",
    "save the newest files, because a repair may lose damaged ones; then run `hactl volume stop {volume}`, "
    "`hactl volume check {volume} --repair` and `hactl volume start {volume}` on {node}",
    "HactlFileSystemErrors",
    harm=Harm.DAMAGE,
)


def service(volume: LocalVolume) -> Iterator[Problem]:
    if not volume.served:
        return
    if text := "; ".join(filter(None, (volume.failure(), volume.services, *volume.failed_chores.values()))):
        yield SERVICE_IMPAIRED(text)
    if volume.usage and volume.usage.errors:
        yield FILE_SYSTEM_ERRORS("the file system has recorded errors")
    if volume.runtime.just_resumed and volume.monitor.health.verdict.fault is None:
        yield VOLUME_MOVING("it has only just resumed after an interruption")


PATH_LOST = ProblemKind(
    "path-lost",
    WARNING,
    "A node has lost a path to a disk.",
    "check that cable, switch and port, and `multipath -ll` on {node}",
    "HactlPathLost",
    harm=Harm.LESS_REDUNDANCY,
    of_reporter=True,
    shares_cause=True,
    seen_by=SeenBy.ALL_NODES,
)


def paths(volume: LocalVolume) -> Iterator[Problem]:
    if volume.paths.trouble:
        yield PATH_LOST(volume.paths.trouble)


def received(scene: VolumeScene) -> Iterator[Problem]:
    """Yields what the local checks of all modules have found on each node."""
    for node, report in scene.reports():
        for problem in report.problems:
            kind = kind_by_code(problem.code)
            if kind is not PATH_LOST:
                yield kind(problem.text, problem.step, node=node if kind.of_reporter else "", item=problem.item)
            elif not _lost_only_dead_hosts(scene, report):
                hosts = (scene.volume.hosts.get(wwid, "") for wwid in report.lost_paths_to)
                yield kind(problem.text, problem.step, node=node, cause=absence_among(hosts, scene.cluster.facts))


def _lost_only_dead_hosts(scene: VolumeScene, report: VolumeReport) -> bool:
    """No cable would bring back the local disk of a node that is down."""
    members = scene.cluster.facts.nodes
    dead = {wwid for wwid, host in scene.volume.hosts.items() if host in members and not members[host].alive}
    return bool(dead) and dead.issuperset(report.lost_paths_to)


CHECKS = Checks(volume=(received,), local=(service, paths))
