"""Carries out the requests and orders that change LUNs or settings. `hactl/volume/changes/next_step.py` decides."""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import partial

from fs.shared.decode import structure
from hactl.api import directives
from hactl.api.errands import Errands
from hactl.api.leading import place
from hactl.api.routing import Router
from hactl.api.status.disks import change_progress
from hactl.background import Job
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import OrderReport
from hactl.cluster.placement import PlacementPlan, candidates
from hactl.cluster.placement.disk_orders import require_reports
from hactl.cluster.placement.effects import knows_all_orders
from hactl.config.directives import Directive
from hactl.config.local_disks import DISK_SUBJECT
from hactl.config.storage_orders import StorageOrder, ordered_moves, pending_orders, settings_of, storage_of
from hactl.errors import HaError
from hactl.feature import Feature
from hactl.node import Node
from hactl.protocol.changes import ChangeLuns, LunEdit, VolumeChange
from hactl.protocol.codec import SAME_VERSION, convert
from hactl.protocol.handling import handler
from hactl.protocol.luns import ChangeProgress, CheckedLuns, CheckLuns, GetChange
from hactl.protocol.placement import MoveVolume
from hactl.protocol.volumes import SetVolume
from hactl.volume import admin
from hactl.volume.changes.check import check_luns
from hactl.volume.changes.next_step import (
    BeginChange,
    ChangeStep,
    CloseOrder,
    EndOrder,
    MoveForChange,
    has_prepared_settings,
    next_step,
    settings_step,
)
from hactl.volume.local import LocalVolume

_log = logging.getLogger(__name__)

PASS_S = 0.5
SETTLE_MS = 2000
"""A move waits this long after its target became ready, because udev is still examining the new disks there, or
the recorder of a new service is still starting."""
PREPARE_MS = 10_000
"""A move for new settings waits at most this long until its target has prepared them. Clients are served meanwhile."""
MOVE_AGAIN_MS, MOVE_AGAIN_MAX_MS = 2000, 300_000


@dataclass(slots=True, kw_only=True)
class ChangeDriver(Feature):
    """All methods run on the event loop. The dictionaries and sets hold UUIDs of volumes."""

    node: Node
    router: Router
    errands: Errands
    _job: Job = field(init=False)
    _beginning: set[str] = field(default_factory=set)
    _refusals: dict[str, OrderReport] = field(default_factory=dict)
    _moves: dict[str, tuple[int, int]] = field(default_factory=dict)
    """How many moves this leader has ordered, and when it may order the next."""
    _movable_ms: dict[str, int] = field(default_factory=dict)
    _due_ms: dict[str, float] = field(default_factory=dict)
    """When the move for new settings begins."""

    def __post_init__(self) -> None:
        self._job = Job(self.node.jobs, "changing the LUNs of volumes", self._advance, self._period_s)

    def _period_s(self) -> float | None:
        """One more pass follows the last order, so that its times do not apply to the next one."""
        known = self.node.directives.known
        return PASS_S if pending_orders(known) or ordered_moves(known) or self._moves or self._due_ms else None

    def on_directives(self) -> None:
        self._job.resume()

    def subjects_of(self, volume_uuid: str) -> Iterable[str]:
        return storage_of(volume_uuid), settings_of(volume_uuid)

    @handler
    async def set_volume(self, request: SetVolume) -> object:
        try:
            change = structure(VolumeChange, json.loads(request.change))
        except ValueError as error:
            raise HaError(f"set-volume: {error}: {SAME_VERSION}") from error
        volume = self.node.volumes.served(change.volume)
        order = partial(directives.order_settings, self.node, volume.label.volume_uuid, volume.epoch)
        result = await admin.change(volume, change.request(), partial(order, moves=False))
        if change.name:
            self.router.rescan()
        if request.then_move:
            order(moves=True)
        self.node.report_now()  # The command follows the change in the status of its own node.
        return {"move_ordered": True} if request.then_move else result  # The command of 0.5.0 would move it again.

    @handler
    async def check(self, request: CheckLuns) -> CheckedLuns:
        require_reports(self.node.facts())
        return await check_luns(self.node.volumes.served(request.volume).changes, convert(LunEdit, request))

    @handler
    async def progress(self, request: GetChange) -> ChangeProgress:
        return change_progress(request.uuid, self.node.facts())

    async def _advance(self) -> None:
        node, orders = self.node, pending_orders(self.node.directives.known)
        settings = ordered_moves(node.directives.known)
        self._moves = {uuid: moves for uuid, moves in self._moves.items() if uuid in orders or uuid in settings}
        self._due_ms = {uuid: due_ms for uuid, due_ms in self._due_ms.items() if uuid in settings}
        self._refusals = {uuid: refusal for uuid, refusal in self._refusals.items() if uuid in orders}
        news = [self._report(volume, volume.label.volume_uuid in orders) for volume in node.volumes.seen.values()]
        if any(news):
            node.report_now()
        if not (orders or settings):
            return
        facts, plan = node.facts(), node.leader.plan if node.leads else None
        for name in facts.volumes():
            if (uuid := facts.uuid(name)) in orders:
                step = next_step(orders[uuid], name, facts, candidates(plan or PlacementPlan(), name, facts))
                if isinstance(step, BeginChange):
                    self._start_beginning(step, orders[uuid], name)
                elif plan is not None and knows_all_orders(plan, facts):
                    self._lead(step, orders[uuid], name, facts)
            if uuid in settings and plan is not None and knows_all_orders(plan, facts):
                match settings_step(settings[uuid], name, facts, candidates(plan, name, facts)):
                    case MoveForChange(text=cause, target=target):
                        wait_ms = SETTLE_MS if has_prepared_settings(target, name, facts) else PREPARE_MS
                        self._due_ms[uuid] = min(facts.now_ms + wait_ms, self._due_ms.get(uuid, math.inf))
                        if facts.now_ms >= self._due_ms[uuid]:
                            self._move(MoveVolume(volume=name, node=target, cause=cause), facts)
                    case None:
                        node.directives.learn({settings_of(uuid): replace(facts.orders[settings_of(uuid)], done=True)})

    def _report(self, volume: LocalVolume, is_ordered: bool) -> bool:
        """Returns whether the report has changed. O3 needs it to stay the same while a change is being begun."""
        uuid, before = volume.label.volume_uuid, volume.ordered
        if not (is_ordered and volume.served):
            volume.ordered = None
        elif uuid not in self._beginning and (layout := volume.changes.layout()):
            serial, refused = self.node.directives[storage_of(uuid)].serial, self._refusals.get(uuid)
            volume.ordered = OrderReport(
                serial=serial,
                epoch=volume.epoch,
                layout=layout,
                refusal=refused.refusal
                if refused and (refused.serial, refused.epoch) == (serial, volume.epoch)
                else "",
                outdated_sessions=any(map(volume.node.has_outdated_session, layout.wwids)),
            )
            if before is None or layout.needs_move > before.layout.needs_move:
                self.router.rescan()  # The other nodes must find the new LUNs, and later read the new label.
        return volume.ordered != before

    def _start_beginning(self, step: BeginChange, order: StorageOrder, name: str) -> None:
        volume = self.node.volumes.seen.get(name) if step.primary == self.node.config.me else None
        if volume and volume.ordered and volume.changes.layout() and volume.label.volume_uuid not in self._beginning:
            self._beginning.add(volume.label.volume_uuid)
            self.node.background.start(self._begin(order, volume, volume.ordered))

    async def _begin(self, order: StorageOrder, volume: LocalVolume, reported: OrderReport) -> None:
        label = volume.storage.disk.label or volume.label
        try:
            await check_luns(volume.changes, order.edit)
            if untested := [wwid for wwid in order.edit.new if wwid not in label.loose]:
                await self.errands.test_luns(untested, label.risk)
            serial = self.node.directives[storage_of(label.volume_uuid)].serial
            if volume.served and (serial, volume.epoch) == (reported.serial, reported.epoch):
                await admin.change(volume, convert(ChangeLuns, order.edit, volume=label.volume))
        except (HaError, OSError) as error:
            _log.warning("volume=%s the change of its LUNs cannot begin: %s", label.volume, error)
            self._refusals[label.volume_uuid] = replace(reported, refusal=str(error) or repr(error))
        finally:
            self._beginning.discard(label.volume_uuid)

    def _lead(self, step: ChangeStep, order: StorageOrder, name: str, facts: ClusterFacts) -> None:
        uuid, issued = facts.uuid(name), {}
        by = facts.orders[storage_of(uuid)].by
        since_ms = self._movable_ms.pop(uuid, facts.now_ms)
        match step:
            case CloseOrder():
                issued[storage_of(uuid)] = order.closed(step.failure).stored(by)
            case EndOrder():
                issued = {DISK_SUBJECT + wwid: Directive(by=by) for wwid in step.withdraw}
                issued[storage_of(uuid)] = replace(order, after=step.after).stored(by)
            case MoveForChange() if facts.now_ms - since_ms < SETTLE_MS:
                self._movable_ms[uuid] = since_ms
            case MoveForChange():
                cause = step.text if order.readdressed or order.edit == LunEdit() else "its LUNs change"
                self._move(MoveVolume(volume=name, node=step.target, cause=cause, by=by), facts)
        for subject, directive in issued.items():
            self.node.directives.issue(subject, directive, facts.term, facts.base)

    def _move(self, move: MoveVolume, facts: ClusterFacts) -> None:
        count, earliest_ms = self._moves.get(uuid := facts.uuid(move.volume), (0, 0))
        if facts.now_ms >= earliest_ms:
            self._moves[uuid] = count + 1, facts.now_ms + min(MOVE_AGAIN_MS << count, MOVE_AGAIN_MAX_MS)
            place(self.node, move)
