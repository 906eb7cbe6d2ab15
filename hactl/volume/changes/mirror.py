"""Adds, replaces, enlarges and removes the LUNs of a mirror with a witness. `keeper.py` then moves the data."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from fencing._joining import refuse_misfit
from fencing.acquisition import set_change
from fencing.acquisition.handle import label_of
from fencing.devices._disk import MIB, size_bytes
from fencing.devices._partitions import ask_for_size, bytes_for, data_bytes, extend_data, known_data_bytes, room_bytes
from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from hactl.background import in_pool
from hactl.errors import HaError, RequestRefused
from hactl.protocol.changes import Compared, LegRepair, LunEdit, ZeroBlocks
from hactl.volume.changes.interface import LunChanges, size_if_empty
from hactl.volume.storage.mirror import change_rules
from hactl.volume.storage.mirror.disk import MirrorStorage


class LegChanges(LunChanges):
    """The steps that the owner of a mirror shares with the owner of a single LUN that becomes a mirror."""

    def require_possible(self, label: Label, edit: LunEdit) -> None:
        change_rules.require_possible(label, edit.new, edit.leaves)

    def growth_blocker(self, label: Label) -> str | None:
        return None if self.storage.fits(label) else change_rules.under_way(label.volume)

    async def _change_legs(self, new_legs: Sequence[str], *, witness: str = "", old: str = "") -> Label:
        """Names the LUNs that join or leave a mirror, or make the volume one."""
        async with self._one_at_a_time:
            label, joins = label_of(self._handle()), [*new_legs, *filter(None, [witness])]
            if set(joins) <= set(label.wwids) - {old} and old not in set(label.wwids) - set(label.leaving):
                return label  # The change was begun before, or is done.
            if self.needs_move():
                raise RequestRefused(f"an earlier change is waiting for a move: run `hactl volume move {label.volume}`")
            change_rules.require_possible(label, joins, old)
            source = min(members.having(label, COMPLETE))
            self._require_seen((source, *joins))
            first, witnesses, new = self.listed()[source], members.having(label, WITNESS), {}
            room = label.data_bytes or await in_pool(data_bytes, first)
            for wwid in joins:
                device, leg = self.listed()[wwid], wwid != witness and old not in witnesses
                if leg:
                    await in_pool(refuse_misfit, device, label, {source: first})
                size = await in_pool(size_if_empty, device, 0 if leg else bytes_for(MIB))
                new[wwid] = MirrorMember(size, BLANK if leg else WITNESS)
            if not joins:  # The leg that stays is used through its partition from now on.
                await self._extend_legs(label, members.having(label, COMPLETE) - {old})
            leaving = {old, *(() if joins else witnesses)} - {""}
            await self.update_label(lambda label: members.planned(label, new, leaving, room))
            return label_of(self._handle())

    async def _take_back_legs(self, *, reserved: bool) -> tuple[str, ...]:
        """`reserved`: this node may have reserved the LUNs that join, so they must be released."""
        new: list[str] = []

        def cancelled(label: Label) -> Label:
            """It gets the keeper's newest label, because a copy may have ended just now."""
            new.extend(change_rules.withdrawn(label))
            after = change_rules.cancelled(label)
            return set_change.announced(after, set(label.wwids) - set(after.wwids) if reserved else set())

        await self.update_label(cancelled)
        return tuple(new)

    async def _extend_legs(self, label: Label, legs: set[str]) -> None:
        """A mirror maps whole disks, so a leg works with a partition that is too small until it is used alone."""
        for device in (device for wwid, device in self.listed().items() if wwid in legs):
            if await in_pool(known_data_bytes, device) < label.data_bytes:
                await in_pool(extend_data, device, label.data_bytes)


class MirrorChanges(LegChanges):
    """LUNs join and leave without a move, until only one leg is left."""

    storage: MirrorStorage
    _extended: object = None

    async def begin(self, request: LunEdit) -> Label:
        if request.witness:
            return await self._change_legs(request.joins, witness=request.witness)
        return await self._change_legs(request.joins, old=request.leaves)

    async def grow_luns(self) -> Label:
        """The label gets the new size first. The keeper then extends the mirror to that size."""
        async with self._one_at_a_time:
            disk, label = self.storage.disk, label_of(self._handle())
            change_rules.require_complete(label)
            self._require_seen(legs := sorted(members.legs(label)))
            sizes = {wwid: await in_pool(_measure, self.listed()[wwid]) for wwid in legs}
            if change_rules.grown(sizes, label).data_bytes > label.data_bytes:
                await self.executor.on_service(lambda _: disk.comparisons.make_way())
                if not disk.device.idle():
                    raise RequestRefused(change_rules.busy(label.volume))
                await self.update_label(partial(change_rules.grown, sizes))
            label = label_of(self._handle())
            await self._extend_legs(label, set(legs))
            await self.executor.on_service(lambda _: disk.keeper.tend())
            if disk.device.data_bytes() < label.data_bytes:
                raise HaError(f"the mirror of {label.volume} has not grown yet: see `hactl status`, and try again")
            return label

    async def compare(self, action: str) -> Compared:
        disk = self.storage.disk

        def start() -> None:
            change_rules.require_complete(label_of(self._handle()))
            disk.comparisons.request()

        if action == "start":  # This thread also runs the keeper's changes of the array.
            await self.executor.on_service(lambda _: start())
        elif action == "cancel":
            await self.executor.on_service(lambda _: disk.comparisons.cancel())
        elif action != "show":
            raise RequestRefused(f"there is no comparison action {action!r}")
        return disk.comparisons.followed()

    async def repair(self, request: LegRepair) -> None:
        keeper = self.storage.disk.keeper
        if isinstance(request, ZeroBlocks):
            await self.executor.on_service(lambda _: keeper.rescue.give_up(request.zero))
        elif request.retry not in members.legs(keeper.handle.proposed):
            raise RequestRefused(f"that LUN is not a leg of the mirror: see `hactl volume show {request.volume}`")
        elif request.retry in keeper.handle.diverged and not request.force:
            raise RequestRefused("that leg has writes that the volume lacks; --overwrite erases them")
        else:
            await self.executor.on_disk(lambda: keeper.retry(request.retry, overwrite=request.force))

    def needs_move(self) -> bool:
        label = self.storage.disk.label
        return label is not None and not self.storage.fits(label)

    def describe(self) -> str:
        label = self.storage.disk.label
        last_leg = label is not None and len(label.wwids) == 1
        return super().describe() or ("it becomes a plain volume on its last leg at the next move" if last_leg else "")

    async def _take_back(self, label: Label) -> tuple[str, ...]:
        """No LUN joins or leaves a volume that is on its last leg."""
        return await self._take_back_legs(reserved=True) if self.storage.fits(label) else ()

    async def _continue(self, label: Label) -> None:
        self._trouble = await self._release_loose(label)
        if self.storage.fits(label):
            legs = members.legs(label) & self.storage.disk.keeper.handle.answering
            if (wanted := (label.epoch, label.data_bytes, label.states, legs)) != self._extended:
                await self._extend_legs(label, current := legs & self.storage.disk.keeper.handle.current)
                self._extended = wanted if current == legs else None


def _measure(device: str) -> change_rules.LegSize:
    ask_for_size(device)
    return change_rules.LegSize(disk_bytes=size_bytes(device), data_bytes=room_bytes(device) & -MIB)
