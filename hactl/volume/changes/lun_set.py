"""Adds and replaces the LUNs of a volume that LVM or md joins, and turns a single LUN into a mirror."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial

from fencing._joining import refuse_misfit
from fencing.acquisition import set_change
from fencing.acquisition.handle import Handle, label_of
from fencing.devices._disk import MIB, open_lun
from fencing.devices._partitions import partition_disk
from fencing.errors import some
from fencing.label import Label
from fs._service import VolumeService
from fs.mount._file_system import Assembly
from fs.stack import KINDS, Stack
from hactl.background import in_pool
from hactl.errors import RequestRefused
from hactl.protocol.changes import LunEdit
from hactl.volume.changes.interface import size_if_empty
from hactl.volume.changes.mirror import LegChanges
from hactl.volume.storage.fenced_disk import HandleLost
from hactl.volume.storage.mirror.change_rules import under_way

LUN_BYTES_MIN = 20 * MIB


class LunSetChanges(LegChanges):
    """The devices of an owner never change. A LUN joins or leaves when the next owner takes the volume."""

    async def begin(self, request: LunEdit) -> Label | None:
        if request.witness:
            return await self._change_legs(request.joins, witness=request.witness)
        if not request.joins:  # The command is repeated after the volume has stopped being a mirror.
            return await self.executor.on_disk(lambda: self.storage.disk.update(lambda label: label, copies=1))
        await self._change_luns(request.joins, request.leaves)
        return None

    def require_possible(self, label: Label, edit: LunEdit) -> None:
        if edit.witness:
            super().require_possible(label, edit)
        elif edit.joins:
            _require_possible(label, edit.joins, edit.leaves)
        else:
            raise RequestRefused(f"volume {label.volume} is not a mirror with a witness")

    def needs_move(self) -> bool:
        label = self.storage.disk.label
        return label is not None and set(label.wwids) != self.storage.taken

    async def _change_luns(self, new: Sequence[str], old: str) -> None:
        async with self._one_at_a_time:
            label = self.storage.disk.label
            if label is None:
                raise HandleLost(f"volume {self.storage.disk.volume}: this node does not own it")
            if set(new) <= set(label.wwids) - set(label.leaving) and old not in set(label.wwids) - set(label.leaving):
                return  # The change was begun before, or is done.
            _require_possible(label, new, old)
            if set(new) & set(label.loose) and (trouble := await self._release_loose(label)):
                raise RequestRefused(f"an earlier change has not been rolled back yet: {trouble}")
            self._require_seen(dict.fromkeys(new))
            self._require_seen(sorted(label.wwids))
            devices = {wwid: self.listed()[wwid] for wwid in new}
            present = {wwid: device for wwid, device in self.listed().items() if wwid in label.wwids}
            sizes, needed = {}, 0
            for wwid, device in devices.items():
                needed = await in_pool(refuse_misfit, device, label, present, old)
                sizes[wwid] = await in_pool(size_if_empty, device, LUN_BYTES_MIN)
            await self.update_label(lambda label: set_change.announced(label, new))
            extend = partial(set_change.extended, new=sizes, leaving=old)
            for device in devices.values():
                await in_pool(self._prepare, device, extend(label), needed, asyncio.get_running_loop())
            await self.update_label(extend)

    def _prepare(self, device: str, label: Label, needed: int, loop: asyncio.AbstractEventLoop) -> None:
        def still_good() -> None:
            asyncio.run_coroutine_threadsafe(self.executor.on_disk(self.storage.disk.verify), loop).result()

        with closing(open_lun(device)) as lun:
            set_change.prepare(
                self._handle(),
                lun,
                self.storage.disk.identity,
                label,
                still_good=still_good,
                make_partitions=lambda: partition_disk(device, with_data=True, at_least=needed),
            )

    async def _take_back(self, label: Label) -> tuple[str, ...]:
        if not self.storage.fits(label):  # Only an owner of the mirror reserves a LUN that joins it.
            return await self._take_back_legs(reserved=False)
        if set_change.is_cancelled(label):
            return label.leaving
        if not label.joining:
            await self.executor.on_disk(partial(_refuse_finished, self._handle()))
            return tuple(sorted(self.storage.taken.intersection(label.loose)))
        if not self.storage.taken.intersection(label.joining):
            new = label.joining
            await self.update_label(lambda label: set_change.settled(set_change.cancelled(label, new)))
            return new

        def withdrawable(service: VolumeService) -> tuple[str, ...]:
            assembly = self._assembly(service, label)
            unused = assembly.withdrawable()
            return tuple(wwid for wwid, part in self._parts(assembly.stack).items() if part in unused)

        new = await self.executor.on_long(withdrawable)
        await self.update_label(partial(set_change.cancelled, wwids=new))
        return new

    async def _continue(self, label: Label) -> None:
        blocker = await self._release_loose(label)
        if not blocker and (label.joining or label.leaving) and not self.needs_move() and self.storage.fits(label):
            await self._settle(label)
        self._trouble = blocker

    async def _settle(self, label: Label) -> None:
        if set_change.is_cancelled(label):  # The service has the stack as it was when the volume was mounted.
            self._progress = await self.executor.on_long(lambda service: self._assembly(service, label).settle())
        else:
            self._progress = await self.executor.on_long(lambda service: service.file_system.settle())
        if not self._progress:
            await self.update_label(set_change.settled)

    def _assembly(self, service: VolumeService, label: Label) -> Assembly:
        """Returns what joins the LUNs that this node took, with the change that `label` shows."""
        assert service.spec.stack is not None
        parts = self._parts(service.spec.stack)
        joining, leaving = (tuple(parts[wwid] for wwid in wwids) for wwids in (label.joining, label.leaving))
        return Assembly(replace(service.spec.stack, joining=joining, leaving=leaving))

    def _parts(self, stack: Stack) -> dict[str, str]:
        return dict(zip(sorted(self.storage.taken), stack.members, strict=True))


def _require_possible(label: Label, new: Sequence[str], old: str) -> None:
    """Raises RequestRefused if the volume cannot take or give up these LUNs."""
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
    """Raises RequestRefused if a LUN that waits for its release was replaced. Its own label still shows why it left."""
    label = label_of(handle)
    for lun in handle.luns:
        found = lun.labels.read() if lun.wwid in label.loose else None
        if found is not None and found.label.joining:
            raise RequestRefused(
                f"the data of {lun.wwid} is already on {some(found.label.joining)}. Finish the change with `hactl "
                f"volume move {label.volume}`; `hactl volume replace-lun` can move the data back afterwards"
            )
