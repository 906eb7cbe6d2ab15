"""The symptoms about the disks of one volume, and the commands that get it out of a loss of disks. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta

from fencing.label import MemberState
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import VolumeReport
from hactl.cluster.placement.copies import Copies, newest_report
from hactl.config.local_disks import is_local
from hactl.config.storage_orders import ordered_moves, pending_orders
from hactl.protocol.problems import catalogue as kinds
from hactl.protocol.problems.catalogue import Symptom
from hactl.protocol.status import LEGS_DIFFER, ONE_COPY, ComparisonStatus, LegAction, VolumeState, VolumeStatus
from hactl.volume.changes.next_step import Await, ChangeStep, settings_step

IN_ORDER = (MemberState.COMPLETE, MemberState.WITNESS)
_OWNERS_SHOWN = 5
_ACTIONS: Mapping[str, tuple[str, str]] = {
    LegAction.KEPT: ("it is still in use", "check that disk"),
    LegAction.RETRYING: ("it was dropped, and is tried again automatically", "check that disk"),
    LegAction.EXCLUDED: (
        "it keeps failing, and stays out",
        "replace it with `hactl volume replace-lun {0} NEW`, or repair it and run `hactl volume retry-leg {0}`",
    ),
    LegAction.PROTECTED: (
        "other hosts or arrays were restored from a backup or snapshot, and this leg is left untouched",
        "save what you need from it, and run `hactl volume retry-leg {0} --overwrite`",
    ),
}


def sickness(volume: VolumeStatus) -> Iterator[Symptom]:
    for leg in volume.sick_legs:
        action, step = _ACTIONS.get(leg.action, (leg.action, ""))
        text = f"leg {leg.wwid}: {leg.reason}; {action}"
        yield Symptom(kinds.LEG_SICK, text, step.format(_arguments(volume, leg.wwid)))
    if (found := volume.comparison) and (found.suspect or found.differing_bytes):
        yield _difference(volume, found)
    if owners := [block.owner for block in volume.unreadable]:
        joined = "or" if volume.snapshot_schedule is None else "and"  # A pool keeps the blocks of deleted files.
        step = f"delete or restore the affected files, {joined} run `hactl volume zero-unreadable {volume.name}`"
        yield Symptom(kinds.BLOCKS_UNREADABLE, f"no leg can read {_listed(owners)}", step)


def _arguments(volume: VolumeStatus, wwid: str) -> str:
    """Names a leg for a command, by its node if that is unambiguous."""
    node = volume.hosts.get(wwid, "")
    return f"{volume.name} {node if [*volume.hosts.values()].count(node) == 1 else wwid}"


def _listed(owners: Sequence[str]) -> str:
    more = f", and {len(owners) - _OWNERS_SHOWN} more blocks" if len(owners) > _OWNERS_SHOWN else ""
    return ", ".join(owners[:_OWNERS_SHOWN]) + more


def _difference(volume: VolumeStatus, found: ComparisonStatus) -> Symptom:
    text = f"{LEGS_DIFFER} in up to {(found.differing_bytes or 0) >> 10} KiB"
    if (suspect := found.suspect) is None:
        return Symptom(kinds.LEGS_DIFFERENT, text, listed="")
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
    return Symptom(kinds.LEGS_DIFFERENT, text, step)


def _state(described: str) -> str:
    """`VolumeReport.mirror` has a `MemberState`, which a comma and the disk's condition may follow."""
    return described.partition(",")[0]


def _complete(volume: VolumeStatus) -> list[str]:
    return [wwid for wwid, state in volume.mirror.items() if _state(state) == MemberState.COMPLETE]


def members(volume: VolumeStatus, node: str, report: VolumeReport) -> Iterator[Symptom]:
    """Yields the disks of the mirror that are not in order, unless a single copy or a sick leg already says so."""
    sick = {leg.wwid for leg in volume.sick_legs}
    is_single = node == volume.server and len(volume.data_on) == len(_complete(volume)) == 1
    for wwid, state in report.mirror.items():
        if state in IN_ORDER:
            continue
        if _state(state) == MemberState.WITNESS:
            yield Symptom(kinds.MIRROR_DEGRADED, f"the mirror witness on {wwid} does not answer", listed="")
        else:
            shown = _state(state) == MemberState.COMPLETE or not (is_single or wwid in sick)
            copy = f" ({report.copy})" if report.copy and _state(state) == MemberState.COPYING else ""
            yield Symptom(kinds.MIRROR_DEGRADED, f"leg {wwid} is {state}{copy}", listed="", shown=shown)


def single_copy(volume: VolumeStatus, copies: Copies, server: VolumeReport | None) -> Iterator[Symptom]:
    if not copies.only:
        return
    text, step = f"{ONE_COPY} {copies.only}", ""
    if server is not None and server.copy is not None:
        targets = (copies.hosts.get(wwid, wwid) for wwid, now in server.members.items() if now == MemberState.COPYING)
        left_s = server.copy.left_s
        left = "has begun" if left_s is None else f"takes about {timedelta(seconds=left_s)} more"
        if volume.unreadable:
            left = "cannot finish because of unreadable blocks"
        text = f"{text}; the copy to {', '.join(targets) or 'the other leg'} {left}"
        step = "keep both servers running until the copy has ended"
    if volume.sick_legs or volume.unreadable:
        step = "attend to the disk that is reported with it"
    yield Symptom(kinds.SINGLE_COPY, text, step, listed=text)


def remedies(volume: VolumeStatus, facts: ClusterFacts, step: ChangeStep | None) -> Iterator[Symptom]:
    """Yields the commands without which the volume may stay down or without a mirror. A symptom without a text gives
    its step to the others of its kind."""
    name, working = volume.name, {node: report for node, report in facts.working() if report}
    order = ordered_moves(facts.orders.directives).get(volume.uuid) if volume.move_due else None
    for waiting in (step, order and settings_step(order, name, facts, volume.ready)):
        if isinstance(waiting, Await) and waiting.blocked:
            yield Symptom(kinds.CHANGE_BLOCKED, waiting.text)
    dead = sorted(node for node in set(volume.hosts.values()) if node in facts.nodes and not facts.nodes[node].alive)
    if dead and volume.state in (VolumeState.DOWN, VolumeState.SUSPENDED) and not volume.ready:
        start = f"start {' and '.join(dead)}; after a new installation, run `hactl node reinstall {' '.join(dead)}`"
        yield Symptom(kinds.VOLUME_DOWN if volume.state == VolumeState.DOWN else kinds.VOLUME_UNUSABLE, "", start)
    if volume.state == VolumeState.DOWN and not volume.ready and (nodes := sorted(working.keys() & volume.devices)):
        recover = f"if it does not return automatically, run `hactl volume recover {name}` on {nodes[0]}"
        yield Symptom(kinds.VOLUME_DOWN, "", recover)
    if volume.is_served and (states := newest_report(name, facts).members):
        yield from _missing_disks(volume, states, facts)
        if len(states) == 1 and not volume.change:
            add = f"to mirror it, run `hactl volume add-leg {name} NODE:DEVICE --witness NODE`"
            yield Symptom(kinds.SINGLE_COPY, "", add)
        elif len(states) == 1 and step is None and volume.change and volume.change.next:  # Its disk was restored.
            yield Symptom(kinds.SINGLE_COPY, "", f"to finish the change of its disks, run `hactl volume move {name}`")


def _missing_disks(volume: VolumeStatus, states: Mapping[str, str], facts: ClusterFacts) -> Iterator[Symptom]:
    """A restored label may name a disk that is no longer shared. A change can also wait for a missing disk."""
    lost = {(node, wwid) for node, report in facts.working() if report for wwid in report.lost_disks or ()}
    order = pending_orders(facts.orders.directives).get(volume.uuid)
    ordered = newest_report(volume.name, facts).ordered
    leaving = set(ordered.layout.leaving if ordered else ())
    if order and order.begin_by_unix_ms:
        leaving.add(order.edit.leaves)
    for wwid in filter(is_local, states):
        host = volume.hosts.get(wwid)
        if (host is None or (host, wwid) in lost) and wwid not in leaving:
            kind, device = ("mirror witness", "") if states[wwid] == MemberState.WITNESS else ("leg", ":DEVICE")
            old = host if host and [*volume.hosts.values()].count(host) == 1 else wwid
            command = f"hactl volume replace-lun {volume.name} {old} {host or 'NODE'}{device}"
            text = f"its {kind} {f'on {host}' if host else wwid} is missing"
            yield Symptom(kinds.MIRROR_DEGRADED, text, f"to replace it, run `{command}`")
