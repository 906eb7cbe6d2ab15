"""Storage that is owned by a majority of two legs and a mirror witness (`--stack mirror`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from fencing.devices._disk import RECORDS_END, RECORDS_OFFSET
from fencing.label import MIRROR, Label
from fencing.mirror import members
from fs.kernel.record import Room
from fs.mount.mirror import CopyProgress
from fs.stack import Stack
from hactl.background import Background
from hactl.volume.storage.interface import VolumeStorage
from hactl.volume.storage.mirrored import MirroredDisk
from hactl.volume.storage.sets import LunSet


class MirrorStorage(VolumeStorage):
    """It finds its devices by itself, so LUNs come and go while it is served. `keeper.py` moves the data."""

    disk: MirroredDisk

    @property
    def taken(self) -> frozenset[str]:
        return frozenset()

    @property
    def copy(self) -> CopyProgress | None:
        return self.disk.copy

    def states(self) -> dict[str, str]:
        return self.disk.states()

    def start_tasks(self, background: Background) -> list[asyncio.Task[None]]:
        return [asyncio.create_task(self.disk.keep(self.executor, background))]

    def refresh(self, found: LunSet | None) -> None:
        super().refresh(found)
        self.luns = found or self.luns

    def fits(self, label: Label) -> bool:
        return label.stack == MIRROR

    def waits(self) -> bool:
        label = self._label
        return label is not None and not self.fits(label)

    def describe(self) -> str:
        label = self._label
        last_leg = label is not None and len(label.wwids) == 1
        return super().describe() or ("it becomes a plain volume on its last leg at the next move" if last_leg else "")

    def _differs(self, found: LunSet, known: Label) -> bool:
        return (known.volume_uuid, self.disk.volume) != (found.label.volume_uuid, found.label.volume)

    def _layout(self, label: Label) -> tuple[Stack, Room]:
        stack = Stack.of("", label.volume, label.volume_uuid, (self.disk.device.data,))
        return stack, Room((self.disk.device.records,), 0, RECORDS_END - RECORDS_OFFSET)

    async def change_luns(self, new: Sequence[str], old: str, all_read: Callable[[int], bool | None]) -> Label:
        return await self.change_legs(new, "", old)

    async def remove_leg(self, leg: str) -> Label:
        return await self.change_legs((), "", leg)

    async def _take_back(self, label: Label) -> tuple[str, ...]:
        """No LUN joins or leaves a volume that is on its last leg."""
        return await self._cancel_mirror(reserved=True) if self.fits(label) else ()

    async def _continue(self, label: Label) -> None:
        self._trouble = await self._release(label)
        if self.fits(label):
            await self._extend_legs(label, members.legs(label) & self.disk.keeper.handle.current)
