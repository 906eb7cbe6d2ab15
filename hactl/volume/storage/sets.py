"""Which LUNs form which volume, from the labels that a node sees. Pure.

A label names all LUNs of its volume, and the newest one counts. A volume can be used if every one of them is seen, is
the one that its label was written for, has not shrunk, and has a label that agrees with the others. Any other disk is
reported and not touched. A mirror needs a majority of its LUNs, with a complete leg among them. The data LUNs of an
adopted volume carry no label, so it is enough that they are listed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from fencing.acquisition.witness import is_witness
from fencing.errors import FencingError, some
from fencing.label import Disk, Label, age, check_member, disagreement
from hactl.config.local_disks import is_local
from hactl.volume.storage.kinds import kind_of


@dataclass(frozen=True, slots=True, kw_only=True)
class LunSet:
    """The LUNs of one volume that are seen here: its newest label, and WWID -> device in WWID order."""

    label: Label
    devices: Mapping[str, str]
    left: Mapping[str, str] = field(default_factory=dict)
    """Others with a label of the volume: they are no part of it any more, or not yet."""

    @property
    def labelled(self) -> dict[str, str]:
        return {wwid: device for wwid, device in self.devices.items() if wwid not in self.label.data_wwids}

    @property
    def data(self) -> dict[str, str]:
        """The devices with adopted data."""
        return {wwid: device for wwid, device in self.devices.items() if wwid in self.label.data_wwids}

    @property
    def gone(self) -> str:
        """What is missing, as text; "" when the volume can be served."""
        return kind_of(self.label).missing(self.label, self.devices)

    @property
    def can_be_listed(self) -> bool:
        """A kind that finds its devices later reports which it lacks. Any other needs all of them now."""
        return not kind_of(self.label).fixed_devices or not self.gone

    def describe(self) -> str:
        """The devices, as text."""
        return some(tuple(self.devices.values()))

    def identify(self) -> str:
        """The LUNs as the storage names them, with their devices here."""
        return some(tuple(f"{wwid} = {device}" for wwid, device in self.devices.items()))


def gather(disks: Iterable[Disk], cluster_uuid: str) -> tuple[dict[str, LunSet], dict[str, str]]:
    """(UUID of a volume -> its LUNs, device -> why it is not used). Two volumes may have one name."""
    members: dict[str, list[tuple[Disk, Label]]] = {}
    unused: dict[str, str] = {}
    disks = list(disks)
    adopted = adopted_luns(disk for disk in disks if getattr(disk.label, "cluster_uuid", None) == cluster_uuid)
    named = {wwid for disk in disks if isinstance(disk.label, Label) for wwid in disk.label.wwids}
    for disk in (disk for disk in disks if disk.wwid not in adopted and not is_backing(disk)):
        if not disk.wwid or (disk.foreign and disk.wwid not in named):
            continue  # The host has disks of its own. A volume that lacks a LUN reports that itself.
        label = disk.label
        if disk.problem or isinstance(label, FencingError):
            unused[disk.device] = disk.problem or str(label)
        if not isinstance(label, Label) or label.cluster_uuid != cluster_uuid or is_witness(label):
            continue
        known = members.setdefault(label.volume_uuid, [])
        if why := _unfit(disk, label, known):
            unused[disk.device] = why
        else:
            known.append((disk, label))
    return {uuid: _set_of(known, disks) for uuid, known in members.items() if known}, unused


def is_backing(disk: Disk) -> bool:
    """Returns whether this is the device behind a local disk. It is used only through its target, which fences."""
    label = disk.label
    return isinstance(label, Label) and is_local(label.wwids[label.member]) and not is_local(disk.wwid)


def adopted_luns(disks: Iterable[Disk]) -> dict[str, str]:
    """WWID -> volume, of the LUNs that hold adopted data. What looks like a label there is a part of that data."""
    labels = [disk.label for disk in disks if isinstance(disk.label, Label) and disk.wwid in disk.label.wwids]
    return {wwid: label.volume for label in labels for wwid in label.data_wwids}


def _set_of(members: Sequence[tuple[Disk, Label]], listed: Iterable[Disk]) -> LunSet:
    """The newest label says which LUNs the volume has."""
    newest = max((label for _, label in members), key=age)
    disks = [*(disk for disk, _ in members), *(disk for disk in listed if disk.wwid in newest.data_wwids)]
    devices = dict(sorted((disk.wwid, disk.device) for disk in disks))
    left = {wwid: devices.pop(wwid) for wwid in devices.keys() - set(newest.all_wwids)}
    return LunSet(label=newest, devices=devices, left=left)


def _unfit(disk: Disk, label: Label, known: Iterable[tuple[Disk, Label]]) -> str:
    """Why the disk cannot be one of the volume's LUNs, "" if it can."""
    try:
        check_member(label, disk.wwid, disk.size_bytes)
    except FencingError as wrong:
        return f"{disk.device}: {wrong}"
    for other, its_label in known:
        if disk.wwid == other.wwid:
            what = f"{disk.device} and {other.device} are the same LUN ({disk.wwid})"
            return f"{what}: two paths without a multipath device"
        if disagreement(label, its_label):
            what = f"the labels of {disk.device} and {other.device} disagree on volume {label.volume}"
            return f"{what} (stale disk or snapshot?)"
    return ""


def devices_of(label: Label, disks: Iterable[Disk]) -> dict[str, str]:
    """The LUNs of a volume that are listed: WWID -> device, in WWID order."""
    return dict(sorted((disk.wwid, disk.device) for disk in disks if disk.wwid in label.all_wwids))


def by_name(sets: Iterable[LunSet]) -> dict[str, list[LunSet]]:
    named: dict[str, list[LunSet]] = {}
    for luns in sets:
        named.setdefault(luns.label.volume, []).append(luns)
    return named
