"""Changes the LUNs of a volume that no node can serve, because one of them failed.

Each operation has two parts, so that the command can ask the administrator in between. `find` only reads, and raises
an error if the operation is not possible. `carry_out` fences the LUNs that are left, and writes to them.
Its `generation` makes the file handles of the clients stale, unless it is 0.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from fencing._format import wait_for_writes
from fencing._joining import refuse_misfit
from fencing._lost_luns import cancel_unserved, force_leg, refuse_other_change, replace_lost
from fencing.devices import _discover
from fencing.devices._partitions import partition
from fencing.label import MIRROR, Label
from fencing.mirror import members
from fs.errors import FsError
from fs.mount._file_system import Assembly, md_superblock
from fs.stack import Stack, events, ran_without_others
from hactl.config.settings import Config
from hactl.errors import RequestRefused
from hactl.volume.offline import rules
from hactl.volume.offline.disks import epochs, named_wwid, seen_luns
from hactl.volume.storage.sets import LunSet


def _md_superblock(name: str, device: str) -> str:
    return md_superblock(name, partition(device, 2))


@dataclass(frozen=True, slots=True, kw_only=True)
class LostLunReplacement:
    """Gives an md mirror the device `new` in place of the LUN with the WWID `lost`."""

    luns: LunSet
    lost: str
    new: str
    begun: bool
    """The new disk was already joining the volume."""
    sources: tuple[str, ...]
    """The devices that have the data."""

    @classmethod
    def find(cls, name: str, cluster: Config, lost: str, new: str) -> LostLunReplacement:
        luns, _ = seen_luns(name, cluster)
        if luns.label.stack != "md" or set(luns.label.wwids) - set(luns.devices) != {lost}:
            raise RequestRefused(f"volume {name} is not a mirror that lacks only {lost}; nothing was changed")
        begun = named_wwid(new) in luns.label.joining
        refuse_other_change(luns.label, lost, named_wwid(new))
        if not begun:
            refuse_misfit(new, luns.label, luns.devices, lost)
        sources = tuple(device for wwid, device in luns.devices.items() if wwid not in luns.label.joining)
        if not sources:
            raise RequestRefused(f"the only remaining LUN of volume {name} was still being added; nothing was changed")
        return cls(luns=luns, lost=lost, new=new, begun=begun, sources=sources)

    def may_lose_writes(self) -> bool:
        """False if md recorded that the sources continued without the lost LUN."""
        return not all(ran_without_others(_md_superblock(self.luns.label.volume, device)) for device in self.sources)

    def carry_out(self, cluster: Config, generation: int) -> None:
        devices, record = list(self.luns.devices.values()), epochs(self.luns.label.volume)
        replace_lost(devices, self.lost, self.new, cluster.identity, **record, generation=generation)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancellation:
    """Removes the LUNs with the WWIDs `new` from LVM or md, and from the label. The devices `staying` remain."""

    luns: LunSet
    new: tuple[str, ...]
    staying: tuple[str, ...]

    @classmethod
    def find(cls, name: str, cluster: Config) -> Cancellation:
        luns, _ = seen_luns(name, cluster)
        new = rules.cancellable(luns)
        return cls(luns=luns, new=new, staying=tuple(disk for wwid, disk in luns.devices.items() if wwid not in new))

    def may_lose_writes(self) -> bool:
        """The members of an md mirror that stay must have every write. Raises RequestRefused if they lack some."""
        name, devices = self.luns.label.volume, self.luns.devices
        if self.luns.label.stack != "md":
            return False
        staying, new = [events(_md_superblock(name, device)) for device in self.staying], []
        for device in (devices[wwid] for wwid in self.new if wwid in devices):
            with suppress(FsError):  # md has not written a superblock there.
                new.append(events(_md_superblock(name, device)))
        return rules.md_may_lose_writes(name, staying, new)

    def carry_out(self, cluster: Config, generation: int) -> None:
        label, parts = self.luns.label, tuple(partition(device, 2) for device in self.staying)
        drop = Assembly(Stack.of(label.stack, label.volume, label.volume_uuid, parts)).drop_absent
        seen, record = (*self.luns.devices, *self.luns.left), epochs(label.volume)
        cancel_unserved(
            self.staying, label, cluster.identity, **record, drop=drop, reachable=seen, generation=generation
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ForcedLeg:
    """Makes one leg of a mirror the whole volume. `label` is the one on that leg, which may not be the newest."""

    name: str
    device: str
    label: Label
    loss: str

    @classmethod
    def find(cls, name: str, cluster: Config, device: str) -> ForcedLeg:
        newest, disk = seen_luns(name, cluster)[0].label, _discover.look_at(device)
        if newest.stack != MIRROR or disk.wwid not in members.legs(newest) or not isinstance(disk.label, Label):
            raise RequestRefused(f"{device} is not a readable leg of volume {name}. Nothing was changed")
        loss = rules.loss_of_forcing(newest, disk.wwid, disk.label)
        return cls(name=name, device=device, label=disk.label, loss=loss)

    def carry_out(self, cluster: Config, generation: int) -> None:
        agreed, record = {self.device: self.label}, epochs(self.name)
        force_leg(self.device, agreed, cluster.identity, **record, settle=wait_for_writes, generation=generation)


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorRemains:
    """The disks of a mirror that this node can read, each with its own label, by WWID."""

    devices: Mapping[str, str]
    labels: Mapping[str, Label]

    @classmethod
    def find(cls, luns: LunSet) -> MirrorRemains:
        disks = [_discover.look_at(device) for device in luns.devices.values()]
        labels = {disk.wwid: disk.label for disk in disks if isinstance(disk.label, Label)}
        if not labels:
            raise RequestRefused(f"no disk of volume {luns.label.volume} can be read. Nothing was changed")
        return cls(devices=luns.devices, labels=labels)

    def continue_from(self, leg: str, cluster: Config, generation: int) -> None:
        agreed = {self.devices[wwid]: label for wwid, label in self.labels.items()}
        record = epochs(self.labels[leg].volume)
        force_leg(self.devices[leg], agreed, cluster.identity, **record, settle=wait_for_writes, generation=generation)
