"""The part of the status that describes local disks and changes of LUNs. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import VolumeReport
from hactl.cluster.placement import PlacementPlan, candidates
from hactl.cluster.placement.copies import volume_on
from hactl.config.local_disks import local_disks
from hactl.config.storage_orders import storage_order
from hactl.local_disks.problems import disk_troubles
from hactl.local_disks.requests import DiskRow
from hactl.protocol.codec import convert
from hactl.protocol.luns import ChangeProgress
from hactl.protocol.status import LunChangeStatus
from hactl.volume.changes.next_step import ChangeStep, next_step


def local_devices(facts: ClusterFacts) -> dict[str, str]:
    """Returns the device of each leg on its own host, by WWID."""
    reports = (node.report for node in facts.nodes.values() if node.report)
    return {wwid: device for report in reports for wwid, device in (report.disk_devices or {}).items()}


def disk_names(facts: ClusterFacts) -> dict[str, str]:
    """Returns NODE:DEVICE for each local disk, or only its node if the device is unknown."""
    devices, disks = local_devices(facts), local_disks(facts.orders.directives, facts.orders.numbers)
    return {
        wwid: f"{disk.node}:{devices[wwid]}" if disk.leg and wwid in devices else disk.node
        for wwid, disk in disks.items()
        if disk.node
    }


def disk_rows(facts: ClusterFacts) -> list[DiskRow]:
    devices = local_devices(facts)

    return [
        DiskRow(
            wwid=wwid,
            node=disk.node or None,
            device=devices.get(wwid) if disk.leg else None,
            kind="leg" if disk.leg else "witness",
            address=disk.address,
            network=disk.network or None,
            volume=volume_on(wwid, facts),
            problems=tuple(f"on {node}, {trouble}" for node, trouble in disk_troubles(wwid, facts).items()),
        )
        for wwid, disk in local_disks(facts.orders.directives, facts.orders.numbers).items()
    ]


def pending_step(volume: str, facts: ClusterFacts, backups: list[str]) -> ChangeStep | None:
    order = storage_order(facts.orders.directives, facts.uuid(volume))
    return next_step(order, volume, facts, backups) if order and order.pending else None


def change_progress(uuid: str, facts: ClusterFacts) -> ChangeProgress:
    if (order := storage_order(facts.orders.directives, uuid)) is None:
        return ChangeProgress()
    names = [name for name in facts.volumes() if facts.uuid(name) == uuid]
    steps = (next_step(order, name, facts, candidates(PlacementPlan(), name, facts)).text for name in names)
    return convert(ChangeProgress, order, step=next(steps, "no node reports the volume") if order.pending else None)


def lun_change(
    server: VolumeReport | None, reports: Mapping[str, VolumeReport], fit: list[str], step: ChangeStep | None
) -> LunChangeStatus | None:
    if server is None or not server.change:
        return LunChangeStatus(what=step.text, next=None) if step else None
    ready = tuple(name for name in fit if reports[name].luns == server.luns_next and not reports[name].holding)
    return LunChangeStatus(what=server.change, next=ready if server.luns != server.luns_next else None)
