"""Sends hactld's keepalives to node watch. Each says what this node holds, and whether it may serve without hactld."""

from __future__ import annotations

import contextlib

from hactl.cluster.placement.succession import BEAT_MS
from hactl.node import Node
from hactl.volume.local import LocalVolume
from hactl.volume.state_machine import VolumePhase
from nodewatch.ipc._client import NodeWatchUnreachable

OVERDUE_BEAT_MS = BEAT_MS + 100


class Keepalive:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._beat_ms: int | None = None

    def beat(self) -> None:
        """A timer must call this every `BEAT_MS`, because its delays show whether this node is slow."""
        node = self._node
        self.send()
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

    def _awaits_successor(self) -> bool:
        """Returns whether this node may serve without hactld (P12). Only a disk that can fence it makes that safe.
        Before the first report, it is not known which volumes an earlier hactld has left."""
        node = self._node
        if not node.has_reported or node.view.reliefs is None or not node.members.all_relieve(node.view.nodes):
            return False
        held = ((name, volume) for name, volume in node.volumes.seen.items() if volume.runtime.machine.holding)
        return all(node.reserves(name) and not self._may_lose_snapshots(name, volume) for name, volume in held)

    def _may_lose_snapshots(self, name: str, volume: LocalVolume) -> bool:
        """The pool of an adopted volume is in use before this hactld has examined it."""
        is_unexamined = volume.runtime.machine.phase in (VolumePhase.ADOPTING, VolumePhase.MOUNTING)
        is_in_use = bool(volume.label.thin) and name in self._node.view.gates
        return (is_unexamined and is_in_use) or volume.runtime.executor.needs_daemon
