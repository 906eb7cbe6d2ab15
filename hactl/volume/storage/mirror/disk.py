"""The disks of a volume with `--stack mirror`: owned by majority, and joined by `fs/mount/mirror/`."""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import os
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeVar

from fencing.acquisition.in_flight import SETTLE_S
from fencing.acquisition.ownership import Lost
from fencing.acquisition.timing import StepTime
from fencing.devices._disk import LABEL_AREA_END, RECORDS_END, RECORDS_OFFSET
from fencing.devices._partitions import ask_for_size, partition_disk
from fencing.errors import LabelError, LabelProblem, LostRace
from fencing.label import COPIES, Label, MemberState
from fencing.mirror import members
from fencing.mirror._lanes import Lanes
from fencing.mirror.quorum import Lane, MirrorHandle, MirrorPorts, Restored, ask_majority, read_majority
from fencing.model import Key, ReservationState
from fencing.port import Lun
from fs.kernel.record import Room
from fs.kernel.threads._pool import POOL, CallQueue, alongside
from fs.mount._file_system import FileSystem, MirrorDevice
from fs.mount.mirror.model import CopyProgress
from fs.shared.text import printable
from fs.stack import Stack
from hactl.cluster.messages import ComparisonReport, MirrorReport
from hactl.config.local_disks import is_local
from hactl.volume.record import Held
from hactl.volume.storage._write_cache import always_flush, drops_flushes
from hactl.volume.storage.fenced_disk import FencedDisk, HandleLost
from hactl.volume.storage.interface import VolumeStorage
from hactl.volume.storage.io_timeouts import USEFUL_S
from hactl.volume.storage.kinds import MIRRORED
from hactl.volume.storage.mirror import differences
from hactl.volume.storage.mirror._timeouts import ReadHold, abort_io
from hactl.volume.storage.mirror.comparisons import Comparisons
from hactl.volume.storage.mirror.copy_turns import CopyTurns
from hactl.volume.storage.mirror.keeper import Activity, MirrorKeeper
from hactl.volume.storage.sets import LunSet
from nodewatch._host import NOTICE

T = TypeVar("T")
_log = logging.getLogger(__name__)

FIRST_WRITE_S = 1.0


def device_of(label: Label) -> MirrorDevice:
    return MirrorDevice(label.volume_uuid, RECORDS_OFFSET, LABEL_AREA_END)


@dataclass(kw_only=True)
class MirroredDisk(FencedDisk):
    """`known`: the newest label that this node has seen. `listed`: WWID -> device. `site`: this node's domain."""

    device: MirrorDevice
    known: Callable[[], Label]
    listed: Callable[[], Mapping[str, str]]
    open: Callable[[Mapping[str, str]], tuple[Lun, ...]]
    site: str
    is_own: Callable[[str], bool] = lambda wwid: False
    await_abandoned: Callable[[str], None] = lambda wwid: None
    ask_host: Callable[[str], Coroutine[Any, Any, bool]] | None = None
    """Asks the host of a local disk whether the writes of its closed sessions have ended."""
    slack_ms: int = 0
    """How much longer than usual this node keeps the floating IP open while the disks do not answer."""
    copy_turns: CopyTurns = field(default_factory=CopyTurns)
    wake_keeper: Callable[[], None] = lambda: None
    """It runs on the event loop."""
    _is_guarding: bool = False
    _recorded: Held | None = None
    _tended: Label | None = None
    _keeper: MirrorKeeper | None = None
    _limited: MirrorKeeper | None = None
    _comparisons: Comparisons | None = None
    _aborting: dict[str, Future[None]] = field(default_factory=dict)
    _logged: set[str] = field(default_factory=set)
    _unfenced: dict[str, str] = field(default_factory=dict)
    _luns: dict[tuple[str, int], Lun] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._lanes = Lanes(self._lun, CallQueue, lambda: keeper.dropping if (keeper := self._keeper) else ())
        self._read_hold = ReadHold(self.volume, USEFUL_S + math.ceil(self.slack_ms / 1000))
        self._ports = MirrorPorts(
            identity=self.identity,
            ask=self._ask,
            clock=self._answered,
            record=self._record,
            prepare=lambda lun: partition_disk(self._disk(lun.wwid), with_data=True),
            settle_s=SETTLE_S,
            unix_s=lambda: self.clock.unix_ms() / 1000,
            await_abandoned=self.await_abandoned,
        )

    def _ask(
        self, lane: Lane, wwids: Iterable[str], task: Callable[[Lun], T], enough: Callable[[Mapping[str, T]], bool]
    ) -> tuple[dict[str, T], dict[str, Exception]]:
        """A leg that seems smaller than its label says may have grown while another node served the mirror."""

        def run(lun: Lun) -> T:
            try:
                return task(lun)
            except LabelError as error:
                if error.problem is not LabelProblem.SHRANK:
                    raise
            ask_for_size(lun.port.device)
            return task(lun)

        return self._lanes(lane, wwids, run, enough)

    def _disk(self, wwid: str) -> str:
        if wwid not in self.listed():
            raise OSError(errno.ENODEV, "not seen on this node")
        return self.listed()[wwid]

    def _lun(self, wwid: str) -> Lun:
        """A LUN that returns may be a new device, also under its old name."""
        device = self._disk(wwid)
        which = wwid, os.stat(device).st_ino
        if which not in self._luns:
            [self._luns[which]] = self.open({wwid: device})
        return self._luns[which]

    def _close_departed(self, label: Label) -> None:
        """Also closes the former devices of the LUNs that have returned."""
        opened = list(self._luns)
        newest = dict(opened)
        for wwid, inode in opened:
            if (wwid not in label.wwids or inode != newest[wwid]) and self._lanes.idle(wwid):
                self._luns.pop((wwid, inode)).close()

    def registrations(self) -> list[tuple[Lun, ReservationState]]:
        wwids = sorted(self.listed().keys() & (self.label or self.known()).wwids)
        found, errors = self._ask(Lane.KEYS, wwids, lambda lun: (lun, lun.port.read()), lambda _: False)
        if lacking := [wwid for wwid in wwids if wwid not in found]:
            raise errors.get(lacking[0], TimeoutError())
        return [found[wwid] for wwid in wwids]

    def _fenced_disk(self, wwid: str) -> str:
        """Its device, which has that WWID now."""
        device = self._disk(self._lun(wwid).wwid)
        if is_local(wwid) and drops_flushes(device):
            always_flush(device)
        return device

    def _record(self, label: Label) -> None:
        held, self._recorded = self._recorded, None
        if held is None or held.epoch != label.epoch:
            held = self.records.held(self.volume).get(self.volume)
        if held is not None and held.epoch == label.epoch:
            self.records.hold(self.volume, recorded := replace(held, label=label))
            self._recorded = recorded
            for wwid, member in members.of(label).items():
                if wwid not in members.having(held.label, MemberState(member.state)):
                    _log.log(NOTICE, "volume=%s mirror: %s is %s", self.volume, wwid, member.state)

    def _own(self, handle: MirrorHandle) -> None:
        self.handle = handle
        keeper = MirrorKeeper(
            handle=handle,
            device=self.device,
            disk=self._fenced_disk,
            proposing=threading.Lock(),
            site=self.site,
            is_own=self.is_own,
            abort=self._abort,
            hold_reads=lambda wwids: self._read_hold.set(filter(None, map(self.listed().get, wwids))),
            writes_ended=self._writes_ended,
            copy_turns=self.copy_turns,
        )
        self._comparisons, self._keeper, self.outdated = Comparisons(keeper), keeper, frozenset()
        self._loop.call_soon_threadsafe(self.wake_keeper)

    def _abort(self, wwid: str, after_s: float) -> None:
        """A leg that is being aborted is not attached again, or its new I/O would look like the old."""
        if disk := self.listed().get(wwid):
            released = partial(self.device.is_released, wwid)
            self._aborting[wwid] = POOL.submit(abort_io, self.volume, disk, released, after_s)

    def _writes_ended(self, wwid: str) -> bool:
        """An array ends the commands of a session before it accepts the next login (RFC 7143, section 6.3.5)."""
        if wwid in self._aborting and not self._aborting[wwid].done():
            return False
        if self.ask_host is None or not is_local(wwid):
            return True
        return asyncio.run_coroutine_threadsafe(self.ask_host(wwid), self._loop).result()

    @property
    def comparisons(self) -> Comparisons:
        if self._keeper is None or self._comparisons is None:
            raise HandleLost(f"volume {self.volume}: this node does not own it")
        return self._comparisons

    @property
    def keeper(self) -> MirrorKeeper:
        if self._keeper is None:
            raise HandleLost(f"volume {self.volume}: this node does not own it")
        return self._keeper

    @property
    def keeper_if_owned(self) -> MirrorKeeper | None:
        return self._keeper

    def acquire(self) -> Sequence[StepTime]:
        if self._twin is not None:
            raise self._twin
        handle = MirrorHandle.acquire(
            self.known(), self._ports, floor=self._floor(), intent=self._intend, settle=self._settle
        )
        self._hold(handle)
        self._own(handle)
        return handle.timings

    def verify(self) -> None:
        try:
            if self._keeper is not None:
                self._keeper.handle.verify()
                self._log_unfenced(dict(self._keeper.handle.unfenced))
                self._close_departed(self._keeper.handle.proposed)
            else:
                self._adopt()
        except LostRace as lost:
            raise HandleLost(f"{lost.device}: {lost.what}") from lost
        finally:
            if not self._is_guarding and self.activity is Activity.BUSY:
                self._loop.call_soon_threadsafe(self.wake_keeper)

    def _log_unfenced(self, unfenced: dict[str, str]) -> None:
        for wwid, why in unfenced.items() - self._unfenced.items():
            _log.warning("volume=%s mirror: %s cannot be taken yet: %s", self.volume, wwid, why)
        self._unfenced = unfenced

    def _adopt(self) -> None:
        """If it fails, the keeper has writes to end that may be held back."""
        self.device.continue_io()
        held = self._held()
        handle = MirrorHandle(key=Key.parse(held.key), ports=self._ports, proposed=held.label)
        try:
            handle.adopt()
        except Exception as error:
            handle.lost = handle.lost or Lost(rival=None, reason=str(error), device=self.volume)
            raise LostRace(handle.lost.reason, device=handle.lost.device) from error
        finally:
            self._own(handle)

    def update(self, change: Callable[[Label], Label], *, copies: int = COPIES) -> Label:
        return self.keeper.update(change)

    def note(self, change: Callable[[Label], Label]) -> Label:
        return self.update(change)

    def assemble(self) -> None:
        self.keeper.assemble()
        self._limited = None  # A new device has no limit yet.
        self._limit_dirty_pages(self.keeper)
        POOL.submit(self.device.admit_first_writes, FIRST_WRITE_S)

    def _limit_dirty_pages(self, keeper: MirrorKeeper) -> None:
        """The mirror's first local disk may join while it is served."""
        if self._limited is not keeper and any(map(is_local, keeper.handle.proposed.wwids)) and self.device.assembled():
            self.device.limit_dirty_pages()
            self._limited = keeper

    def end_background_io(self) -> None:
        self.device.pause_udev()
        with suppress(HandleLost, OSError):
            self.comparisons.end()

    def seals_in_place(self, file_system: FileSystem) -> bool:
        return False

    def seal(self, file_system: FileSystem) -> bool:
        """md writes its bitmap until it is stopped, and that requires an unmount."""
        file_system.deactivate(force=file_system.damaged())
        self._outdate_snapshots()
        self.device.stop()
        self._close_keeper()
        return True

    def disassemble(self) -> None:
        self._outdate_snapshots()
        self.device.disassemble()

    def _outdate_snapshots(self) -> None:
        """Clients wait for this in a planned move, so the upper devices are removed at the same time."""
        if (keeper := self._keeper) and self.device.is_running():
            with alongside(self.device.withdraw):
                keeper.outdate_snapshots()

    def forget(self, *, drained: bool = False) -> None:
        self._close_keeper()
        self._recorded = None
        super().forget()

    def _close_keeper(self) -> None:
        keeper, self._keeper, self.copy = self._keeper, None, None
        if keeper is not None:
            keeper.close()

    def check(self) -> Label:
        if self._twin is not None:
            raise self._twin
        self.device.prepare(self.volume)
        try:
            label, there, _ = read_majority(self._ask, self.known(), self.known().wwids)
        except Restored as error:
            self.outdated = error.outdated
            raise
        self.outdated = frozenset()
        ask_majority(self._ask, label, there, self._probe)
        self._close_departed(label)
        return label

    def close(self) -> None:
        for lun in self._luns.values():
            lun.close()
        super().close()

    def states(self) -> dict[str, str]:
        keeper = self._keeper
        if keeper is None:
            return {}
        handle, label = keeper.handle, keeper.handle.proposed
        return {
            wwid: member.state + ("" if wwid in handle.answering else ", unreachable")
            for wwid, member in members.of(members.changed(label, label.annex.filled, state=members.COPYING)).items()
        }

    def mirror_report(self) -> MirrorReport | None:
        keeper, comparisons = self._keeper, self._comparisons
        if keeper is None or comparisons is None:
            return None
        label, suspect = keeper.handle.proposed, differences.suspect_of(keeper.handle.proposed)
        comparison = ComparisonReport(
            every_days=label.compare_days,
            percent=comparisons.percent,
            left_s=comparisons.left_s,
            overdue=comparisons.is_overdue,
            equalizing=comparisons.is_equalizing,
            ended_unix_s=label.annex.compared_unix_s or None,
            differing_bytes=label.annex.differing_bytes or (0 if label.annex.compared_unix_s else None),
            suspect=suspect,
            reason=label.annex.suspect[-1] if suspect else None,
            affected=tuple(printable(owner) for _, owner in sorted(comparisons.owners.items())),
        )
        return MirrorReport(
            troubles=keeper.troubles(),
            unreadable={str(offset): printable(owner) for offset, owner in keeper.rescue.lost.items()},
            votes=members.votes(label),
            leg_deadline_s=label.leg_deadline_s,
            comparison=comparison,
        )

    def _log_troubles(self) -> None:
        report = self.mirror_report() or MirrorReport()
        lines = {f"{wwid}: {trouble.reason} ({trouble.action})" for wwid, trouble in report.troubles.items()}
        lines |= {f"no leg can read a block of {owner}" for owner in report.unreadable.values()}
        lines |= {report.difference} - {""}
        for line in sorted(lines - self._logged):
            _log.error("volume=%s mirror: %s; see `hactl status`", self.volume, line)
        self._logged = lines

    @property
    def activity(self) -> Activity:
        """As `MirrorKeeper.activity`, but it also covers `resync_legs`."""
        keeper, comparisons = self._keeper, self._comparisons
        if keeper is None or comparisons is None or self._tended is not keeper.handle.proposed:
            return Activity.BUSY
        return keeper.activity if comparisons.is_idle and not keeper.rescue.found else Activity.BUSY

    def guard(self, keeper: MirrorKeeper, *, heartbeat: bool, is_idle: bool) -> None:
        """A mere label heartbeat gives `resync_legs` no work on an idle mirror."""
        before, self._is_guarding = keeper.handle.proposed, True
        try:
            keeper.guard(heartbeat=heartbeat)
            after = keeper.handle.proposed
            is_only_heartbeat = heartbeat and after.seq == before.seq + 1 and keeper.activity is not Activity.BUSY
            if is_only_heartbeat and is_idle and self._tended is before:
                self._tended = after
        finally:
            self._is_guarding = False

    def resync_legs(self, keeper: MirrorKeeper) -> CopyProgress | None:
        """Brings legs back and compares them. It may wait for a write that the guard holds."""
        label, self._tended = keeper.handle.label, None
        self._log_troubles()
        copy = keeper.tend()
        self._limit_dirty_pages(keeper)
        if (comparisons := self._comparisons) and comparisons.keeper is keeper:
            comparisons.tend()
        is_done = keeper.activity is not Activity.BUSY and self.device.idle()
        if label and is_done and self.device.data_bytes() >= label.data_bytes:
            self._tended = label
        return replace(copy, bytes_per_s=0, left_s=None) if copy and keeper.rescue.lost else copy


class MirrorStorage(VolumeStorage):
    """Its disk looks the devices up at each use, so LUNs come and go while the volume is served."""

    kind = MIRRORED
    disk: MirroredDisk

    def _identity(self, luns: LunSet) -> object:
        return luns.label.volume_uuid

    def _layout(self, label: Label) -> tuple[Stack, Room]:
        stack = Stack.of("", label.volume, label.volume_uuid, (self.disk.device.data,))
        return stack, Room((self.disk.device.records,), 0, RECORDS_END - RECORDS_OFFSET)
