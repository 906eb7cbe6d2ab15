"""A file system that another server made. Its LUNs carry no label, and hactl never changes their layout."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from fencing.acquisition.timing import StepTime
from fencing.label import Label
from fs.adoption._mapping import MappedData, deactivate_unused
from fs.adoption.layout import DataLayout
from fs.kernel.record import Room
from fs.model import VolumeSpec
from fs.stack import Stack
from hactl.errors import HaError
from hactl.volume.storage.fenced_disk import FencedDisk
from hactl.volume.storage.interface import VolumeStorage, room_on
from hactl.volume.storage.kinds import ADOPTED_LUNS
from hactl.volume.storage.sets import LunSet


def mapping_of(label: Label) -> MappedData:
    layout = DataLayout.decode(label.data_wwids, label.data_map)
    return MappedData(label.volume, label.volume_uuid, layout, label.fs_uuid)


@dataclass(kw_only=True)
class AdoptedDisk(FencedDisk):
    device: MappedData

    def acquire(self) -> Sequence[StepTime]:
        self._make_ready()
        return super().acquire()

    def check(self) -> Label:
        self._make_ready()
        return super().check()

    def _make_ready(self) -> None:
        self.device.prepare()
        for lun in (lun for lun in self.luns() if not lun.labelled):
            deactivate_unused(lun.port.device)
            if (size := lun.size_bytes()) < (needed := self.device.layout.bytes_needed(lun.wwid)):
                raise HaError(f"{lun.port.device} has {size} bytes, but the data needs {needed}: rescan the disk")

    def assemble(self) -> None:
        self.device.assemble({lun.wwid: lun.port.device for lun in self.luns()})

    def disassemble(self) -> None:
        self.device.disassemble()


class AdoptedStorage(VolumeStorage):
    kind = ADOPTED_LUNS

    def _identity(self, luns: LunSet) -> object:
        """An adoption that is repeated may find the file system elsewhere."""
        return luns.devices, luns.label.volume_uuid, luns.label.data_map, luns.label.fs_uuid

    def _layout(self, label: Label) -> tuple[Stack, Room]:
        stack = Stack.of("", label.volume, label.volume_uuid, (mapping_of(label).path,))
        return stack, room_on(self.luns.labelled.values())

    def service_spec(self, label: Label, gate_lifetime_s: int) -> VolumeSpec:
        """An idle client of the old server notices the change only when it renews the NFS lease that it got there."""
        spec = super().service_spec(label, gate_lifetime_s)
        return replace(spec, adopted=True, scope=label.scope, grace_s=max(spec.grace_s, label.old_lease_s))
