"""Decides whether a command may take the disks of a volume, and which data it would put at risk. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from fencing.errors import some
from fencing.label import Label
from fencing.mirror import members
from hactl.errors import RequestRefused
from hactl.protocol.status import VolumeState, VolumeStatus, Wanted
from hactl.protocol.volumes import StopState
from hactl.volume.storage.kinds import kind_of
from hactl.volume.storage.sets import LunSet

MISSING_REPORT_HINT = "Try again in a few seconds. If this lasts, restart hactld on the node that `hactl status` names"
_LOSS: dict[str, str] = {
    members.COMPLETE: "if the volume was served without this leg after it failed, ALL WRITES SINCE THEN ARE LOST",
    members.STALE: "the volume was served without this leg: ALL WRITES SINCE IT FAILED ARE LOST",
    members.COPYING: "this leg was resynchronizing: it mixes old and new data, and ANY FILE MAY BE LOST OR DAMAGED",
    members.BLANK: "this leg is new, or was restored to an earlier state: ALL DATA MAY BE LOST",
}


def require_stopped(name: str, state: StopState, *, force: bool = False) -> None:
    """`force` accepts a node that cannot serve the volume any more but still has it mounted."""
    if not state.stopped:
        raise RequestRefused(f"volume {name} is not stopped: run `hactl volume stop {name}` first. Nothing was changed")
    if state.holders and not force:
        raise RequestRefused(
            f"{some(state.holders)} has not released volume {name}; see `hactl status`. To take the disks from that "
            f"node, run `hactl volume stop {name} --force`. Nothing was changed"
        )


def require_takeable(label: Label, state: StopState, *, force: bool) -> None:
    """Raises RequestRefused unless the cluster allows this node to take the disks with this label now."""
    require_stopped(label.volume, state, force=force)
    if state.uuid not in ("", label.volume_uuid):
        why = "the disks on this node belong to another volume of this name"
    elif label.epoch < state.epoch:
        why = f"its label has epoch {label.epoch} on this node and {state.epoch} on another; use that node"
    elif state.doubt and (label.wanted != Wanted.STOPPED or state.holders):
        why = f"it may not be stopped, because {state.doubt}"
    else:
        return
    raise RequestRefused(f"volume {label.volume}: {why}. Nothing was changed")


def refuse_servable(volume: VolumeStatus) -> None:
    """A node that has the volume, or could take it, reaches the disk that seems lost. It would continue to write there
    alone after the rest of the mirror is fenced."""
    if may_be_served(volume):
        why = "a node could serve it, so none of its disks is lost: try again when it is served"
        if volume.awaits_reports:
            why = f"a node could serve it that has not reported yet. {MISSING_REPORT_HINT}"
        raise RequestRefused(f"volume {volume.name}: {why}. Nothing was changed")


def refuse_startable(volume: VolumeStatus) -> None:
    if volume.state != VolumeState.STOPPED and may_be_served(volume):
        again = f"repeat this when it is served, or after `hactl volume stop {volume.name}`"
        raise RequestRefused(f"a node may be about to serve volume {volume.name}: {again}. Nothing was changed")


def may_be_served(volume: VolumeStatus) -> bool:
    return bool(volume.ready) or volume.state == VolumeState.STARTING or volume.is_served or volume.awaits_reports


def cancellable(luns: LunSet) -> tuple[str, ...]:
    """The LUNs that an unserved volume loses if its change is cancelled. Empty if no change is under way."""
    label, name = luns.label, luns.label.volume
    new = label.joining or label.leaving
    if not new:
        return ()
    if blocker := kind_of(label).offline_cancel_blocker:
        raise RequestRefused(f"volume {name} {blocker}. Nothing was changed")
    if label.stack == "md" and not label.leaving:
        raise RequestRefused(f"{some(new)} is replacing a lost LUN: use `hactl volume replace-lun`")
    if unseen := sorted(set(label.wwids) - {*new, *luns.devices}):
        raise RequestRefused(f"this node does not see {some(unseen)}, which volume {name} needs. Nothing was changed")
    return new


def md_may_lose_writes(name: str, staying: Sequence[int], new: Sequence[int]) -> bool:
    """Compares the event counts of the md members that stay with those of the new members that can be read.
    Raises RequestRefused if the members that stay certainly lack writes."""
    # md also counts a member as current that missed one update of the superblocks.
    if not max(staying) or max(new, default=0) > max(staying) + 1:
        raise RequestRefused(f"only the new LUN has the newest data of volume {name}. Nothing was changed")
    return min(staying) + 1 < max(staying) and not new


def loss_of_forcing(newest: Label, wwid: str, own: Label) -> str:
    """Describes what is lost if this leg becomes the whole volume. `own` is the label on the leg."""
    return _LOSS[members.BLANK if members.went_back(newest, wwid, own) else members.of(newest)[wwid].state]


def remedy_for_lost_luns(luns: LunSet) -> str:
    """For a volume that needs all its LUNs."""
    label, lost = luns.label, sorted(set(luns.label.all_wwids) - luns.devices.keys())
    if set(lost) <= set(label.joining) and (label.stack != "md" or label.leaving):
        return f"It was being added, so `hactl volume cancel-change {label.volume}` removes it"
    if label.stack == "md" and len(lost) == 1:
        return f"If it is lost, run `hactl volume replace-lun {label.volume} {lost[0]} NEW`"
    return f"If it is lost, stop the volume, run `hactl volume remove {label.volume}`, and restore a backup"
