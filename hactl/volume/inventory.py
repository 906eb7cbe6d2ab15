"""The volumes that this node sees on its disks, each with its machine and its ports.

Nothing is configured here: a volume is what the labels of this cluster describe (`luns/sets.py`). Two volumes of one
name, a label that cannot be read, a disk that vanished or is silent: each becomes a reason why the node is not ready.

What an earlier hactld of this boot held is known from its record alone (`adopt`): no disk is asked for it. So a disk
that does not answer neither hides a volume that this node holds, nor keeps one from being reported.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from typing import Any

from fencing.devices._disk import open_lun, path_states
from fencing.devices._scsi_paths import bring_back, retired
from fencing.errors import some
from fencing.label import MIRROR, SINCE, Disk, Label, age
from fencing.port import Lun
from fs._service import VolumeService
from hactl.background import Background
from hactl.cluster.history.store import Takeover
from hactl.cluster.messages import ORDER_NONE, OrderNumber, VolumeReport
from hactl.config.settings import Config
from hactl.errors import HaError, RequestRefused
from hactl.volume import state_machine
from hactl.volume.executor import Executor
from hactl.volume.gate import GateKeeper
from hactl.volume.health.monitor import HealthMonitor
from hactl.volume.health.state_check import StateCheck
from hactl.volume.health.verdict import REPAIRABLE
from hactl.volume.local import READY_S, LocalVolume
from hactl.volume.record import Records
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine import SERVED, VolumePhase, VolumeStep
from hactl.volume.storage import sets as lun_sets
from hactl.volume.storage.change import LunChange
from hactl.volume.storage.disks import Disks
from hactl.volume.storage.fenced_disk import FencedDisk
from hactl.volume.storage.mirrored import MirroredDisk, device_of
from hactl.volume.storage.redundancy import PathCounter
from hactl.volume.storage.service_spec import service_settings, service_spec
from hactl.volume.storage.sets import LunSet
from hactl.volume.timeline import HostClock, Timeline

_log = logging.getLogger(__name__)

TEND_EVERY_S = 2.0
SCAN_EVERY_S = 5.0
TAKING = frozenset({VolumePhase.MOUNTING, VolumePhase.EXPORTING, VolumePhase.WAITING})
"""Phases with a handle in which the state machine does not check the disk."""


@dataclass(slots=True)
class Inventory:
    """All volumes of this cluster on this node. Runs on the event loop; its blocking work runs on threads. `found` is
    called for each volume that is new here, has another name, or is on other devices than before.

    A volume is listed and reported under the name in its label. One that is in use when that changes keeps the name
    under which it was taken (`VolumeRuntime.name`) for its mount point, gate and records, until this node left it."""

    config: Config
    records: Records
    state_check: StateCheck
    gate: GateKeeper
    clock: HostClock
    changed: Callable[[], None]
    finished: Callable[[Takeover], None]
    found: Callable[[str, VolumeRuntime], None]
    forbid: Callable[[str, VolumeStep], Awaitable[str]]
    """Asked just before each step of a volume: why it must not be done now ("" = it may)."""
    all_read_labels: Callable[[int], bool | None]
    """Can every node read labels of this format? None: not known."""
    background: Background
    seen: dict[str, LocalVolume] = field(default_factory=dict)
    unusable: dict[str, str] = field(default_factory=dict)
    """Device (or "volume NAME") -> why it is not used."""
    devices: dict[str, str] = field(default_factory=dict)
    """WWID -> device, of every disk that is listed."""
    _disks: Disks = field(init=False)
    _paths_thread: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1, "paths"))
    _path_counter: PathCounter = field(default_factory=PathCounter)
    _rescan: asyncio.Event = field(default_factory=asyncio.Event)
    _removed: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self._disks = Disks(self.rescan)

    def running(self) -> list[VolumeRuntime]:
        return [each.runtime for each in self.seen.values()]

    async def adopt(self) -> None:
        """Go on with the volumes that an earlier hactld of this boot held, if their disks are still listed."""
        listed = await self._disks.listed()
        self._note_devices(listed)
        for name, held in self.records.held().items():
            label = replace(held.label, volume=name)
            luns = LunSet(label=label, devices=lun_sets.devices_of(label, listed))
            if luns.gone and label.stack != MIRROR:
                _log.info("volume=%s was held by this node, and is not adopted: %s", name, luns.gone)
                continue
            for disk in listed:
                if disk.wwid in luns.devices:
                    self._disks.assume(replace(disk, label=label.on(disk.wwid)))
            self._add(luns)

    def check_health(self) -> None:
        for each in self.seen.values():
            each.monitor.wake()

    def rescan(self, removed: str = "") -> None:
        """Have the disks read soon. `removed`: the UUID of a volume that an administrator made no more. Any other whose
        labels are gone stays known, and is a problem."""
        self._removed.add(removed)
        self._rescan.set()

    async def watch(self) -> None:
        """Find volumes that came or changed. For ever."""
        while True:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._rescan.wait(), SCAN_EVERY_S)
            self._rescan.clear()
            await self.scan()

    async def scan(self) -> None:
        """Read every disk."""
        found = None
        with self.background.attempt("looking at the disks"):
            found = await self._disks.scan()
        if found is None:
            return
        self._note_devices(found)
        ours, unusable = lun_sets.gather(found, self.config.cluster.uuid)
        named = lun_sets.by_name(ours.values())
        chosen = {name: self._choose(name, rivals) for name, rivals in named.items()}
        unknown = {name: luns.gone for name, luns in chosen.items() if luns.gone and name not in self.seen}
        self._log_unusable(unusable | {f"volume {name}": gone for name, gone in unknown.items()})
        known = {each.label.volume_uuid: each for each in self.seen.values()}
        for name, luns in chosen.items():
            before = self.seen.get(name) or known.get(luns.label.volume_uuid)
            if await self._keep_floor(name, before) and self._is_new(luns, before):
                self._add(luns, before)
        for name, each in list(self.seen.items()):
            if each.label.volume_uuid in self._removed - ours.keys() and not each.runtime.machine.holding:
                _log.info("volume=%s was removed", name)
                self._drop(each)
                self.changed()
            else:
                self._refresh(each, ours.get(each.label.volume_uuid), named.get(name, []))

    def _note_devices(self, listed: Iterable[Disk]) -> None:
        self.devices = {disk.wwid: disk.device for disk in listed if disk.wwid}

    def _choose(self, name: str, rivals: list[LunSet]) -> LunSet:
        """Of several volumes of one name the one that is known or held here, else one that is whole. None is taken."""
        if len(rivals) == 1:
            return rivals[0]
        known = self.seen.get(name) or self.records.held().get(name)
        mine = known.label.volume_uuid if known is not None else ""
        return min(rivals, key=lambda luns: (luns.label.volume_uuid != mine, luns.gone != "", luns.label.volume_uuid))

    def _is_new(self, luns: LunSet, known: LocalVolume | None) -> bool:
        """A whole set, not known yet, or not in use and known by other devices or another name."""
        mirror = luns.label.stack == MIRROR
        if known is not None and mirror != isinstance(known.disk, MirroredDisk):
            outdated = luns.label.volume_uuid == known.label.volume_uuid and age(luns.label) < age(known.label)
            return not (known.runtime.machine.holding or outdated or luns.gone)
        if mirror:  # it finds its devices by itself, and says which it lacks
            which = luns.label.volume_uuid, luns.label.volume
            same = known is not None and (known.label.volume_uuid, known.runtime.name) == which
            return known is None or not (same or known.runtime.machine.holding)
        if luns.gone or known is None:
            return not luns.gone
        before = known.luns.devices, known.runtime.name
        return before != (luns.devices, luns.label.volume) and not known.runtime.machine.holding

    async def _keep_floor(self, name: str, known: LocalVolume | None) -> bool:
        """BEFORE a volume is used under a new name: no epoch that this node meant under the old one is used again."""
        if known is None or known.runtime.name == name:
            return True
        with self.background.attempt(f"recording that volume {known.runtime.name} is called {name} now"):
            await asyncio.to_thread(self.records.inherit, name, known.runtime.name)
            return True
        return False

    def _log_unusable(self, unusable: dict[str, str]) -> None:
        for device, why in unusable.items():
            if self.unusable.get(device) != why:
                _log.warning("device=%s: %s", device, why)
        self.unusable = unusable

    def _refresh(self, each: LocalVolume, luns: LunSet | None, rivals: list[LunSet]) -> None:
        """Update a known volume from what was read of the disks."""
        each.change.left = frozenset(luns.left if luns is not None else ())
        each.gone = luns.gone if luns is not None else LunSet(label=each.label, devices={}).gone
        if luns is not None and isinstance(each.disk, MirroredDisk):
            each.luns = luns
        claims = {each.label.volume_uuid: each.luns.identify()}
        claims |= {rival.label.volume_uuid: rival.identify() for rival in rivals}
        label = luns.label if luns is not None and luns.label.epoch >= each.label.epoch else each.label
        if (label, claims) != (each.label, each.claims):
            each.claims = claims
            self.relabel(each, label)
            self.changed()

    def relabel(self, each: LocalVolume, label: Label) -> None:
        """Not if its new name is that of another volume here: both of them claim it then."""
        if label.volume == each.label.volume:
            each.label = label
        elif label.volume not in self.seen:
            _log.info("volume=%s is called %s now", each.label.volume, label.volume)
            del self.seen[each.label.volume]
            each.label, self.seen[label.volume] = label, each
            self.found(label.volume, each.runtime)

    def _drop(self, each: LocalVolume) -> None:
        """Its thread may be waiting for a disk that is no more: it closes what it opened when that is over."""
        del self.seen[each.label.volume]
        for task in each.tasks:
            task.cancel()
        self.background.start(each.runtime.executor.on_disk(each.disk.close))
        each.runtime.executor.close()

    def _add(self, luns: LunSet, known: LocalVolume | None = None) -> None:
        """`known`: what it replaces."""
        label, order = luns.label, ORDER_NONE
        if known is not None:
            if known.label.volume_uuid == label.volume_uuid:
                order = known.runtime.machine.order  # an older one may still be known for its new name
            before = f"{known.runtime.name} on {known.luns.describe()}"
            _log.info("volume=%s on %s was %s", label.volume, luns.describe(), before)
            self._drop(known)
        try:
            each = self._make(luns, order)
        except Exception as wrong:
            _log.info("volume=%s device=%s cannot be used: %s", label.volume, luns.describe(), wrong)
            self.unusable[luns.describe()] = str(wrong)
            return
        self.seen[label.volume] = each
        found = some(tuple(luns.devices))
        _log.info("volume=%s found on %s (%s), epoch=%s", label.volume, luns.describe(), found, label.epoch)
        held = self.records.held().get(label.volume)
        if held is not None and held.label.volume_uuid == label.volume_uuid:
            each.runtime.machine, runs = state_machine.adopting(
                each.runtime.machine,
                held.order,
                wait_until_ms=held.wait_until_ms,
                now_ms=self.clock.now_ms(),
                mine=not held.withdrawn,
            )
            for run in runs:
                each.runtime.launch(run)
        self.background.start(self._tend(each))
        each.tasks.append(asyncio.create_task(each.monitor.run()))
        if isinstance(each.disk, MirroredDisk):
            each.tasks.append(asyncio.create_task(each.disk.keep(each.runtime.executor, self.background)))
        self.found(label.volume, each.runtime)

    def _make(self, luns: LunSet, order: OrderNumber) -> LocalVolume:
        label = luns.label

        def newest() -> Label:
            handle = each.disk.handle
            return handle.label if handle is not None and handle.label is not None else each.label

        make_disk: Callable[..., FencedDisk] = FencedDisk
        mirror = device_of(label)
        mirrored = label.stack == MIRROR or mirror.assembled()  # its last leg is served so until the volume moves
        if mirrored:
            make_disk = partial(
                MirroredDisk,
                device=mirror,
                known=lambda: each.label,
                listed=lambda: self.devices,
                open=_opened,
                site=self.config.domains.get(self.config.me, ""),
            )

        def service() -> VolumeService:
            named, lifetime_s = replace(newest(), volume=label.volume), self.config.cluster.timing.gate_lifetime_s
            return VolumeService(service_spec(mirror if mirrored else luns, named, lifetime_s))

        def changed() -> None:
            each.monitor.follow_phase()
            self.changed()

        disk = make_disk(
            volume=label.volume,
            find=lambda: _opened(luns.devices),
            identity=self.config.identity,
            records=self.records,
            machine=lambda: each.runtime.machine,
            clock=self.clock,
        )
        runtime = VolumeRuntime(
            machine=state_machine.Volume(
                name=label.volume,
                order=order,
                fence_early_ms=self.config.cluster.timing.fence_early_ms,
            ),
            executor=Executor(
                disk=disk,
                make_service=service,
                settings=lambda: service_settings(newest()),
                records_apart=lambda: newest().records_apart,
                gate=self.gate,
                timeline=Timeline(node=self.config.me, clock=self.clock),
            ),
            background=self.background,
            changed=changed,
            finished=self.finished,
            handle=lambda: each.key_and_epoch(),
            forbid=lambda _, step: self.forbid(each.label.volume, step),
        )
        claims = {label.volume_uuid: luns.identify()}
        change = LunChange(
            taken=frozenset(() if mirrored else luns.devices),
            disk=disk,
            executor=runtime.executor,
            identity=self.config.identity,
            listed=lambda: self.devices,
        )
        each: LocalVolume = LocalVolume(
            label=label,
            luns=luns,
            runtime=runtime,
            monitor=HealthMonitor(runtime),
            disk=disk,
            change=change,
            claims=claims,
            checked_s=self.clock.monotonic_s(),
        )
        return each

    def standing_by(self) -> dict[str, tuple[str, ...]]:
        """The volumes that another node serves, or nobody: their devices here."""
        idle = (
            each for each in self.seen.values() if each.runtime.machine.phase is VolumePhase.STANDBY and not each.gone
        )
        return {each.label.volume: tuple(each.luns.devices.values()) for each in idle}

    def in_hand(self) -> tuple[int, int]:
        """(held, lost): volumes that this node may be serving on a disk that is its own; and those that it lost and has
        not released yet. For node watch's watchdog."""
        busy = [
            each.runtime.machine for each in self.seen.values() if each.runtime.machine.phase in state_machine.HOLDING
        ]
        lost = sum(machine.lost for machine in busy)
        return len(busy) - lost, lost

    def reports(self) -> dict[str, VolumeReport]:
        return {name: each.report(self.config.me, self.state_check.trouble) for name, each in sorted(self.seen.items())}

    async def bring_paths_back(self) -> None:
        """Paths that an acquisition took out of use, once their transport is up again. May wait for ever."""
        with contextlib.suppress(OSError):
            if not retired():
                return
            for address in await asyncio.get_running_loop().run_in_executor(self._paths_thread, bring_back):
                _log.info("path=%s: its transport is up again, scanned for it", address)

    async def count_paths(self) -> None:
        """What the kernel says of them; no disk is asked."""
        devices = {device for each in self.seen.values() for device in each.luns.devices.values()}
        states = await asyncio.to_thread(path_states, devices)
        for each in self.seen.values():
            before, luns = each.paths, each.luns.devices.items()
            each.paths = self._path_counter.count({wwid: states[device] for wwid, device in luns if device in states})
            if each.paths != before:
                self.changed()
                if each.paths.trouble != before.trouble:
                    news = each.paths.trouble or "all paths to its disks work again"
                    _log.info("volume=%s %s", each.label.volume, news)

    def condition(self) -> dict[str, dict[str, Any]]:
        """Of each volume, for the metrics: its paths as (working, lost); its mirror's disks and its file system only
        while it is served here."""
        found = {}
        for name, each in sorted(self.seen.items()):
            served = each.runtime.machine.phase in SERVED
            usage = asdict(each.usage) if each.usage is not None and served else None
            if usage and each.mirror:
                usage["mirror"] = len(each.mirror) - len(each.lacking), len(each.lacking)
            repairs = {fault.value: each.monitor.repairs[fault] for fault in REPAIRABLE}
            found[name] = {"paths": (each.paths.working, each.paths.lost), "usage": usage, "repairs": repairs}
        return found

    async def _tend(self, each: LocalVolume) -> None:
        """As long as the volume is seen: what keeps a backup ready to take over and a primary's clients findable."""
        while self.seen.get(each.label.volume) is each:
            with self.background.attempt(f"looking after volume {each.label.volume}"):
                if each.runtime.machine.phase is VolumePhase.STANDBY:
                    # When the answer before this one becomes too old:
                    outdated = asyncio.get_running_loop().call_later(READY_S - TEND_EVERY_S, self.changed)
                    try:
                        await self._check(each)
                    finally:
                        outdated.cancel()
                elif each.runtime.machine.phase in SERVED:
                    executor = each.runtime.executor
                    each.why, each.checked_s = "", self.clock.monotonic_s()  # its machine checks the disk all the time
                    with contextlib.suppress(Exception):
                        await executor.tend_clients()
                    if not executor.busy:
                        each.services, each.snapshot_unix_s, each.usage = await executor.inspect()
                    self.background.start(self._change_luns(each))
                elif each.runtime.machine.phase in TAKING:
                    with contextlib.suppress(Exception):  # the handle keeps what is found; the machine verifies it
                        await each.runtime.executor.on_disk(each.disk.verify)
            await asyncio.sleep(TEND_EVERY_S)

    async def _check(self, each: LocalVolume) -> None:
        """Could this node take the volume now? Asked of the disk and of the kernel, not remembered."""
        began_s, label, why = self.clock.monotonic_s(), None, ""
        executor = each.runtime.executor
        try:
            each.awaits = "its disk has not answered"
            found = await executor.on_disk(each.disk.check)
            if found.volume != each.runtime.name:
                self.rescan()
                raise HaError(f"it is called {found.volume} now, and is not prepared under that name yet")
            if (found.stack == MIRROR) != isinstance(each.disk, MirroredDisk):
                self.rescan()
            each.awaits = "the preparation of its export has not ended"
            await executor.prepare()
            label = found
        except Exception as wrong:
            why = f"{wrong}"
            if why != each.why:
                self.rescan()  # its LUNs may be others now
        before = each.unready(), each.label
        each.why, each.checked_s, each.awaits = why, began_s, ""
        if label is not None and not each.runtime.machine.holding:
            self.relabel(each, label)
        if (each.unready(), each.label) != before:
            self.changed()

    async def _change_luns(self, each: LocalVolume) -> None:
        before = each.change.describe()
        await each.change.go_on()
        if (now := each.change.describe()) != before:
            _log.info("volume=%s %s", each.label.volume, now or "its LUNs are as they were wanted")
            self.changed()

    async def note_snapshots(self, each: LocalVolume, there: bool) -> None:
        """BEFORE the first one is made, and after the last one is gone."""
        if each.label.snapshots is there:
            return
        if there and not self.all_read_labels(SINCE["snapshots"]):
            why = "some node has an older release or is unreachable, and could not release a volume with snapshots"
            raise RequestRefused(f"{why}; see `hactl upgrade --check`. Nothing was changed")
        self.relabel(each, await each.runtime.executor.on_disk(lambda: each.disk.note(snapshots=there)))

    def served(self, volume: str) -> LocalVolume:
        """Raises RequestRefused unless this node serves it."""
        each = self.seen.get(volume)
        if each is None or each.runtime.machine.phase not in SERVED:
            raise RequestRefused(f"{self.config.me} does not serve volume {volume}; see `hactl status`")
        return each

    def close(self) -> None:
        """Close descriptors; what is served goes on being served."""
        for each in self.seen.values():
            each.runtime.executor.close()


def _opened(devices: Mapping[str, str]) -> tuple[Lun, ...]:
    """All of them, each still the one that was seen; or none. OSError if one cannot be opened."""
    with contextlib.ExitStack() as opened:
        found = []
        for wwid, device in devices.items():
            lun = open_lun(device)
            opened.callback(lun.close)
            if lun.wwid != wwid:
                raise OSError(f"{device} was {wwid}, and is {lun.wwid} now")
            found.append(lun)
        opened.pop_all()
    return tuple(found)
