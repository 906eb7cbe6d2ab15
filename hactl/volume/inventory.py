"""Finds the volumes of this cluster on the disks of this node, and creates and drops their `LocalVolume` objects.

Nothing is configured here: a volume is what the labels describe (`storage/sets.py`). Two volumes of one name, a label
that cannot be read, and a disk that vanished or is silent each become a reason why the node is not ready.

What an earlier hactld of this boot held is known from its record alone (`adopt`): no disk is asked for it. So a disk
that does not answer neither hides a volume that this node holds, nor keeps one from being reported.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from fencing.errors import some
from fencing.label import Disk, Label
from fencing.mirror import members
from hactl.background import in_pool
from hactl.cluster.messages import ORDER_NONE
from hactl.config.local_disks import is_local
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import LocalVolume, NodeContext
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.events import GateExpired
from hactl.volume.state_machine.machine import adopting
from hactl.volume.state_machine.state import HOLDING
from hactl.volume.storage import sets as lun_sets
from hactl.volume.storage.disks import Disks
from hactl.volume.storage.mirror.disk import MirroredDisk
from hactl.volume.storage.sets import LunSet
from hactl.volume.upkeep.sweep import Sweep
from hactl.volume.wiring import make_volume
from nodewatch.ipc.view import View

_log = logging.getLogger(__name__)

SCAN_EVERY_S = 5.0


@dataclass(slots=True)
class Inventory:
    """All volumes of this cluster on this node. Runs on the event loop; its blocking work runs on threads. `found` is
    called for each volume that is new here, has another name, or is on other devices than before.

    A volume is listed and reported under the name in its label. One that is in use when that changes keeps the name
    under which it was taken (`VolumeRuntime.name`) for its mount point, gate and records, until this node left it."""

    node: NodeContext
    found: Callable[[str, VolumeRuntime], None]
    seen: dict[str, LocalVolume] = field(default_factory=dict)
    unusable: dict[str, str] = field(default_factory=dict)
    """Device (or "volume NAME") -> why it is not used."""
    sweep: Sweep = field(init=False)
    _disks: Disks = field(init=False)
    _scanned: bool = False
    _view: View | None = None

    def __post_init__(self) -> None:
        self.sweep, self._disks = Sweep(self.node), Disks(self.rescan)

    def running(self) -> list[VolumeRuntime]:
        return [volume.runtime for volume in self.seen.values()]

    async def adopt(self) -> None:
        """Go on with the volumes that an earlier hactld of this boot held, if their disks are still listed."""
        listed = await self._disks.listed()
        self._note_devices(listed)
        for name, held in self.node.records.held().items():
            label = replace(held.label, volume=name)
            luns = LunSet(label=label, devices=lun_sets.devices_of(label, listed))
            if not luns.can_be_listed:
                _log.info("volume=%s was held by this node, and is not adopted: %s", name, luns.gone)
                continue
            for disk in listed:
                if disk.wwid in luns.labelled:
                    self._disks.assume(replace(disk, label=label.on(disk.wwid)))
            self._add(luns)

    def follow_gates(self, view: View) -> None:
        """Must be called for every view of node watch."""
        opened, before = self.node.gate.note(), self._view or view
        self._view = view
        silent = set(view.disks_silent).difference(before.disks_silent)
        overdue = (name for name, node in before.nodes.items() if node.state == "overdue")
        returned = any(name in view.nodes and view.nodes[name].state == "alive" for name in overdue)
        for runtime in self.running():
            if runtime.name in silent:
                runtime.feed(GateExpired(disk_silent=True))
            if not runtime.machine.takes_requests:
                continue
            if returned and (address := runtime.executor.address) is not None:
                address.defend()  # A former primary that resumes first answers the ARP requests that waited for it.
            if self.node.gate.expired(runtime.name):
                runtime.feed(GateExpired())
            elif runtime.name in opened:
                runtime.wake()

    def check_health(self) -> None:
        for volume in self.seen.values():
            volume.monitor.wake()

    def rescan(self) -> None:
        """Has the disks read soon."""
        self.node.scan_due.set()

    async def watch(self) -> None:
        """Find volumes that came or changed. For ever."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(SCAN_EVERY_S):
                    await self.node.scan_due.wait()
            if (is_asked := self.node.scan_due.is_set()) or not self.node.turns.busy:
                self.node.scan_due.clear()
                await self.scan(routine=not is_asked)

    async def scan(self, *, routine: bool = False) -> None:
        """Reads every disk. A `routine` scan leaves out those of idle mirrors, whose labels the sweep reads."""
        mirrors = (volume for volume in self.seen.values() if isinstance(volume.storage.disk, MirroredDisk))
        found, idle = None, [volume for volume in mirrors if routine and volume.is_idle]
        skipped = {device for volume in idle for device in volume.storage.luns.devices.values()}
        with self.node.background.attempt("scanning the disks"):
            found = await self._disks.scan(routine=routine, skipped=skipped)
        if found is None:
            return
        self._note_devices(found)
        ours, unusable = lun_sets.gather(found, self.node.config.cluster.uuid)
        named = lun_sets.by_name(ours.values())
        chosen = {name: self._choose(name, rivals) for name, rivals in named.items()}
        unknown = {name: luns.gone for name, luns in chosen.items() if luns.gone and name not in self.seen}
        self._log_unusable(unusable | {f"volume {name}": gone for name, gone in unknown.items()})
        known = {volume.label.volume_uuid: volume for volume in self.seen.values()}
        for name, luns in chosen.items():
            before = self.seen.get(name) or known.get(luns.label.volume_uuid)
            if await self._keep_floor(name, before) and _is_new(luns, before):
                self._add(luns, before)
        for name, volume in list(self.seen.items()):
            if volume.label.volume_uuid not in ours and not volume.runtime.machine.holding and self._has_left(volume):
                removed = self.node.is_removed(volume.label.volume_uuid)
                _log.info("volume=%s %s", name, "was removed" if removed else "has no leg on this node")
                self._drop(name)
                self.node.changed()
            elif not (skipped and skipped.issuperset(volume.storage.luns.devices.values()) and self._disks.is_same):
                self._refresh(volume, ours.get(volume.label.volume_uuid), named.get(name, []))
        if not self._scanned:
            self._scanned = True
            self.node.changed()

    def _drop(self, name: str) -> None:
        self.sweep.remove(volume := self.seen.pop(name))
        volume.drop()

    def _has_left(self, volume: LocalVolume) -> bool:
        """Returns whether the volume's disks are missing on purpose. Otherwise it stays known, as a problem."""
        is_elsewhere = all(map(is_local, volume.label.wwids)) and not self.node.uses_local_disks()
        return is_elsewhere or self.node.is_removed(volume.label.volume_uuid)

    def is_scanning(self, *, misses_volumes: bool) -> bool:
        """Returns whether this node may have volumes that it does not report yet."""
        return not self._scanned or (misses_volumes and self._disks.unread)

    def _note_devices(self, listed: Iterable[Disk]) -> None:
        self.node.devices = {disk.wwid: disk.device for disk in listed if disk.wwid}

    def _choose(self, name: str, rivals: list[LunSet]) -> LunSet:
        """Of several volumes of one name the one that is known or held here, else one that is whole. None is taken."""
        if len(rivals) == 1:
            return rivals[0]
        known = self.seen.get(name) or self.node.records.held().get(name)
        mine = known.label.volume_uuid if known is not None else ""
        return min(rivals, key=lambda luns: (luns.label.volume_uuid != mine, luns.gone != "", luns.label.volume_uuid))

    async def _keep_floor(self, name: str, known: LocalVolume | None) -> bool:
        """BEFORE a volume is used under a new name: no epoch that this node meant under the old one is used again."""
        if known is None or known.runtime.name == name:
            return True
        with self.node.background.attempt(f"recording that volume {known.runtime.name} was renamed to {name}"):
            await in_pool(self.node.records.inherit, name, known.runtime.name)
            return True
        return False

    def _log_unusable(self, unusable: dict[str, str]) -> None:
        for device, why in unusable.items():
            if self.unusable.get(device) != why:
                _log.warning("device=%s: %s", device, why)
        self.unusable = unusable

    def _refresh(self, volume: LocalVolume, luns: LunSet | None, rivals: list[LunSet]) -> None:
        """Update a known volume from what was read of the disks."""
        volume.storage.refresh(luns)
        volume.changes.left = frozenset(luns.left if luns is not None else ())
        volume.gone = luns.gone if luns is not None else LunSet(label=volume.label, devices={}).gone
        claims = {volume.label.volume_uuid: volume.storage.luns.identify()}
        claims |= {rival.label.volume_uuid: rival.identify() for rival in rivals}
        label = luns.label if luns is not None and luns.label.epoch >= volume.label.epoch else volume.label
        is_news = claims != volume.claims or not members.is_label_heartbeat(volume.label, label)
        volume.claims = claims
        volume.relabel(label)
        if is_news:
            self.node.changed()

    def _rename(self, volume: LocalVolume, label: Label) -> None:
        """If another volume here has the new name, the label is not applied, and both volumes claim the name."""
        if label.volume not in self.seen:
            _log.info("volume=%s was renamed to %s", volume.label.volume, label.volume)
            del self.seen[volume.label.volume]
            volume.label, self.seen[label.volume] = label, volume
            self.found(label.volume, volume.runtime)

    def _add(self, luns: LunSet, known: LocalVolume | None = None) -> None:
        """`known`: what it replaces."""
        label, order = luns.label, ORDER_NONE
        if known is not None:
            if known.label.volume_uuid == label.volume_uuid:
                order = known.runtime.machine.order  # an older one may still be known for its new name
            before = f"{known.runtime.name} on {known.storage.luns.describe()}"
            _log.info("volume=%s on %s replaces %s", label.volume, luns.describe(), before)
            self._drop(known.label.volume)
        try:
            volume = make_volume(self.node, luns, order, self._rename)
        except Exception as error:
            _log.info("volume=%s device=%s cannot be used: %s", label.volume, luns.describe(), error)
            self.unusable[luns.describe()] = str(error)
            return
        self.seen[label.volume] = volume
        found = some(tuple(luns.devices))
        _log.info("volume=%s found on %s (%s), epoch=%s", label.volume, luns.describe(), found, label.epoch)
        held = self.node.records.held(label.volume).get(label.volume)
        if held is not None and held.label.volume_uuid == label.volume_uuid:
            volume.runtime.machine, runs = adopting(
                volume.runtime.machine,
                held.order,
                wait_until_ms=held.wait_until_ms,
                now_ms=self.node.clock.now_ms(),
                mine=not held.withdrawn,
            )
            for run in runs:
                volume.runtime.launch(run)
        self.sweep.add(volume)
        self.found(label.volume, volume.runtime)

    def standing_by(self) -> dict[str, tuple[str, ...]]:
        """The volumes that another node serves, or nobody: their devices here."""
        return {
            name: tuple(volume.storage.luns.devices.values())
            for name, volume in self.seen.items()
            if volume.runtime.machine.phase is VolumePhase.STANDBY and not volume.gone
        }

    def in_hand(self) -> tuple[int, int]:
        """(held, lost): volumes that this node may be serving on a disk that is its own; and those that it lost and has
        not released yet. For node watch's watchdog."""
        busy = [runtime.machine for runtime in self.running() if runtime.machine.phase in HOLDING]
        lost = sum(machine.lost for machine in busy)
        return len(busy) - lost, lost

    def served(self, name: str) -> LocalVolume:
        """Raises RequestRefused unless this node serves the volume."""
        volume = self.seen.get(name)
        if volume is None or not volume.served:
            raise self.node.not_served(name)
        return volume

    def close(self) -> None:
        """Close descriptors; what is served goes on being served."""
        for volume in self.seen.values():
            volume.runtime.executor.close()


def _is_new(luns: LunSet, known: LocalVolume | None) -> bool:
    """Returns whether these LUNs need a new `LocalVolume`. One that this node holds is never replaced."""
    if known is None:
        return luns.can_be_listed
    return not known.runtime.machine.holding and known.storage.is_replaced_by(luns, known.label)
