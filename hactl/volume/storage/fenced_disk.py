"""The disks of one volume and this node's right to write them, by `fencing/`."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from fencing.acquisition import acquire as acquiring
from fencing.acquisition import handle as handles
from fencing.acquisition._threads import Threads
from fencing.acquisition.handle import Handle
from fencing.acquisition.in_flight import SETTLE_S
from fencing.acquisition.ownership import Lost, foreign_keys
from fencing.acquisition.restored import ROUND_EVERY_S, next_round, refuse_restored
from fencing.acquisition.spread import in_turn
from fencing.acquisition.timing import StepTime
from fencing.devices._partitions import ask_for_size, follow_growth
from fencing.devices.multipath import MultipathPort
from fencing.errors import FencingError, LabelError, LabelProblem, LostRace, NotDelivered, SharedNexus
from fencing.foreign import describe_key
from fencing.label import COPIES, FoundLabel, Label, common_label
from fencing.model import PROBE_EPOCH, Identity, Key, ReservationState
from fencing.port import Lun
from fencing.preflight.promises import StoragePromise, is_accepted
from fencing.preflight.readiness import ReadinessProbe
from fs.kernel.threads._pool import POOL
from fs.mount._file_system import FileSystem
from fs.mount.mirror.model import CopyProgress
from hactl.cluster.messages import MirrorReport
from hactl.errors import HaError
from hactl.volume.record import Held, Records
from hactl.volume.state_machine.machine import Volume
from hactl.volume.storage.kinds import kind_of
from hactl.volume.timeline import HostClock

_log = logging.getLogger(__name__)

TAKEOVER_S = 10.0
"""A node that is registered beside the owner for longer is not about to take the volume over."""


class HandleLost(Exception):
    """The disk itself reports that the handle is not good any more."""


@dataclass(kw_only=True)
class FencedDisk:
    """The LUNs of one volume, and this node's handle on them while it has one. All methods block, and run on the disk's
    thread. They raise FencingError or HandleLost."""

    volume: str
    find: Callable[[], tuple[Lun, ...]]
    """Opens all of them, or raises OSError."""
    identity: Identity
    records: Records
    machine: Callable[[], Volume]
    clock: HostClock
    handle: Handle | None = None
    answers: int = 0
    """Counts the answers of the disks to `acquire`, and its pauses."""
    epoch_meant: int = 0
    """The highest epoch that `acquire` began to use."""
    copy: CopyProgress | None = None
    """How far a LUN that lacks data has caught up."""
    outdated: frozenset[str] = frozenset()
    """The restored LUNs of a mirror, while the volume cannot be served because of them."""
    _opened: tuple[Lun, ...] = ()
    _beside: dict[int, float] = field(default_factory=dict)
    """Keys that are registered beside this node's, and since when."""
    _twin: SharedNexus | None = None
    """Another node shares this node's registration. Once seen it stays: when that node has been fenced, nothing shows
    it any more, and its late writes would still be accepted."""
    _probes: dict[str, ReadinessProbe] = field(default_factory=dict)
    _spread: Threads = field(default_factory=lambda: Threads(pool=POOL))
    _writing_labels: threading.Lock = field(default_factory=threading.Lock)
    _round_due_s: float = 0.0

    @property
    def label(self) -> Label | None:
        """The newest label, while this node has a handle."""
        handle = self.handle
        return handle.label if handle is not None else None

    def luns(self) -> tuple[Lun, ...]:
        """Opened when they are first needed: that may wait for a path."""
        if not self._opened:
            self._opened = self.find()
        return self._opened

    def registrations(self) -> list[tuple[Lun, ReservationState]]:
        return [(lun, lun.port.read()) for lun in self.luns()]

    def acquire(self) -> Sequence[StepTime]:
        """A new handle, its epoch durable before the disk gets it, and recorded for this boot. Returns what it did."""
        self.handle = None
        if self._twin is not None:
            raise self._twin
        try:
            handle = self._acquire()
        except LabelError as error:
            if error.problem is not LabelProblem.SHRANK:
                raise
            for lun in self.luns():  # or it grew just before, and this node does not know that yet
                ask_for_size(lun.port.device)
            handle = self._acquire()
        assert handle.label is not None, "acquire writes the labels"
        if handle.label.wanted != "started":
            handles.update_label(handle, lambda label: replace(label, wanted="started"))
        if handle.unaborted and not is_accepted(StoragePromise.ABORT, handle.label.risk):
            # An earlier release created the volume without that test.
            risk = ", ".join(filter(None, (handle.label.risk, StoragePromise.ABORT.value)))
            handles.update_label(handle, lambda label: replace(label, risk=risk))
        self._hold(handle)
        self.handle = handle
        with suppress(OSError):  # the mount finds that a partition is too small
            for lun in self.luns():
                follow_growth(lun.port.device, handle.label.size_of(lun.wwid))
        return handle.timings

    def _hold(self, handle: Handle) -> None:
        machine = self.machine()
        held = Held(
            key=handle.key.value,
            epoch=handle.epoch,
            order=machine.order,
            label=handles.label_of(handle),
            wait_until_ms=machine.wait_until_ms,
        )
        self.records.hold(self.volume, held)

    def _floor(self) -> int:
        return max(self.records.floor(self.volume), self.machine().epoch_above)

    def _acquire(self) -> Handle:
        return acquiring.acquire(
            self.luns(),
            self.identity,
            floor=self._floor(),
            intent=self._intend,
            clock=self._answered,
            settle=self._settle,
            spread=self._spread,
        )

    def _intend(self, epoch: int) -> None:
        """Until here the disks were only read, and may have hung meanwhile. The node reports `epoch_meant` together
        with the order that it follows: so either an order that took the volume away is seen here, or the next primary
        uses a higher epoch."""
        self.epoch_meant = epoch
        if not self.machine().mine:
            raise HaError(f"volume {self.volume} was assigned to another node while its disk was being read")
        self.records.intend(self.volume, epoch)

    def _answered(self) -> float:
        """The clock of `acquire`, which reads it around every command."""
        self.answers += 1
        return self.clock.monotonic_s()

    def _settle(self) -> None:
        """It may end early with an error: the label then lacks this epoch, so the next primary waits in full."""
        for _ in range(SETTLE_S):
            if not self.machine().mine:
                raise HaError(f"volume {self.volume} was withdrawn while this node waited for earlier writes to end")
            self.clock.pause_s(1)
            self.answers += 1

    def verify(self) -> None:
        """Raises HandleLost if a disk reports that, PortError if no disk answered, or if another node may write."""
        if self.handle is None:
            self._adopt()
            return
        verdict = handles.verify(self.handle)
        if isinstance(verdict, Lost):
            raise HandleLost(f"{verdict.device or self.volume}: {verdict.reason}")
        if verdict.strangers or self._beside:
            self._expel(self.handle, verdict.strangers)

    def is_unreachable(self, error: Exception) -> bool:
        """Returns whether this error of `verify` means only that the storage is away, so that I/O waits for it. Below
        dm-multipath, an error that the device reports fails the path instead of the I/O."""
        if not isinstance(error, NotDelivered) or error.operation not in ("read", "confirm"):
            return False
        ports = (lun.port for lun in self._opened)
        return error.unanswered or all(isinstance(port, MultipathPort) and port.mapped for port in ports)

    def _expel(self, handle: Handle, strangers: tuple[int, ...]) -> None:
        """Remove and report registrations that came after the acquisition; only report those of other tools."""
        now_s, known = self.clock.monotonic_s(), self._beside
        self._beside = {key: known.get(key, now_s) for key in strangers}
        for foreign in foreign_keys(strangers, self.identity.tag):
            if foreign not in known:
                line = "volume=%s %s is also registered and can write to the disk; %s"
                _log.info(line, self.volume, describe_key(foreign), "find its owner and unregister the key")
        lasting = [key for key, since_s in self._beside.items() if now_s - since_s >= TAKEOVER_S]
        for key in map(Key.parse, handles.expel(handle, lasting)):
            what = "was also registered and could write to the disk, perhaps after a delayed command; removed"
            _log.info("volume=%s key=%s node=%s epoch=%s %s", self.volume, key, key.node, key.epoch, what)

    def _held(self) -> Held:
        held = self.records.held(self.volume).get(self.volume)
        if held is None:
            raise HandleLost(f"volume {self.volume}: no reservation has been recorded since this node booted")
        return held

    def _adopt(self) -> None:
        held = self._held()
        try:
            self.handle = handles.adopt(self.luns(), self.identity, Key.parse(held.key), self._spread)
        except LostRace as lost:
            raise HandleLost(str(lost)) from lost

    def release(self) -> None:
        """Mark the volume as stopped. The reservation stays: a stopped volume is still nobody else's to write."""
        if self.handle is not None:  # before anybody sees the volume stopped, and fences it for a check
            with self._writing_labels:
                for _ in range(2):  # every snapshot from before the unmount is then too old
                    next_round(self.handle, self._spread)
        self.update(lambda label: replace(label, wanted="stopped"), copies=1)

    def tend_labels(self) -> None:
        """Called every few seconds while the volume is served, so that a restored LUN of a set can be detected.

        It runs on the file system's thread, because a slow write must not delay the checks of the handle.
        """
        handle, now_s = self.handle, self.clock.monotonic_s()
        if handle is not None and now_s >= self._round_due_s:
            self._round_due_s = now_s + ROUND_EVERY_S
            with self._writing_labels, suppress(FencingError):  # `verify` reports a lost handle or a silent LUN
                next_round(handle, in_turn)

    def assemble(self) -> None:
        """Before the mount, on its thread. A mirror and an adopted volume make their device here."""

    def end_background_io(self) -> None:
        """Precedes an orderly departure, each of whose writes would wait for that I/O."""

    def seals_in_place(self, file_system: FileSystem) -> bool:
        """Whether `seal` leaves the mount and the devices as they are, so that a process may keep the disk open."""
        return file_system.can_seal

    def seal(self, file_system: FileSystem) -> bool:
        """Ends this node's writes in a planned move. Returns False if the next owner must wait for `forget`."""
        return not self.writes_after_unmount and file_system.seal()

    def disassemble(self) -> None:
        """After the unmount."""

    def update(self, change: Callable[[Label], Label], *, copies: int = COPIES) -> Label:
        """Changes the label, which only the owner can write. The previous release refuses a disk with one copy that it
        cannot read, so a change of the format goes to both. `change` must give the same when it is repeated."""
        if self.handle is None:
            raise HandleLost(f"volume {self.volume}: cannot change its label without holding the reservation")
        with self._writing_labels:
            for _ in range(copies):
                label = handles.update_label(self.handle, change)
        return label

    def note(self, change: Callable[[Label], Label]) -> Label:
        """As `update`, for what the next hactld of this boot must know before it reads a disk."""
        label = self.update(change)
        self.records.hold(self.volume, replace(self.records.held(self.volume)[self.volume], label=label))
        return label

    def states(self) -> dict[str, str]:
        """Returns the state of each LUN while this node owns the volume, if the LUNs can differ in their state."""
        return {}

    def mirror_report(self) -> MirrorReport | None:
        """Returns the health of the legs while this node owns a mirror."""
        return None

    @property
    def writes_after_unmount(self) -> bool:
        """Whether `forget` may write to the LUNs, so that the next owner must wait for it."""
        label = self.label
        return label is not None and kind_of(label).uses_drained and is_accepted(StoragePromise.ABORT, label.risk)

    def forget(self, *, drained: bool = False) -> None:
        """`drained`: the file system was unmounted in order. On storage that cannot abort, the label then spares the
        next owner its wait. The record goes BEFORE that, so that no restarted hactld mounts under this epoch again."""
        handle = self.handle if drained and self.writes_after_unmount else None
        self.handle = None
        self.records.forget(self.volume)
        if handle is not None and not any(lun.in_use() for lun in handle.luns):
            with self._writing_labels, suppress(FencingError):  # Without the note, the next owner waits.
                handles.update_label(handle, lambda label: replace(label, drained=handle.epoch))

    def check(self) -> Label:
        """The label, if this node could acquire the volume now: every disk is unused, has a readable label and answers
        PR commands, and together they are one whole volume. Raises an exception with the reason otherwise."""
        if self._twin is not None:
            raise self._twin
        found: dict[str, FoundLabel | None] = {}
        errors: dict[str, Exception] = {}
        self._spread([partial(self._check_one, lun, found, errors) for lun in self.luns()])
        if errors:
            raise errors[min(errors)]
        sizes = {lun.wwid: lun.size_bytes() for lun in handles.labelled(self.luns())}
        label = common_label({wwid: found[wwid] for wwid in sizes}, self.identity, sizes)
        handles.refuse_unfinished(label)
        refuse_restored(label, found, self.luns(), self._spread)
        return label

    def _check_one(self, lun: Lun, found: dict[str, FoundLabel | None], errors: dict[str, Exception]) -> None:
        try:
            found[lun.wwid] = lun.labels.read()
            self._probe(lun)
        except (FencingError, HaError) as error:
            errors[lun.wwid] = error

    def _probe(self, lun: Lun) -> None:
        if busy := lun.in_use():
            raise HaError(f"still in use on this node: {busy}")
        probe = self._probes.get(lun.wwid)
        if probe is None or probe.lun is not lun:
            probe = self._probes[lun.wwid] = ReadinessProbe(lun, self.identity.key(PROBE_EPOCH))
        try:
            blocker = probe.blocker()
        except SharedNexus as twin:
            self._twin = twin
            raise
        if blocker:
            raise HaError(blocker)

    def close(self) -> None:
        for lun in self._opened:
            lun.close()
