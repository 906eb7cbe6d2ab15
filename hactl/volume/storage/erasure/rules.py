"""Decides whether a disk may be erased. No option overrides this decision. Pure.

A device name proves nothing, so the decision rests on the WWIDs and labels of the device and of all devices that share
blocks with it. A label of this cluster protects a disk until there is evidence that its volume has given the disk up.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from fencing.acquisition.witness import is_witness
from fencing.errors import FencingError, LabelProblem
from fencing.label import Label, MemberState, age
from fs.shared.text import printable
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.copies import newest_report
from hactl.config.local_disks import is_local, local_disks, withdrawn
from hactl.errors import RequestRefused
from hactl.protocol.phases import VolumePhase
from hactl.volume.storage.sets import LunSet


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskContents:
    """`wwids` and `labels` have an entry for `device` and for each device that shares blocks with it."""

    device: str
    wwids: Mapping[str, str]
    labels: Mapping[str, Label | FencingError | None]
    signatures: Sequence[str]

    def describe(self) -> str:
        """Returns "" for an empty disk."""
        volumes = [
            f"{'the quorum witness' if is_witness(label) else f'volume {label.volume}'} of cluster {label.cluster_name}"
            for label in self.labels.values()
            if isinstance(label, Label)
        ]
        return printable(", ".join(dict.fromkeys([*volumes, *self.signatures])))


@dataclass(frozen=True, slots=True, kw_only=True)
class NeededDisks:
    """What a node knows about the disks that the cluster needs."""

    cluster_uuid: str
    uses: Mapping[str, str] = field(default_factory=dict)
    """The purpose of each needed disk, by WWID."""
    whole: Mapping[str, Label] = field(default_factory=dict)
    """The newest label of each volume of which this node sees every disk, by UUID."""
    released: Collection[str] = ()
    """The WWIDs of the local disks that the cluster has withdrawn."""
    replaceable: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    """The legs that a primary is serving without, each with the age of that primary's label."""
    unlocated: Sequence[str] = ()
    """Needed disks that this node cannot find. Their labels may be lost, or lie in an inactive volume group."""

    def require_erasable(self, found: DiskContents, *, replacing: Collection[str] = ()) -> None:
        """Raises RequestRefused. `replacing` are the WWIDs of the disks that the command was told to replace."""
        for device, label in found.labels.items():
            if why := self.uses.get(found.wwids[device]) or self._label_blocker(label, replacing):
                subject = device if device == found.device else f"{found.device} overlaps {device}, which"
                raise RequestRefused(printable(f"{subject} {why}"))
        identified = any(isinstance(label, Label) for label in found.labels.values())
        if self.unlocated and found.signatures and not identified:
            raise RequestRefused(
                f"{found.device} has data ({found.describe()}), and may be {self.unlocated[0]}, which this node cannot "
                "find. Recover or remove that first; see `hactl status`"
            )

    def _label_blocker(self, label: Label | FencingError | None, replacing: Collection[str]) -> str | None:
        if isinstance(label, FencingError):
            is_other_data = getattr(label, "problem", None) is LabelProblem.DAMAGED
            return None if is_other_data else f"may belong to a volume, because its label is unusable ({label.what})"
        if label is None or label.cluster_uuid != self.cluster_uuid or is_witness(label):
            return None
        wwid = label.wwids[label.member]
        if wwid in replacing and wwid in self.replaceable:
            is_newer = age(label) > self.replaceable[wwid]
            return f"has a newer label of volume {label.volume} than its primary reports" if is_newer else None
        if is_local(wwid) and wwid in self.uses:
            return self.uses[wwid]
        current = self.whole.get(label.volume_uuid)
        if wwid in self.released or (current is not None and age(label) <= age(current)):
            return None
        return (
            f"has the label of disk {wwid} of volume {label.volume}, which may still need it; "
            "see docs/manual/volumes.md#reuse-a-disk"
        )


def needed_by_labels(
    cluster_uuid: str, volumes: Collection[LunSet], *, witness: Iterable[str], unseen: Iterable[str]
) -> NeededDisks:
    """`witness` are the WWIDs of the quorum witness, and `unseen` the volumes that this node misses."""
    uses = dict.fromkeys(witness, "is a LUN of the quorum witness")
    for label in (luns.label for luns in volumes):
        remedy = f"; `hactl volume remove {label.volume}` releases its disks"
        uses |= dict.fromkeys(label.wwids, f"is a disk of volume {label.volume}{remedy}")
        uses |= dict.fromkeys(label.data_wwids, f"holds the data of the adopted volume {label.volume}{remedy}")
    whole = {luns.label.volume_uuid: luns.label for luns in volumes if luns.devices.keys() >= set(luns.label.all_wwids)}
    unlocated = [f"a disk of volume {name}" for name in unseen]
    return NeededDisks(cluster_uuid=cluster_uuid, uses=uses, whole=whole, unlocated=unlocated)


def with_local_disks(needed: NeededDisks, facts: ClusterFacts, *, exported: Collection[str]) -> NeededDisks:
    """Adds what the nodes report about local disks. `exported` are those whose devices this node has found."""
    uses, replaceable, redundant = dict(needed.uses), {}, set()
    for volume in facts.volumes():
        report, primary = newest_report(volume, facts), facts.holder(volume)
        served = report.phase in (VolumePhase.SERVING, VolumePhase.RECLAIMING) and primary in dict(facts.working())
        working = {wwid for wwid, state in report.mirror.items() if served and state == MemberState.COMPLETE}
        complete = {wwid for wwid, state in report.members.items() if state == MemberState.COMPLETE}
        for wwid, state in report.members.items():
            role = "the only complete leg" if complete == {wwid} else f"a {state} disk"
            uses[wwid] = f"is {role} of volume {volume} (device names can change at a reboot)"
            if working and wwid not in working:
                replaceable[wwid] = (report.epoch, report.seq)
            if wwid not in complete or working - {wwid}:
                redundant.add(wwid)
    shared = local_disks(facts.orders.directives, facts.orders.numbers).values()
    lost = {disk.wwid for disk in shared if disk.leg and disk.node == facts.me} - {*exported, *redundant}
    return replace(
        needed,
        uses=uses,
        released=withdrawn(facts.orders.directives),
        replaceable=replaceable,
        unlocated=[*needed.unlocated, *(f"the local disk {wwid}" for wwid in sorted(lost))],
    )
