"""Sends hactld's keepalives to node watch. Each says what this node holds, and whether it may serve without hactld."""

from __future__ import annotations

import contextlib

from fencing.mirror import members
from hactl.cluster.placement.succession import BEAT_MS
from hactl.node import Node
from hactl.protocol.phases import VolumePhase
from hactl.reporter import Reporter
from hactl.volume.local import LocalVolume
from hactl.volume.state_machine.machine import DOUBT_MS
from hactl.volume.state_machine.phases import Adopting, Checked
from hactl.volume.storage.kinds import kind_of
from nodewatch.ipc._client import NodeWatchUnreachable
from nodewatch.liveness.disks import VolumeDisks

OVERDUE_BEAT_MS = BEAT_MS + 100


class Keepalive:
    def __init__(self, node: Node, reporter: Reporter) -> None:
        self._node, self._reporter = node, reporter
        self._beat_ms: int | None = None
        self._named: dict[str, VolumeDisks] = {}

    def beat(self) -> None:
        """A timer must call this every `BEAT_MS`, because its delays show whether this node is slow."""
        node = self._node
        self.send()
        self._name_disks()
        node.responsiveness.beat(node.clock.now_ms(), node.hang_ms, can_store=not node.state_check.trouble)

    def before_step(self) -> None:
        if self._node.config.cluster.watchdog_fences:
            self.send()  # D5 of nodewatch/lease/watchdog.py
        self.progressed()

    def progressed(self) -> None:
        """One turn of a busy event loop can outlast `daemon_hang_ms`. Such a hactld is slow, but it is not silent."""
        if self._beat_ms is not None and self._node.clock.now_ms() - self._beat_ms >= OVERDUE_BEAT_MS:
            with contextlib.suppress(NodeWatchUnreachable):  # hactld is about to end
                self.send()

    def send(self) -> None:
        node = self._node
        self._beat_ms = node.clock.now_ms()
        held, lost = node.volumes.in_hand()
        if node.config.cluster.watchdog_fences:
            # An earlier hactld took them, and their disks are not seen now: they may be mounted.
            held += len(node.records.held().keys() - {runtime.name for runtime in node.volumes.running()})
        node.nodewatch.beat(held=held, lost=lost, awaits_successor=self._awaits_successor())

    def _name_disks(self) -> None:
        """Node watch reads them when the keepalives stop. It learns them before this node takes the volume."""
        node = self._node
        for volume in node.volumes.seen.values():
            name, disks = volume.runtime.name, _disks_of(volume)
            if self._named.get(name) != disks:
                node.nodewatch.name_disks(name, disks)
                self._named[name] = disks

    def _awaits_successor(self) -> bool:
        """Returns whether this node may serve without hactld (P12). Only a disk that can fence it makes that safe.
        Before the first report, it is not known which volumes an earlier hactld has left."""
        node = self._node
        if self._reporter.last is None:
            return False
        held = ((name, volume) for name, volume in node.volumes.seen.items() if volume.runtime.machine.holding)
        return all(node.reserves(name) and not self._may_lose_snapshots(name, volume) for name, volume in held)

    def _may_lose_snapshots(self, name: str, volume: LocalVolume) -> bool:
        """The pool of an adopted volume is in use before this hactld has examined it."""
        is_unexamined = volume.runtime.machine.phase in (VolumePhase.ADOPTING, VolumePhase.MOUNTING)
        is_in_use = bool(volume.label.thin) and name in self._node.view.gates
        return (is_unexamined and is_in_use) or volume.runtime.executor.needs_daemon


def _disks_of(volume: LocalVolume) -> VolumeDisks:
    """Gives the disks as much time as rules 6 and 11 of the state machine do."""
    machine, devices = volume.runtime.machine, volume.storage.luns.devices
    label = volume.storage.disk.label or volume.label
    mirrored = not kind_of(label).waits_for_luns
    needed = members.having(label, members.COMPLETE) if mirrored else devices.keys()
    asked_ms = machine.doubt_ms
    if asked_ms is None and machine.task is not None and isinstance(machine.state, Checked | Adopting):
        asked_ms = machine.task.asked_ms
    waited_ms = 0 if asked_ms is None else max(0, machine.now_ms - asked_ms - machine.excused_ms)
    return VolumeDisks(
        devices=tuple(device for wwid, device in devices.items() if wwid in needed),
        mirrored=mirrored,
        limit_ms=max(DOUBT_MS + machine.disk_slack_ms, machine.patience_ms),
        waited_ms=waited_ms - waited_ms % BEAT_MS,
    )
