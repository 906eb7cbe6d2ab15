"""The interface to the storage of a volume on this node, and the steps that all kinds of storage share.

The kind says how this node takes the LUNs: all of them (`lun_set.py`) or a majority (`mirror.py`). While a volume
becomes a mirror or stops being one, its label already has the other kind, which takes effect when the volume moves.

The next step of a change of LUNs is always read from the labels. So whichever node serves the volume continues a change
or takes it back, however it was interrupted. fencing/acquisition/set_change.py has the theory.
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial

from fencing._format import erase_labels, refuse_full
from fencing._joining import refuse_misfit
from fencing.acquisition import set_change
from fencing.acquisition.handle import Handle, label_of
from fencing.devices._disk import MIB, open_lun
from fencing.devices._partitions import blank, bytes_for, data_bytes, extend_data, known_data_bytes
from fencing.errors import FencingError, some
from fencing.label import MIRROR, Label, age
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from fencing.model import Identity
from fs.errors import FsError
from fs.kernel.record import Room
from fs.model import DEFAULT_VERSIONS, VolumeSpec
from fs.mount.mirror import CopyProgress
from fs.nfs import grace
from fs.stack import Stack
from hactl.background import Background
from hactl.errors import HaError, RequestRefused
from hactl.protocol.changes import Cancelled, TuneMirror
from hactl.volume.executor import Executor
from hactl.volume.storage import mirror_cancel
from hactl.volume.storage.fenced_disk import FencedDisk, HandleLost
from hactl.volume.storage.sets import LunSet

_log = logging.getLogger(__name__)

FAILURES = (FencingError, FsError, HaError, HandleLost, OSError)
OLDER_RELEASE = "some nodes may run a release that does not support this"


@dataclass(kw_only=True)
class VolumeStorage(ABC):
    """Its methods run on the event loop, unless they say otherwise."""

    luns: LunSet
    disk: FencedDisk
    executor: Executor
    listed: Callable[[], Mapping[str, str]]
    """Returns the device of every LUN that this node sees, by WWID."""
    left: frozenset[str] = frozenset()
    """The other LUNs on which the last scan found a label of the volume."""
    _copied: str = ""
    _trouble: str = ""
    _in_doubt: bool = False
    """A write of the labels failed, so some LUNs may have a newer label than the handle."""
    _one_at_a_time: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    @abstractmethod
    def taken(self) -> frozenset[str]:
        """The LUNs that this node must take, all of them, to serve the volume."""

    @abstractmethod
    def fits(self, label: Label) -> bool:
        """Returns whether the label describes this kind of storage."""

    @abstractmethod
    def waits(self) -> bool:
        """Returns whether the next step of a change belongs to the next owner."""

    @abstractmethod
    async def change_luns(self, new: Sequence[str], old: str, all_read: Callable[[int], bool | None]) -> Label | None:
        """Begins to add the LUNs `new`, which replace `old` if that is given. `all_read` tells whether all nodes read
        a label format. Returns the label, unless the volume keeps its present one until the next scan."""

    @abstractmethod
    async def remove_leg(self, leg: str) -> Label:
        """Begins to turn a mirror into a volume on its other leg."""

    @abstractmethod
    def _layout(self, label: Label) -> tuple[Stack, Room]:
        """Returns where the file system and the client records are."""

    @abstractmethod
    def _differs(self, found: LunSet, known: Label) -> bool:
        """`is_replaced_by`, for storage of the same kind."""

    @abstractmethod
    async def _continue(self, label: Label) -> None:
        """Releases the LUNs that have left, and performs the next step of a change if it is due on this node."""

    @abstractmethod
    async def _take_back(self, label: Label) -> tuple[str, ...]:
        """Writes the cancellation of a change to the label, and returns the LUNs that leave again."""

    @property
    def copy(self) -> CopyProgress | None:
        """How far a leg of a mirror has caught up."""
        return None

    def growth_blocker(self, label: Label) -> str | None:
        return "a mirror cannot grow: run `hactl volume remove-leg`, `grow`, then `add-leg`"

    def states(self) -> dict[str, str]:
        """Returns the state of each LUN of a mirror with a witness, while this node owns it."""
        return {}

    def start_tasks(self, background: Background) -> list[asyncio.Task[None]]:
        """Starts the work that this storage needs until the volume is dropped."""
        return []

    def refresh(self, found: LunSet | None) -> None:
        """Takes the result of a scan; None means that no LUN of the volume was found."""
        self.left = frozenset(found.left if found is not None else ())

    def is_replaced_by(self, found: LunSet, known: Label) -> bool:
        """Returns whether what a scan found needs a new object, once this node does not hold the volume."""
        if self.fits(found.label):
            return self._differs(found, known)
        outdated = found.label.volume_uuid == known.volume_uuid and age(found.label) < age(known)
        return not (outdated or found.gone)

    def service_spec(self, label: Label, gate_lifetime_s: int) -> VolumeSpec:
        """Returns the settings of the file system and the NFS server. It runs on a thread, since it may wait for a
        path. A label of e040837 may have an unsafe NFS lease or grace period, which is corrected."""
        stack, room = self._layout(label)
        lease_s, grace_s = grace.corrected(label.lease_s, label.grace_s)
        for violation in grace.violations(label.lease_s, label.grace_s):
            line = "volume=%s its label: %s. Served with lease_s = %s, grace_s = %s"
            _log.info(line, label.volume, violation, lease_s, grace_s)
        return VolumeSpec(
            name=label.volume,
            device=stack.device,
            fstype=label.fstype,
            address_cidr=label.address,
            clients=label.clients,
            lease_s=lease_s,
            grace_s=grace_s,
            threads=label.threads,
            exports=label.exports,
            versions=label.nfs_versions or DEFAULT_VERSIONS,
            mount_options=label.mount_options,
            gate_lifetime_s=gate_lifetime_s,
            stack=stack,
            first_name=label.first_name,
            room=room,
        )

    def describe(self) -> str:
        """Returns the change that is in progress, or "" if there is none."""
        label = self._label
        if label is None or not (label.joining or label.leaving or label.loose):
            return ""
        said = [f"{some(label.joining)} joins"] if label.joining else []
        said += [f"{some(label.leaving)} leaves"] if label.leaving else []
        said += [f"{some(label.loose)} becomes an ordinary disk"] if label.loose else []
        state = "continues when the volume moves" if self.waits() else self._trouble or self._copied
        return ", ".join(said) + (f": {state}" if state else "")

    async def change_legs(self, new_legs: Sequence[str], witness: str, old: str) -> Label:
        """Names the LUNs that join or leave a mirror, or make the volume one. `keeper.py` does the rest."""
        async with self._one_at_a_time:
            label, joins = label_of(self._handle()), [*new_legs, *filter(None, [witness])]
            if set(joins) <= set(label.wwids) - {old} and old not in set(label.wwids) - set(label.leaving):
                return label  # it was begun before, or is done
            if self.waits():
                raise RequestRefused(f"an earlier change is waiting for a move: run `hactl volume move {label.volume}`")
            _refuse_mirror(label, joins, old)
            source = min(members.having(label, COMPLETE))
            self._refuse_unseen([wwid for wwid in (source, *joins) if wwid not in self.listed()])
            first, witnesses, new = self.listed()[source], members.having(label, WITNESS), {}
            room = label.data_bytes or await asyncio.to_thread(data_bytes, first)
            for wwid in joins:
                device, leg = self.listed()[wwid], wwid != witness and old not in witnesses
                if leg:
                    await asyncio.to_thread(refuse_misfit, device, label, {source: first})
                size = await asyncio.to_thread(size_if_empty, device, 0 if leg else bytes_for(MIB))
                new[wwid] = MirrorMember(size, BLANK if leg else WITNESS)
            if not joins:  # the leg that stays is used through its partition from now on
                await self._extend_legs(label, members.having(label, COMPLETE) - {old})
            leaving = {old, *(() if joins else witnesses)} - {""}
            await self._update(lambda label: members.planned(label, new, leaving, room))
            return label_of(self._handle())

    async def cancel(self) -> Cancelled:
        """Takes back the change that is in progress; `go_on` does the rest. Raises RequestRefused or NotPossible if it
        is too late."""
        async with self._one_at_a_time:
            await self._end_doubt()
            new = await self._take_back(label_of(self._handle()))
            self._copied, self._trouble, abandoned = "", "", []
            for wwid in sorted(set(label_of(self._handle()).loose) - self.taken):
                try:
                    await self._release_one(wwid)
                except FAILURES:  # if it returns with a label of the volume, it becomes `loose` again
                    await self._update(partial(_forget, wwid=wwid))
                    abandoned.append(wwid)
            return Cancelled(cancelled=list(new), abandoned=abandoned)

    async def _cancel_mirror(self, *, reserved: bool) -> tuple[str, ...]:
        """`reserved`: this node may have reserved the LUNs that join, so they must be released."""
        new: list[str] = []

        def cancelled(label: Label) -> Label:
            """Called with the keeper's newest label: a copy may have ended just now."""
            new.extend(mirror_cancel.withdrawn(label))
            after = mirror_cancel.cancelled(label)
            return set_change.announced(after, set(label.wwids) - set(after.wwids) if reserved else set())

        await self._update(cancelled)
        return tuple(new)

    async def tune_mirror(self, request: TuneMirror) -> None:
        def tuned(label: Label) -> Label:
            if label.stack != MIRROR or not request.sites.keys() <= members.legs(label):
                raise RequestRefused(f"that LUN is not a leg of a mirror: see `hactl volume show {label.volume}`")
            for wwid, site in request.sites.items():
                label = members.changed(label, [wwid], site=site)
            return replace(label, copy_mb_s=request.copy_mb_s or label.copy_mb_s)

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
                await self._continue(label)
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
            raise RequestRefused(f"{self.disk.identity.node_name} does not see {wwid}")
        await asyncio.to_thread(_release, self._handle(), device, self.disk.identity)
        await self._update(partial(_forget, wwid=wwid))

    async def _update(self, change: Callable[[Label], Label]) -> None:
        self._in_doubt = True
        await self.executor.on_disk(lambda: self.disk.update(change))
        self._in_doubt = False

    async def _end_doubt(self) -> None:
        """BEFORE data move or a LUN is emptied, no LUN may have a newer label than the one that this node follows."""
        if self._in_doubt:
            await self._update(lambda label: label)

    def _refuse_unseen(self, wwids: Sequence[str]) -> None:
        if wwids:
            raise RequestRefused(f"{self.disk.identity.node_name} does not see {some(wwids)}. Nothing was changed")

    @property
    def _label(self) -> Label | None:
        return self.disk.handle.label if self.disk.handle is not None else None

    def _handle(self) -> Handle:
        if self.disk.handle is None:
            raise HandleLost(f"volume {self.disk.volume}: this node no longer owns it")
        return self.disk.handle


def _refuse_mirror(label: Label, new: Sequence[str], old: str) -> None:
    name, complete = label.volume, members.having(label, COMPLETE)
    if not old and (label.stack or len(set(new)) != 2):
        raise RequestRefused("only a volume on one LUN can become a mirror, by adding a leg and a mirror witness")
    if old and old not in (label.wwids if new else members.legs(label)):
        raise RequestRefused(f"{old} is not a {'LUN' if new else 'leg'} of {name}: see `hactl volume show {name}`")
    if known := [wwid for wwid in new if wwid in (*label.wwids, *label.loose)]:
        raise RequestRefused(f"{some(known)} already belongs to volume {name}")
    # A change that is stuck, since a LUN fails, goes on when that is replaced or removed.
    if (label.joining or label.leaving) and (old in complete or old in label.leaving):
        raise RequestRefused(under_way(name))
    if not new and not complete - {old, *label.leaving}:
        raise RequestRefused(f"no other leg of volume {name} is complete. Nothing was changed")


def under_way(name: str) -> str:
    return (
        f"another change of the LUNs of volume {name} is in progress; see `hactl status`, or run `hactl volume "
        f"cancel-change {name}`"
    )


def size_if_empty(device: str, needed: int) -> int:
    with closing(open_lun(device)) as lun:
        refuse_full(device, lun, needed)
        return lun.size_bytes()


def _release(handle: Handle, device: str, identity: Identity) -> None:
    with closing(open_lun(device)) as lun:
        set_change.release(handle, lun, identity, blank=lambda: blank(device), erase=lambda: erase_labels(lun))


def _forget(label: Label, wwid: str) -> Label:
    return replace(label, loose=tuple(each for each in label.loose if each != wwid))
