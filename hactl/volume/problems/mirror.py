"""The problems of the legs and the mirror witness of one volume."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from fencing.label import MemberState
from hactl.cluster.messages.reports import member_state
from hactl.cluster.problems import absence_among
from hactl.problems import Harm, Problem
from hactl.problems.kinds import CRITICAL, WARNING, ProblemKind, SeenBy
from hactl.protocol.status import LEGS_DIFFER, ComparisonStatus, LegAction, VolumeStatus
from hactl.volume.local import LocalVolume
from hactl.volume.problems import Checks, VolumeScene

_IN_ORDER = (MemberState.COMPLETE, MemberState.WITNESS)
_WITH_DATA = (MemberState.COMPLETE, MemberState.STALE)
_OWNERS_SHOWN = 5
_STEPS: Mapping[str, str] = {
    MemberState.BLANK: "wait for its copy; if none begins, see `journalctl -u hactld` on the primary",
    MemberState.COPYING: "wait for the copy",
}
"""By the state of a leg that answers."""
_ACTIONS: Mapping[str, tuple[str, str]] = {
    LegAction.KEPT: ("it is still in use", "check that disk"),
    LegAction.RETRYING: ("it was dropped, and is tried again automatically", "check that disk"),
    LegAction.EXCLUDED: (
        "it keeps failing, and stays out",
        "repair it and run `hactl volume retry-leg {0}`, or replace it with `hactl volume replace-lun {0} NEW`",
    ),
    LegAction.PROTECTED: (
        "other hosts or arrays were restored from a backup or snapshot, and this leg is left untouched",
        "save what you need from it, and run `hactl volume retry-leg {0} --overwrite`",
    ),
}

LEG_SICK = ProblemKind(
    "leg-sick",
    WARNING,
    "A leg hangs, is slow, or has errors.",
    "check that disk",
    "HactlMirrorLegSick",
    harm=Harm.LESS_REDUNDANCY,
    seen_by=SeenBy.ALL_NODES,
)
LEGS_DIFFERENT = ProblemKind(
    "legs-differ",
    CRITICAL,
    "A comparison has found different data on the legs.",
    "run `hactl volume compare {volume}`, which names the suspect leg and the files",
    "HactlMirrorLegsDiffer",
    harm=Harm.DAMAGE,
)
COMPARISON_OVERDUE = ProblemKind(
    "comparison-overdue",
    WARNING,
    "No comparison of the legs has ended for two intervals of its schedule.",
    "wait for the comparison that is running; if none is, see `journalctl -u hactld` on the primary",
    "manual/mirrors.md#compare-the-legs",
    hidden_by=("single-copy", "mirror-degraded", "blocks-unreadable"),
)
BLOCKS_UNREADABLE = ProblemKind(
    "blocks-unreadable",
    CRITICAL,
    "No leg can read some blocks.",
    "restore the affected files, and run `hactl volume zero-unreadable {volume}`",
    "manual/sick-disks.md#bad-sectors",
    harm=Harm.DAMAGE,
    follows=(LEG_SICK,),
    hidden_by=("single-copy", "mirror-degraded"),
    found_within_s=600,
)


def sickness(scene: VolumeScene) -> Iterator[Problem]:
    volume = scene.volume
    for leg in volume.sick_legs:
        action, step = _ACTIONS.get(leg.action, (leg.action, ""))
        cause = absence_among([leg.node or ""], scene.cluster.facts) if leg.action == LegAction.RETRYING else None
        yield LEG_SICK(
            f"leg {leg.wwid}: {leg.reason}; {action}", step.format(_arguments(volume, leg.wwid)), cause=cause
        )
    if (found := volume.comparison) and (found.suspect or found.differing_bytes):
        yield _difference(volume, found)
    elif found and found.overdue and not volume.unreadable:
        yield COMPARISON_OVERDUE(f"its legs have not been compared for more than {2 * found.every_days} days")
    if owners := [block.owner for block in volume.unreadable]:
        yield BLOCKS_UNREADABLE(f"no leg can read {_listed(owners)}", _rescue(volume))


def _rescue(volume: VolumeStatus) -> str:
    """Returns the step for unreadable blocks."""
    joined = "or" if volume.snapshot_schedule is None else "and"  # A pool keeps the blocks of deleted files.
    step = f"restore or delete the affected files, {joined} run `hactl volume zero-unreadable {volume.name}`"
    away = [disk.wwid for disk in volume.disks if disk.state in _WITH_DATA and disk.reachable is False]
    return f"bring leg {away[0]} back, which may have these blocks; only if it is lost, {step}" if away else step


def _arguments(volume: VolumeStatus, wwid: str) -> str:
    """Names a leg for a command, by its node if that is unambiguous."""
    node = volume.hosts.get(wwid, "")
    return f"{volume.name} {node if [*volume.hosts.values()].count(node) == 1 else wwid}"


def _listed(owners: Sequence[str]) -> str:
    more = f", and {len(owners) - _OWNERS_SHOWN} more blocks" if len(owners) > _OWNERS_SHOWN else ""
    return ", ".join(owners[:_OWNERS_SHOWN]) + more


def _difference(volume: VolumeStatus, found: ComparisonStatus) -> Problem:
    text = f"{LEGS_DIFFER} in up to {(found.differing_bytes or 0) >> 10} KiB"
    if (suspect := found.suspect) is None:
        return LEGS_DIFFERENT(text)
    where = f", including {_listed(found.affected)}" if found.affected else ""
    text = f"{text}{where}; leg {suspect} is suspect, because {found.reason}"
    others = [wwid for wwid in _complete(volume) if wwid != suspect]
    step = "it is the only complete leg, so check those files, and bring the other one back"
    if others:
        step = (
            f"check those files on a client, which reads leg {others[0]}; if they are intact, run "
            f"`hactl volume retry-leg {_arguments(volume, suspect)} --overwrite`, and otherwise see "
            "docs/manual/mirrors.md#if-the-legs-differ"
        )
    return LEGS_DIFFERENT(text, step)


def _complete(volume: VolumeStatus) -> list[str]:
    return [wwid for wwid, described in volume.mirror.items() if member_state(described) == MemberState.COMPLETE]


MIRROR_DEGRADED = ProblemKind(
    "mirror-degraded",
    WARNING,
    "A leg or the mirror witness of a volume is missing, unreachable or out of date.",
    "check that disk and the paths to it; it is taken back when it answers",
    "HactlMirrorDegraded",
    harm=Harm.LESS_REDUNDANCY,
    needs_nodes=True,
    hidden_by=("single-copy", "leg-sick"),
)


def members(scene: VolumeScene) -> Iterator[Problem]:
    """Yields the disks of the mirror that are not in order, unless a single copy or a sick leg already says so."""
    volume, sick = scene.volume, {leg.wwid for leg in scene.volume.sick_legs}
    for node, report in scene.reports():
        is_single = node == volume.server and len(volume.data_on) == len(_complete(volume)) == 1
        for wwid, state in report.mirror.items():
            if state in _IN_ORDER:
                continue
            cause = absence_among([volume.hosts.get(wwid, "")], scene.cluster.facts)
            if member_state(state) == MemberState.WITNESS:
                text = f"the mirror witness on {wwid} does not answer"
                yield MIRROR_DEGRADED(text, planned=is_excused(scene), cause=cause)
            elif member_state(state) == MemberState.COMPLETE or not (is_single or wwid in sick):
                copy = f" ({report.copy})" if report.copy and member_state(state) == MemberState.COPYING else ""
                text = f"leg {wwid} is {state}{copy}"
                yield MIRROR_DEGRADED(text, _STEPS.get(state, ""), planned=is_excused(scene), cause=cause)


def is_excused(scene: VolumeScene) -> bool:
    """Returns whether an administrator has caused the absence or the lag of each disk that is not in order."""
    volume = scene.volume
    hosts = [volume.hosts.get(wwid, "") for wwid, state in volume.mirror.items() if state not in _IN_ORDER]
    return not volume.sick_legs and scene.cluster.excuses(hosts)


def outdated_disks(volume: LocalVolume) -> Iterator[Problem]:
    """Checks a mirror without a mirror witness."""
    in_sync, lost = volume.usage.mirror if volume.usage and volume.runtime.machine.holding else (0, 0)
    if lost:
        yield MIRROR_DEGRADED(f"{in_sync} of {in_sync + lost} disks of its mirror are up to date")


CHECKS = Checks(volume=(sickness, members), local=(outdated_disks,))
