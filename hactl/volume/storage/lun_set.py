"""Storage that is owned by taking all of its LUNs: a single LUN, or several that LVM or md joins."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial

from fencing._joining import refuse_misfit
from fencing.acquisition import set_change
from fencing.acquisition.handle import Handle, label_of
from fencing.devices._disk import LABEL_OFFSETS, MIB, RECORDS_END, RECORDS_OFFSET, open_lun
from fencing.devices._partitions import partition, partition_disk
from fencing.errors import some
from fencing.label import ADOPTED, MIRROR, SINCE, Label
from fs._service import VolumeService
from fs.kernel.record import Room
from fs.mount._file_system import Assembly
from fs.stack import KINDS, Stack
from hactl.errors import RequestRefused
from hactl.volume.storage.fenced_disk import HandleLost
from hactl.volume.storage.interface import OLDER_RELEASE, VolumeStorage, size_if_empty, under_way
from hactl.volume.storage.sets import LunSet

LUN_BYTES_MIN = 20 * MIB


def room_on(devices: Iterable[str]) -> Room:
    """Where the client records are on these labelled disks."""
    label_partitions = tuple(partition(device, 1) for device in devices)
    return Room(label_partitions, RECORDS_OFFSET - LABEL_OFFSETS[0], RECORDS_END - RECORDS_OFFSET)


class LunSetStorage(VolumeStorage):
    """Its devices never change. A LUN joins or leaves when the next owner takes the volume."""

    @property
    def taken(self) -> frozenset[str]:
        return frozenset(self.luns.devices)

    def fits(self, label: Label) -> bool:
        return label.stack not in (MIRROR, ADOPTED)

    def growth_blocker(self, label: Label) -> str | None:
        return None if self.fits(label) else super().growth_blocker(label)

    def waits(self) -> bool:
        label = self._label
        return label is not None and set(label.wwids) != self.taken

    def _differs(self, found: LunSet, known: Label) -> bool:
        return not found.gone and (self.luns.devices, self.disk.volume) != (found.devices, found.label.volume)

    def _layout(self, label: Label) -> tuple[Stack, Room]:
        """Raises ValueError if this release does not know what joins these LUNs."""
        parts = {wwid: partition(device, 2) for wwid, device in self.luns.devices.items()}
        moving = label.joining, label.leaving
        joining, leaving = (tuple(parts[wwid] for wwid in wwids if wwid in parts) for wwids in moving)
        kind = label.stack if self.fits(label) else ""  # It becomes a mirror with its next owner.
        stack = Stack.of(kind, label.volume, label.volume_uuid, tuple(parts.values()))
        return replace(stack, joining=joining, leaving=leaving), room_on(self.luns.devices.values())

    async def remove_leg(self, leg: str) -> Label:
        """The command is repeated after the volume has stopped being a mirror, so the label stays as it is."""
        return await self.executor.on_disk(lambda: self.disk.update(lambda label: label, copies=1))

    async def change_luns(self, new: Sequence[str], old: str, all_read: Callable[[int], bool | None]) -> None:
        if not all_read(SINCE["joining"]):
            raise RequestRefused(OLDER_RELEASE)
        async with self._one_at_a_time:
            label = self._label
            if label is None:
                raise HandleLost(f"volume {self.disk.volume}: this node does not own it")
            if set(new) <= set(label.wwids) - set(label.leaving) and old not in set(label.wwids) - set(label.leaving):
                return  # it was begun before, or is done
            _refuse(label, new, old)
            if set(new) & set(label.loose) and (trouble := await self._release(label)):
                raise RequestRefused(f"an earlier change has not been rolled back yet: {trouble}")
            devices = {wwid: self.listed().get(wwid, "") for wwid in new}
            self._refuse_unseen([wwid for wwid, device in devices.items() if not device])
            present = {wwid: device for wwid, device in self.listed().items() if wwid in label.wwids}
            self._refuse_unseen(sorted(set(label.wwids) - present.keys()))
            sizes, needed = {}, 0
            for wwid, device in devices.items():
                needed = await asyncio.to_thread(refuse_misfit, device, label, present, old)
                sizes[wwid] = await asyncio.to_thread(size_if_empty, device, LUN_BYTES_MIN)
            await self._update(lambda label: set_change.announced(label, new))
            extend = partial(set_change.extended, new=sizes, leaving=old)
            for device in devices.values():
                await asyncio.to_thread(self._prepare, device, extend(label), needed, asyncio.get_running_loop())
            await self._update(extend)

    def _prepare(self, device: str, label: Label, needed: int, loop: asyncio.AbstractEventLoop) -> None:
        def still_good() -> None:
            asyncio.run_coroutine_threadsafe(self.executor.on_disk(self.disk.verify), loop).result()

        with closing(open_lun(device)) as lun:
            set_change.prepare(
                self._handle(),
                lun,
                self.disk.identity,
                label,
                still_good=still_good,
                make_partitions=lambda: partition_disk(device, with_data=True, at_least=needed),
            )

    async def _take_back(self, label: Label) -> tuple[str, ...]:
        if not self.fits(label):  # Only an owner of the mirror reserves a LUN that joins it.
            return await self._cancel_mirror(reserved=False)
        if set_change.is_cancelled(label):
            return label.leaving
        if not label.joining:
            await self.executor.on_disk(partial(_refuse_finished, self._handle()))
            return tuple(sorted(self.taken.intersection(label.loose)))
        if not self.taken.intersection(label.joining):
            new = label.joining
            await self._update(lambda label: set_change.settled(set_change.cancelled(label, new)))
            return new

        def withdrawable(service: VolumeService) -> tuple[str, ...]:
            assembly = self._assembly(service, label)
            unused = assembly.withdrawable()
            return tuple(wwid for wwid, part in self._parts(assembly.stack).items() if part in unused)

        new = await self.executor.on_long(withdrawable)
        await self._update(partial(set_change.cancelled, wwids=new))
        return new

    async def _continue(self, label: Label) -> None:
        blocker = await self._release(label)
        if not blocker and (label.joining or label.leaving) and not self.waits() and self.fits(label):
            await self._settle(label)
        self._trouble = blocker

    async def _settle(self, label: Label) -> None:
        if set_change.is_cancelled(label):  # the service has the stack as it was when the volume was mounted
            self._copied = await self.executor.on_long(lambda service: self._assembly(service, label).settle())
        else:
            self._copied = await self.executor.on_long(lambda service: service.file_system.settle())
        if not self._copied:
            await self._update(set_change.settled)

    def _assembly(self, service: VolumeService, label: Label) -> Assembly:
        """What joins the LUNs that this node took, with the change that `label` shows."""
        assert service.spec.stack is not None
        parts = self._parts(service.spec.stack)
        joining, leaving = (tuple(parts[wwid] for wwid in wwids) for wwids in (label.joining, label.leaving))
        return Assembly(replace(service.spec.stack, joining=joining, leaving=leaving))

    def _parts(self, stack: Stack) -> dict[str, str]:
        return dict(zip(sorted(self.taken), stack.members, strict=True))


def _refuse(label: Label, new: Sequence[str], old: str) -> None:
    """RequestRefused if the volume cannot take or give up these LUNs."""
    name, kind = label.volume, KINDS[label.stack].about
    unfit_spare = label.stack == "md" and label.joining == (old,) and not label.leaving  # in place of one that is gone
    if (label.joining or label.leaving) and not unfit_spare:
        raise RequestRefused(under_way(name))
    if label.snapshots:
        raise RequestRefused(f"volume {name} has snapshots: remove them first (`hactl volume snapshot list {name}`)")
    if not label.stack:
        raise RequestRefused(f"volume {name} is on {kind}: only volumes created with --stack support this")
    if not old and label.stack != "lvm":
        raise RequestRefused(
            f"volume {name} is {kind}, which cannot take more LUNs: enlarge each of them on the storage, then run "
            f"`hactl volume grow {name}`"
        )
    if old and old not in label.wwids:
        raise RequestRefused(f"volume {name} is on {some(label.wwids)}, not on {old}")
    if known := [wwid for wwid in new if wwid in label.wwids]:
        raise RequestRefused(f"{some(known)} already belongs to volume {name}")


def _refuse_finished(handle: Handle) -> None:
    """RequestRefused if a LUN that waits for its release was replaced. Its own label still shows why it left."""
    label = label_of(handle)
    for lun in handle.luns:
        found = lun.labels.read() if lun.wwid in label.loose else None
        if found is not None and found.label.joining:
            raise RequestRefused(
                f"the data of {lun.wwid} is already on {some(found.label.joining)}. Finish the change with `hactl "
                f"volume move {label.volume}`; `hactl volume replace-lun` can move the data back afterwards"
            )
