"""The interface for changing the LUNs of a volume, and the steps that all kinds of storage share."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial

from fencing._format import erase_labels, refuse_full
from fencing.acquisition import set_change
from fencing.acquisition.handle import Handle, label_of
from fencing.devices._disk import open_lun
from fencing.devices._partitions import blank, grow_data
from fencing.errors import FencingError, some
from fencing.label import Label
from fencing.mirror import members
from fencing.model import Identity
from fs.errors import FsError
from hactl.background import in_pool
from hactl.config.local_disks import is_local
from hactl.errors import HaError, RequestRefused
from hactl.protocol.changes import Cancelled, Compared, LegRepair, LunEdit, LunLayout
from hactl.volume.steps.executor import Executor
from hactl.volume.storage.fenced_disk import HandleLost
from hactl.volume.storage.interface import VolumeStorage

FAILURES = (FencingError, FsError, HaError, HandleLost, OSError)


@dataclass
class LunChanges(ABC):
    """Each kind of storage has a subclass. The methods run on the event loop."""

    storage: VolumeStorage
    executor: Executor
    listed: Callable[[], Mapping[str, str]]
    """Returns the device of every LUN that this node sees, by WWID."""
    left: frozenset[str] = frozenset()
    """The other LUNs on which the last scan found a label of the volume."""
    _progress: str = ""
    _trouble: str = ""
    _in_doubt: bool = False
    """A write of the labels failed, so some LUNs may have a newer label than the handle."""
    _one_at_a_time: asyncio.Lock = field(default_factory=asyncio.Lock)

    @abstractmethod
    async def begin(self, request: LunEdit) -> Label | None:
        """Writes to the label which LUNs join or leave. Returns the label, unless the volume keeps its present one
        until the next scan."""

    @abstractmethod
    def require_possible(self, label: Label, edit: LunEdit) -> None:
        """Raises RequestRefused if the label rules this change out."""

    @abstractmethod
    def growth_blocker(self, label: Label) -> str | None:
        """Returns why the volume cannot use enlarged LUNs."""

    @abstractmethod
    async def _continue(self, label: Label) -> None:
        """Releases the LUNs that have left, and performs the next step of a change if it is due on this node."""

    async def _take_back(self, label: Label) -> tuple[str, ...]:
        """Writes the cancellation of a change to the label, and returns the LUNs that leave again."""
        return ()

    def needs_move(self) -> bool:
        """Returns whether the next step of a change belongs to the next owner."""
        return False

    def describe(self) -> str:
        """Returns the change that is in progress, or "" if there is none."""
        label = self.storage.disk.label
        if label is None or not label.luns_changing:
            return ""
        said = [f"{some(label.joining)} joins"] if label.joining else []
        said += [f"{some(label.leaving)} leaves"] if label.leaving else []
        said += [f"{some(label.loose)} becomes an ordinary disk"] if label.loose else []
        state = "continues when the volume moves" if self.needs_move() else self._trouble or self._progress
        return ", ".join(said) + (f": {state}" if state else "")

    def layout(self) -> LunLayout | None:
        """Returns None while the outcome of a write to the labels is unknown."""
        if (label := self.storage.disk.label) is None or self._in_doubt:
            return None
        return LunLayout(
            wwids=label.wwids,
            leaving=label.leaving,
            witnesses=tuple(sorted(members.having(label, members.WITNESS))),
            change=self.describe(),
            needs_move=self.needs_move(),
        )

    async def grow_luns(self) -> Label:
        """Extends the data partitions to the ends of their LUNs. Other nodes learn the new sizes from the label."""
        disk = self.storage.disk

        def record_sizes() -> Label:
            own = {lun.wwid: lun.size_bytes() for lun in disk.luns()}
            return disk.update(
                lambda label: replace(label, sizes=tuple(own.get(wwid, label.size_of(wwid)) for wwid in label.wwids)),
                copies=1,
            )

        await self.executor.on_disk(disk.verify)  # A disk that is silent now would not report its new size.
        for device in self.storage.luns.devices.values():
            await in_pool(grow_data, device)  # It may wait for a path, which the disk's own thread must not.
        return await self.executor.on_disk(record_sizes)

    async def compare(self, action: str) -> Compared:
        """Carries out `CompareLegs`."""
        raise RequestRefused(f"volume {self.storage.disk.volume} has no legs to compare: that needs --stack mirror")

    async def repair(self, request: LegRepair) -> None:
        raise RequestRefused(f"volume {self.storage.disk.volume} has no legs: that needs --stack mirror")

    async def cancel(self) -> Cancelled:
        """Takes back the change that is in progress; `start_next_step` does the rest. Raises RequestRefused or
        NotPossible if it is too late."""
        async with self._one_at_a_time:
            await self._end_doubt()
            new = await self._take_back(label_of(self._handle()))
            self._progress, self._trouble, abandoned = "", "", []
            for wwid in sorted(set(label_of(self._handle()).loose) - self.storage.taken):
                try:
                    await self._release_one(wwid)
                except FAILURES:  # If it returns with a label of the volume, it becomes `loose` again.
                    await self.update_label(partial(_forget, wwid=wwid))
                    abandoned.append(wwid)
            return Cancelled(cancelled=list(new), abandoned=abandoned)

    async def start_next_step(self) -> None:
        """Continues a change if its next step belongs to this node. It is called every few seconds."""
        if self.storage.disk.label is None or self._one_at_a_time.locked():
            return
        async with self._one_at_a_time:
            try:
                await self._end_doubt()
                label = label_of(self._handle())
                if back := self.left - {*label.wwids, *label.loose} - self.storage.taken:
                    await self.update_label(partial(set_change.announced, wwids=back))
                    return
                await self._continue(label)
            except FAILURES as error:
                self._trouble = str(error)

    async def update_label(self, change: Callable[[Label], Label]) -> None:
        self._in_doubt = True
        await self.executor.on_disk(lambda: self.storage.disk.update(change))
        self._in_doubt = False

    async def _end_doubt(self) -> None:
        """BEFORE data move or a LUN is emptied, no LUN may have a newer label than the one that this node follows."""
        if self._in_doubt:
            await self.update_label(lambda label: label)

    async def _release_loose(self, label: Label) -> str:
        """Makes ordinary disks of the LUNs that have left. Returns what prevents that, or ""."""
        self.left = frozenset()
        for wwid in set(label.loose) - self.storage.taken:
            if is_local(wwid) and wwid not in self.listed():
                # The leader may have withdrawn it already. If it returns with its label, it becomes `loose` again.
                await self.update_label(partial(_forget, wwid=wwid))
                continue
            try:
                await self._release_one(wwid)
            except RequestRefused as error:
                return f"{error}; if that LUN is gone, run `hactl volume cancel-change {label.volume}`"
        return ""

    async def _release_one(self, wwid: str) -> None:
        device, identity = self.listed().get(wwid), self.storage.disk.identity
        if device is None:
            raise RequestRefused(f"{identity.node_name} does not see {wwid}")
        await in_pool(_release, self._handle(), device, identity)
        await self.update_label(partial(_forget, wwid=wwid))

    def _require_seen(self, wwids: Iterable[str]) -> None:
        if unseen := [wwid for wwid in wwids if wwid not in self.listed()]:
            node = self.storage.disk.identity.node_name
            raise RequestRefused(f"{node} does not see {some(unseen)}. Nothing was changed")

    def _handle(self) -> Handle:
        if self.storage.disk.handle is None:
            raise HandleLost(f"volume {self.storage.disk.volume}: this node no longer owns it")
        return self.storage.disk.handle


def size_if_empty(device: str, needed: int) -> int:
    with closing(open_lun(device)) as lun:
        refuse_full(device, lun, needed)
        return lun.size_bytes()


def _release(handle: Handle, device: str, identity: Identity) -> None:
    with closing(open_lun(device)) as lun:
        set_change.release(handle, lun, identity, blank=lambda: blank(device), erase=lambda: erase_labels(lun))


def _forget(label: Label, wwid: str) -> Label:
    return replace(label, loose=tuple(other for other in label.loose if other != wwid))
