"""The part of the status that describes sick legs, by their hosts and devices. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from hactl.api.storage_status.disks import local_devices
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import MirrorReport
from hactl.protocol.codec import convert
from hactl.protocol.status import LEGS_DIFFER, ComparisonStatus, LegAction, SickLeg, UnreadableBlock, VolumeStatus

_OWNERS_SHOWN = 5
_NEXT_STEPS: Mapping[str, str] = {
    LegAction.KEPT: "it is still in use; check that disk",
    LegAction.RETRYING: "it was dropped, and is tried again automatically; check that disk",
    LegAction.EXCLUDED: "it keeps failing, and stays out; replace it with `hactl volume replace-lun {0} NEW`, "
    "or repair it and run `hactl volume retry-leg {0}`",
    LegAction.PROTECTED: "other hosts or arrays were restored from a backup or snapshot, and this leg is left "
    "untouched; save what you need from it, and run `hactl volume retry-leg {0} --overwrite`",
}


def with_legs(volume: VolumeStatus, legs: MirrorReport | None, facts: ClusterFacts) -> VolumeStatus:
    if legs is None and not volume.hosts:
        return volume
    devices = local_devices(facts)
    names = {wwid: f"{node}:{devices[wwid]}" if wwid in devices else node for wwid, node in volume.hosts.items()}

    def named(text: str) -> str:
        return re.sub(r"(?<=\bleg )[\w.]+", lambda found: names.get(found[0], found[0]), text)

    if legs is not None:
        down = {name for name, node in facts.nodes.items() if not node.alive}  # Their disks are silent, but not sick.
        sick = (
            convert(SickLeg, trouble, wwid=wwid, node=volume.hosts.get(wwid), device=devices.get(wwid))
            for wwid, trouble in legs.troubles.items()
            if trouble.action != LegAction.RETRYING or volume.hosts.get(wwid) not in down
        )
        lost = (UnreadableBlock(offset=int(at), owner=owner) for at, owner in legs.unreadable.items() if at.isdecimal())
        volume = replace(
            volume,
            leg_deadline_s=legs.leg_deadline_s,
            sick_legs=tuple(replace(leg, reason=named(leg.reason)) for leg in sick),
            unreadable=tuple(lost),
            comparison=convert(ComparisonStatus, legs.comparison),
        )
    return replace(volume, problems=tuple(map(named, (*_problems(volume), *volume.problems))))


def _arguments(volume: VolumeStatus, wwid: str) -> str:
    """Names a leg for a command, by its node if that is unambiguous."""
    node = volume.hosts.get(wwid, "")
    return f"{volume.name} {node if [*volume.hosts.values()].count(node) == 1 else wwid}"


def _listed(owners: Sequence[str]) -> str:
    more = f", and {len(owners) - _OWNERS_SHOWN} more blocks" if len(owners) > _OWNERS_SHOWN else ""
    return ", ".join(owners[:_OWNERS_SHOWN]) + more


def _difference(volume: VolumeStatus, found: ComparisonStatus, suspect: str) -> str:
    where = f", including {_listed(found.affected)}" if found.affected else ""
    others = [wwid for wwid, state in volume.mirror.items() if wwid != suspect and state.startswith("complete")]
    text = f"{LEGS_DIFFER} in up to {(found.differing_bytes or 0) >> 10} KiB{where}; leg {suspect} is suspect, because "
    if not others:
        return f"{text}{found.reason}; it is the only complete leg, so check those files, and bring the other one back"
    return (
        f"{text}{found.reason}; check those files on a client, which reads leg {others[0]}; if they are intact, run "
        f"`hactl volume retry-leg {_arguments(volume, suspect)} --overwrite`, and otherwise see "
        "docs/manual/mirrors.md#if-the-legs-differ"
    )


def _problems(volume: VolumeStatus) -> Iterator[str]:
    for leg in volume.sick_legs:
        yield f"leg {leg.wwid}: {leg.reason}; {_NEXT_STEPS.get(leg.action, '').format(_arguments(volume, leg.wwid))}"
    if volume.comparison and volume.comparison.suspect:
        yield _difference(volume, volume.comparison, volume.comparison.suspect)
    if owners := [block.owner for block in volume.unreadable]:
        joined = "or" if volume.snapshot_schedule is None else "and"  # A pool keeps the blocks of deleted files.
        yield (
            f"no leg can read {_listed(owners)}; delete or restore the affected files, "
            f"{joined} run `hactl volume zero-unreadable {volume.name}`"
        )
