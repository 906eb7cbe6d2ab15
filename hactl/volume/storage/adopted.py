"""A file system that another server made. Its LUNs carry no label, and hactl never changes their layout."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NoReturn

from fencing.acquisition.timing import StepTime
from fencing.label import ADOPTED, Label
from fs.adoption._mapping import MappedData, deactivate_unused
from fs.adoption.layout import DataLayout
from fs.kernel.record import Room
from fs.model import VolumeSpec
from fs.stack import Stack
from hactl.errors import HaError, RequestRefused
from hactl.volume.storage.fenced_disk import FencedDisk
from hactl.volume.storage.interface import VolumeStorage
from hactl.volume.storage.lun_set import room_on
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
    @property
    def taken(self) -> frozenset[str]:
        return frozenset(self.luns.devices)

    def fits(self, label: Label) -> bool:
        return label.stack == ADOPTED

    def waits(self) -> bool:
        return False

    def _differs(self, found: LunSet, known: Label) -> bool:
        """An adoption that is repeated may find the file system elsewhere."""
        old, new = ((each.devices, each.label.data_map, each.label.fs_uuid) for each in (self.luns, found))
        renewed = (self.disk.volume, self.luns.label.volume_uuid) != (found.label.volume, found.label.volume_uuid)
        return not found.gone and (old != new or renewed)

    def _layout(self, label: Label) -> tuple[Stack, Room]:
        stack = Stack.of("", label.volume, label.volume_uuid, (mapping_of(label).path,))
        return stack, room_on(self.luns.labelled.values())

    def service_spec(self, label: Label, gate_lifetime_s: int) -> VolumeSpec:
        """An idle client of the old server notices the change only when it renews the NFS lease that it got there."""
        spec = super().service_spec(label, gate_lifetime_s)
        return replace(spec, adopted=True, scope=label.scope, grace_s=max(spec.grace_s, label.old_lease_s))

    async def _continue(self, label: Label) -> None:
        """After the first grace period, every client that may reclaim has this volume's own NFS lease."""
        ask = self.executor.on_service
        if label.old_lease_s and await ask(lambda service: service.nfs.grace_status().active) is False:
            await self._update(lambda label: replace(label, old_lease_s=0))

    def growth_blocker(self, label: Label) -> str:
        return self._fixed

    async def change_luns(self, new: Sequence[str], old: str, all_read: Callable[[int], bool | None]) -> NoReturn:
        raise RequestRefused(self._fixed)

    async def change_legs(self, new_legs: Sequence[str], witness: str, old: str) -> NoReturn:
        raise RequestRefused(self._fixed)

    async def remove_leg(self, leg: str) -> NoReturn:
        raise RequestRefused(self._fixed)

    async def _take_back(self, label: Label) -> tuple[str, ...]:
        return ()

    @property
    def _fixed(self) -> str:
        what = f"volume {self.disk.volume} was adopted, so hactl cannot grow it or change its LUNs"
        return f"{what} (docs/manual/migrate.md). Nothing was changed"
