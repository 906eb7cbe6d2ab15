"""Connects the local disks to the node: to its volumes, its report, its jobs and its requests."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from fencing.label import Label
from hactl.api.routing import Router
from hactl.api.status.disks import disk_rows
from hactl.background import Job
from hactl.cluster.messages import Report
from hactl.config.local_disks import LocalDisk
from hactl.errors import HaError, RequestRefused
from hactl.feature import Feature
from hactl.local_disks._backing import Backing
from hactl.local_disks.paths import PATH_ACTIONS
from hactl.local_disks.requests import CheckClosedSessions, ClaimDisk, ClaimedDisk, DiskRow, GetDisks
from hactl.local_disks.service import LocalDisks
from hactl.local_disks.watch import CHECK_DISKS_S, LocalDiskWatch
from hactl.protocol.handling import handler
from hactl.protocol.phases import VolumePhase
from hactl.storage_checks.relay import PreflightRelay
from hactl.volume.health.expected import unreported
from hactl.volume.storage.erasure.rules import NeededDisks, needed_by_labels, with_local_disks
from hactl.volume.storage.sets import LunSet
from nodewatch.ipc.view import View


class LocalDiskFeature(Feature):
    def __init__(self, router: Router, preflights: PreflightRelay, boot_id: str) -> None:
        self.node = node = router.node
        self._router, context = router, node.volumes.node
        self.disks = disks = LocalDisks(
            config=lambda: node.config,
            key=lambda: node.changes.files.counting_keys()[0],
            directives=node.directives,
            backing=lambda: Backing(directory=node.records.directory / "disks", boot=boot_id),
            jobs=node.jobs,
            changed=node.dirty.set,
            rescan=context.scan_due.set,
            held=self._held_labels,
        )
        self._watch = watch = LocalDiskWatch(
            me=node.config.me,
            disks=lambda: disks.known().values(),
            admit=disks.admit,
            should_answer=self._is_offered,
            data_bytes=lambda: {
                wwid: seen.label.data_bytes for seen in node.volumes.seen.values() for wwid in seen.label.wwids
            },
            changed=node.dirty.set,
        )
        context.is_own_disk, context.is_arriving = disks.is_own, disks.is_arriving
        context.uses_local_disks, context.has_outdated_session = disks.is_server, disks.has_outdated_session
        context.await_closed_sessions, context.writes_ended = disks.await_closed_sessions, self._writes_ended
        preflights.actions |= dict.fromkeys(PATH_ACTIONS, watch.carry_out)
        Job(node.jobs, "checking the addresses of local disks", disks.check_addresses, 10)
        Job(node.jobs, "testing the storage paths", watch.check_paths, CHECK_DISKS_S)
        Job(node.jobs, "checking the devices of local disks", watch.check_devices, CHECK_DISKS_S)

    def on_view(self, view: View) -> None:
        self.disks.on_view(view)

    def on_report(self, node: str, report: Report) -> None:
        self.disks.on_report(node, report)

    def on_directives(self) -> None:
        self.disks.on_directives()

    def add_to_report(self, report: Report) -> Report:
        disks = self.disks
        return replace(
            report,
            disk_troubles=disks.troubles | self._watch.troubles,
            disk_devices=disks.devices if disks.known() else None,
            lost_disks=disks.lost or None,
            disk_addresses=disks.new_addresses or None,
            addresses=disks.own_addresses,
            kept_secrets=disks.kept_secrets,
        )

    def _held_labels(self) -> list[Label]:
        """Returns the labels of the volumes that this node holds or is taking. Any thread may call this."""
        volumes = list(self.node.volumes.seen.values())
        held = (volume for volume in volumes if volume.runtime.machine.phase is not VolumePhase.STANDBY)
        return [volume.storage.disk.label or volume.label for volume in held]

    def _is_offered(self, disk: LocalDisk) -> bool:
        """Whether the other node that has this disk works, and reports no fault of it."""
        report = dict(self.node.members.of_working_nodes(self.node.view.nodes)).get(disk.node)
        return report is not None and not report.stopping and disk.wwid not in (report.disk_troubles or {})

    async def _writes_ended(self, wwid: str) -> bool:
        """Q8 of `fencing/mirror/quorum.py`."""
        if (disk := self.disks.known().get(wwid)) and dict(self.node.facts().working()).get(disk.node):
            with suppress(HaError):
                await self._router.ask(CheckClosedSessions(node=disk.node, wwid=wwid))
                return True
        return False

    @handler
    async def check_closed_sessions(self, request: CheckClosedSessions) -> None:
        await self.disks.require_writes_ended(request.wwid)

    @handler
    async def rows(self, request: GetDisks) -> list[DiskRow]:
        return disk_rows(self.node.facts())

    @handler
    async def claim(self, request: ClaimDisk) -> ClaimedDisk:
        return await self.disks.claim(request, self._needed_disks(request))

    def _needed_disks(self, claim: ClaimDisk) -> NeededDisks:
        node, facts = self.node, self.node.facts()
        current = node.view.quorum and node.freshness.view_is_current(facts.now_ms)
        if claim.overwrite and not (current and all(report is not None for _, report in facts.working())):
            raise RequestRefused("it has no current view of the cluster, so it cannot tell which disks are needed")
        seen, cluster = node.volumes.seen, node.config.cluster
        volumes = [
            LunSet(label=volume.label, devices={} if volume.gone else volume.storage.luns.devices)
            for volume in seen.values()
        ]
        unseen = unreported(node.expected.uuids, facts)
        needed = needed_by_labels(cluster.uuid, volumes, witness=cluster.witness, unseen=unseen)
        return with_local_disks(needed, facts, exported=set(filter(self.disks.is_own, self.disks.known())))
