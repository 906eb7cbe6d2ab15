"""Adds LUNs to a volume that this node serves, and replaces them. fencing/acquisition/set_change.py has the theory.

What to do next is read off the volume's labels, every time: so whoever serves the volume goes on with a change, or
takes it back, however it was interrupted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial

from fencing._format import erase_labels, refuse_full
from fencing._joining import refuse_misfit
from fencing.acquisition import set_change
from fencing.acquisition.handle import Handle, label_of
from fencing.devices._disk import MIB, open_lun
from fencing.devices._partitions import blank, bytes_for, data_bytes, extend_data, known_data_bytes, partition_disk
from fencing.errors import FencingError, some
from fencing.label import MIRROR, Label
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from fencing.model import Identity
from fs._service import VolumeService
from fs.errors import FsError
from fs.mount._assemble import Assembly
from fs.stack import KINDS, Stack
from hactl.cluster.messages import VolumeChange
from hactl.errors import HaError, RequestRefused
from hactl.volume.executor import Executor
from hactl.volume.storage import mirror_cancel
from hactl.volume.storage.fenced_disk import FencedDisk, HandleLost
from hactl.volume.storage.mirrored import MirroredDisk

LUN_BYTES_MIN = 20 * MIB
FAILURES = (FencingError, FsError, HaError, HandleLost, OSError)


@dataclass(slots=True, kw_only=True)
class LunChange:
    """Of one volume, on the event loop. `taken`: the LUNs that this node took; `listed`: WWID -> device, of all that it
    sees."""

    taken: frozenset[str]
    disk: FencedDisk
    executor: Executor
    identity: Identity
    listed: Callable[[], Mapping[str, str]]
    left: frozenset[str] = frozenset()
    """Others with a label of the volume, by the last scan."""
    _copied: str = ""
    _trouble: str = ""
    _in_doubt: bool = False
    """A write of the labels failed, so some LUNs may have a newer label than the handle."""
    _one_at_a_time: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def _label(self) -> Label | None:
        return self.disk.handle.label if self.disk.handle is not None else None

    def waits(self) -> bool:
        """The next step is the next owner's."""
        label = self._label
        if isinstance(self.disk, MirroredDisk):
            return label is not None and label.stack != MIRROR
        return label is not None and set(label.wwids) != self.taken

    def describe(self) -> str:
        """What is under way, "" for nothing."""
        label = self._label
        if label is None or not (label.joining or label.leaving or label.loose):
            last_leg = isinstance(self.disk, MirroredDisk) and label is not None and len(label.wwids) == 1
            return "its last leg becomes a plain volume when it moves" if last_leg else ""
        said = [f"{some(label.joining)} joins"] if label.joining else []
        said += [f"{some(label.leaving)} leaves"] if label.leaving else []
        said += [f"{some(label.loose)} becomes an ordinary disk"] if label.loose else []
        state = "goes on when the volume moves" if self.waits() else self._trouble or self._copied
        return ", ".join(said) + (f": {state}" if state else "")

    async def begin(self, new: Sequence[str], old: str) -> None:
        """Have the next owner take the LUNs `new`, and move the data of `old` there, if that is given."""
        async with self._one_at_a_time:
            label = self._label
            if label is None:
                raise HandleLost(f"volume {self.disk.volume}: this node does not own it")
            if set(new) <= set(label.wwids) - set(label.leaving) and old not in set(label.wwids) - set(label.leaving):
                return  # it was begun before, or is done
            _refuse(label, new, old)
            if set(new) & set(label.loose) and (trouble := await self._release(label)):
                raise RequestRefused(f"an earlier change is not taken back yet: {trouble}")
            devices = {wwid: self.listed().get(wwid, "") for wwid in new}
            if unseen := [wwid for wwid, device in devices.items() if not device]:
                raise RequestRefused(f"{self.identity.node_name} does not see {some(unseen)}. Nothing was changed")
            present = {wwid: device for wwid, device in self.listed().items() if wwid in label.wwids}
            if unseen := sorted(set(label.wwids) - present.keys()):
                raise RequestRefused(f"{self.identity.node_name} does not see {some(unseen)}. Nothing was changed")
            sizes, needed = {}, 0
            for wwid, device in devices.items():
                needed = await asyncio.to_thread(refuse_misfit, device, label, present, old)
                sizes[wwid] = await asyncio.to_thread(_size_if_empty, device, LUN_BYTES_MIN)
            await self._update(lambda label: set_change.announced(label, new))
            extend = partial(set_change.extended, new=sizes, leaving=old)
            for device in devices.values():
                await asyncio.to_thread(self._prepare, device, extend(label), needed, asyncio.get_running_loop())
            await self._update(extend)

    async def begin_mirror(self, wanted: VolumeChange) -> Label:
        """Names the LUNs that join or leave a mirror. Its keeper does the rest (`keeper.py`)."""
        async with self._one_at_a_time:
            label, old = label_of(self._handle()), wanted.leaves
            joins = [*wanted.joins, *filter(None, [wanted.witness])]
            if set(joins) <= set(label.wwids) - {old} and old not in set(label.wwids) - set(label.leaving):
                return label  # it was begun before, or is done
            if self.waits():
                raise RequestRefused(f"an earlier change goes on when it moves: `hactl volume move {label.volume}`")
            _refuse_mirror(label, joins, old)
            source = min(members.having(label, COMPLETE))
            if unseen := [wwid for wwid in (source, *joins) if wwid not in self.listed()]:
                raise RequestRefused(f"{self.identity.node_name} does not see {some(unseen)}. Nothing was changed")
            first, witnesses, new = self.listed()[source], members.having(label, WITNESS), {}
            room = label.data_bytes or await asyncio.to_thread(data_bytes, first)
            for wwid in joins:
                device, leg = self.listed()[wwid], wwid != wanted.witness and old not in witnesses
                if leg:
                    await asyncio.to_thread(refuse_misfit, device, label, {source: first})
                size = await asyncio.to_thread(_size_if_empty, device, 0 if leg else bytes_for(MIB))
                new[wwid] = MirrorMember(size, BLANK if leg else WITNESS)
            if not joins:  # the leg that stays is used through its partition from now on
                await self._extend_legs(label, members.having(label, COMPLETE) - {old})
            leaving = {old, *(() if joins else witnesses)} - {""}
            await self._update(lambda label: members.planned(label, new, leaving, room))
            return label_of(self._handle())

    async def cancel(self) -> dict[str, list[str]]:
        """Take back what is under way; `go_on` does the rest. Returns the LUNs that leave again (`cancelled`), and
        those that were given up but not emptied (`abandoned`). RequestRefused or NotPossible if it is too late."""
        async with self._one_at_a_time:
            await self._end_doubt()
            label = label_of(self._handle())
            new = await (self._cancel_mirror() if label.stack == MIRROR else self._cancel_set(label))
            self._copied, self._trouble, abandoned = "", "", []
            for wwid in sorted(set(label_of(self._handle()).loose) - self.taken):
                try:
                    await self._release_one(wwid)
                except FAILURES:  # if it returns with a label of the volume, it becomes `loose` again
                    await self._update(partial(_forget, wwid=wwid))
                    abandoned.append(wwid)
            return {"cancelled": list(new), "abandoned": abandoned}

    async def _cancel_set(self, label: Label) -> tuple[str, ...]:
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

    async def _cancel_mirror(self) -> tuple[str, ...]:
        new: list[str] = []

        def cancelled(label: Label) -> Label:
            """Called with the keeper's newest label: a copy may have ended just now."""
            new.extend(mirror_cancel.withdrawn(label))
            after = mirror_cancel.cancelled(label)
            # Only an owner of the mirror reserves a LUN that joins it.
            touched = set(label.wwids) - set(after.wwids) if isinstance(self.disk, MirroredDisk) else set()
            return set_change.announced(after, touched)

        await self._update(cancelled)
        return tuple(new)

    async def tune_mirror(self, wanted: VolumeChange) -> None:
        def tuned(label: Label) -> Label:
            if label.stack != MIRROR or not wanted.sites.keys() <= members.legs(label):
                raise RequestRefused(f"that is no leg of a mirror: see `hactl volume show {label.volume}`")
            for wwid, site in wanted.sites.items():
                label = members.changed(label, [wwid], site=site)
            return replace(label, copy_mb_s=wanted.copy_mb_s or label.copy_mb_s)

        await self._update(tuned)

    async def go_on(self) -> None:
        """Does the next step of what is under way, if it is this node's. Called every few seconds."""
        if self._label is None or self._one_at_a_time.locked():
            return
        async with self._one_at_a_time:
            try:
                await self._end_doubt()
                label = label_of(self._handle())
                if back := self.left - {*label.wwids, *label.loose} - self.taken:
                    await self._update(partial(set_change.announced, wwids=back))
                    return
                self._trouble = await self._release(label) or await self._settle(label)
                if isinstance(self.disk, MirroredDisk) and label.stack == MIRROR:
                    await self._extend_legs(label, members.legs(label) & self.disk.keeper.handle.current)
            except FAILURES as failed:
                self._trouble = str(failed)

    async def _extend_legs(self, label: Label, legs: set[str]) -> None:
        """A mirror maps whole disks, so a leg works with a partition that is too small until it is used alone."""
        for device in (device for wwid, device in self.listed().items() if wwid in legs):
            if await asyncio.to_thread(known_data_bytes, device) < label.data_bytes:
                await asyncio.to_thread(extend_data, device, label.data_bytes)

    async def _release(self, label: Label) -> str:
        """Returns what is in the way."""
        self.left = frozenset()
        for wwid in set(label.loose) - self.taken:
            try:
                await self._release_one(wwid)
            except RequestRefused as unseen:
                return f"{unseen}; if that LUN is gone, run `hactl volume cancel-change {label.volume}`"
        return ""

    async def _release_one(self, wwid: str) -> None:
        device = self.listed().get(wwid)
        if device is None:
            raise RequestRefused(f"{self.identity.node_name} does not see {wwid}")
        await asyncio.to_thread(_release, self._handle(), device, self.identity)
        await self._update(partial(_forget, wwid=wwid))

    async def _settle(self, label: Label) -> str:
        if not (label.joining or label.leaving) or self.waits() or label.stack == MIRROR:
            return ""
        if set_change.is_cancelled(label):  # the service has the stack as it was when the volume was mounted
            self._copied = await self.executor.on_long(lambda service: self._assembly(service, label).settle())
        else:
            self._copied = await self.executor.on_long(lambda service: service.settle())
        if not self._copied:
            await self._update(set_change.settled)
        return ""

    def _assembly(self, service: VolumeService, label: Label) -> Assembly:
        """What joins the LUNs that this node took, with the change that `label` shows."""
        assert service.spec.stack is not None
        parts = self._parts(service.spec.stack)
        joining, leaving = (tuple(parts[wwid] for wwid in wwids) for wwids in (label.joining, label.leaving))
        return Assembly(replace(service.spec.stack, joining=joining, leaving=leaving))

    def _parts(self, stack: Stack) -> dict[str, str]:
        return dict(zip(sorted(self.taken), stack.members, strict=True))

    async def _update(self, change: Callable[[Label], Label]) -> None:
        self._in_doubt = True
        await self.executor.on_disk(lambda: self.disk.update(change))
        self._in_doubt = False

    async def _end_doubt(self) -> None:
        """BEFORE data move or a LUN is emptied, no LUN may have a newer label than the one that this node follows."""
        if self._in_doubt:
            await self._update(lambda label: label)

    def _prepare(self, device: str, label: Label, needed: int, loop: asyncio.AbstractEventLoop) -> None:
        def still_good() -> None:
            asyncio.run_coroutine_threadsafe(self.executor.on_disk(self.disk.verify), loop).result()

        with closing(open_lun(device)) as lun:
            set_change.prepare(
                self._handle(),
                lun,
                self.identity,
                label,
                still_good=still_good,
                make_partitions=lambda: partition_disk(device, with_data=True, at_least=needed),
            )

    def _handle(self) -> Handle:
        if self.disk.handle is None:
            raise HandleLost(f"volume {self.disk.volume}: this node does not own it any more")
        return self.disk.handle


def _refuse(label: Label, new: Sequence[str], old: str) -> None:
    """RequestRefused if the volume cannot take or give up these LUNs."""
    name, kind = label.volume, KINDS[label.stack].about
    unfit_spare = label.stack == "md" and label.joining == (old,) and not label.leaving  # in place of one that is gone
    if (label.joining or label.leaving) and not unfit_spare:
        raise RequestRefused(_under_way(name))
    if label.snapshots:
        raise RequestRefused(f"volume {name} has snapshots: remove them first (`hactl volume snapshot list {name}`)")
    if not label.stack:
        raise RequestRefused(f"volume {name} is on {kind}: only volumes that were made with --stack can do this")
    if not old and label.stack != "lvm":
        raise RequestRefused(
            f"volume {name} is {kind}, which cannot take more LUNs: enlarge each of them on the storage, then run "
            f"`hactl volume grow {name}`"
        )
    if old and old not in label.wwids:
        raise RequestRefused(f"volume {name} is on {some(label.wwids)}, not on {old}")
    if known := [wwid for wwid in new if wwid in label.wwids]:
        raise RequestRefused(f"{some(known)} belongs to volume {name} already")


def _refuse_mirror(label: Label, new: Sequence[str], old: str) -> None:
    name, complete = label.volume, members.having(label, COMPLETE)
    if not old and (label.stack or len(set(new)) != 2):
        raise RequestRefused("only a volume on one LUN can become a mirror, with two more: a leg and a witness")
    if old and old not in (label.wwids if new else members.legs(label)):
        raise RequestRefused(f"{old} is no {'LUN' if new else 'leg'} of volume {name}: see `hactl volume show {name}`")
    if known := [wwid for wwid in new if wwid in (*label.wwids, *label.loose)]:
        raise RequestRefused(f"{some(known)} belongs to volume {name} already")
    # A change that is stuck, since a LUN fails, goes on when that is replaced or removed.
    if (label.joining or label.leaving) and (old in complete or old in label.leaving):
        raise RequestRefused(_under_way(name))
    if not new and not complete - {old, *label.leaving}:
        raise RequestRefused(f"no other leg of volume {name} is complete. Nothing was changed")


def _under_way(name: str) -> str:
    return (
        f"another change of the LUNs of volume {name} is under way; see `hactl status`, or run "
        f"`hactl volume cancel-change {name}`"
    )


def _refuse_finished(handle: Handle) -> None:
    """RequestRefused if a LUN that waits for its release was replaced. Its own label still shows why it left."""
    label = label_of(handle)
    for lun in handle.luns:
        found = lun.labels.read() if lun.wwid in label.loose else None
        if found is not None and found.label.joining:
            raise RequestRefused(
                f"the data of {lun.wwid} are on {some(found.label.joining)} already. End the change with "
                f"`hactl volume move {label.volume}`; `hactl volume replace-lun` can move the data back afterwards"
            )


def _size_if_empty(device: str, needed: int) -> int:
    with closing(open_lun(device)) as lun:
        refuse_full(device, lun, needed)
        return lun.size_bytes()


def _release(handle: Handle, device: str, identity: Identity) -> None:
    with closing(open_lun(device)) as lun:
        set_change.release(handle, lun, identity, blank=lambda: blank(device), erase=lambda: erase_labels(lun))


def _forget(label: Label, wwid: str) -> Label:
    return replace(label, loose=tuple(each for each in label.loose if each != wwid))
