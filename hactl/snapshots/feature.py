"""Registers the schedule of snapshots, and the requests about them."""

from __future__ import annotations

from hactl.api.routing import Router
from hactl.feature import Feature
from hactl.protocol.handling import handler
from hactl.snapshots.actions import SnapshotResult, snapshot
from hactl.snapshots.requests import ManageSnapshots
from hactl.snapshots.upkeep import tend_snapshots
from hactl.volume.local import Chore

TEND_SNAPSHOTS = Chore(
    purpose="tending the snapshots",
    failure="its snapshots are not up to date",
    applies=lambda label: label.thin,
    run=tend_snapshots,
)


class SnapshotFeature(Feature):
    def __init__(self, router: Router) -> None:
        self._volumes = router.node.volumes
        self._volumes.node.chores.append(TEND_SNAPSHOTS)

    @handler
    async def manage(self, request: ManageSnapshots) -> SnapshotResult:
        return await snapshot(self._volumes.served(request.volume), request)
