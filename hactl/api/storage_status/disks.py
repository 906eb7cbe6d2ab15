"""The part of the status that describes local disks, changes of LUNs, and the way out of a loss of disks. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from fencing.label import MemberState
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import VolumeReport
from hactl.cluster.placement import PlacementPlan, candidates
from hactl.cluster.placement.copies import newest_report, volume_on
from hactl.config.local_disks import is_local, local_disks
from hactl.config.storage_orders import ordered_moves, pending_orders, storage_order
from hactl.protocol.codec import convert
from hactl.protocol.disks import DiskRow
from hactl.protocol.luns import ChangeProgress
from hactl.protocol.status import LunChangeStatus, VolumeState, VolumeStatus
from hactl.volume.changes.next_step import Await, ChangeStep, next_step, settings_step


def local_devices(facts: ClusterFacts) -> dict[str, str]:
    """Returns the device of each leg on its own host, by WWID."""
    reports = (node.report for node in facts.nodes.values() if node.report)
    return {wwid: device for report in reports for wwid, device in (report.disk_devices or {}).items()}


def disk_rows(facts: ClusterFacts) -> list[DiskRow]:
    devices = local_devices(facts)

    def problems(wwid: str) -> Iterator[str]:
        for name, report in facts.working():
            if report is not None and (trouble := (report.disk_troubles or {}).get(wwid)):
                yield f"on {name}, {trouble}"

    return [
        DiskRow(
            wwid=wwid,
            node=disk.node or None,
            device=devices.get(wwid) if disk.leg else None,
            kind="leg" if disk.leg else "witness",
            address=disk.address,
            network=disk.network or None,
            volume=volume_on(wwid, facts),
            problems=tuple(problems(wwid)),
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


def remedies(volume: VolumeStatus, facts: ClusterFacts, step: ChangeStep | None) -> Iterator[str]:
    """Yields the commands without which the volume may stay down or without a mirror."""
    name, working = volume.name, {node: report for node, report in facts.working() if report}
    order = ordered_moves(facts.orders.directives).get(volume.uuid) if volume.move_due else None
    for waiting in (step, order and settings_step(order, name, facts, volume.ready)):
        if isinstance(waiting, Await) and waiting.blocked:
            yield waiting.text
    dead = sorted(node for node in set(volume.hosts.values()) if node in facts.nodes and not facts.nodes[node].alive)
    if dead and volume.state in (VolumeState.DOWN, VolumeState.SUSPENDED) and not volume.ready:
        yield f"start {' and '.join(dead)}; after a new installation, run `hactl node reinstall {' '.join(dead)}`"
    if volume.state == VolumeState.DOWN and not volume.ready and (nodes := sorted(working.keys() & volume.devices)):
        yield f"if it does not return automatically, run `hactl volume recover {name}` on {nodes[0]}"
    if volume.is_served and (members := newest_report(name, facts).members):
        yield from _missing_disks(volume, members, facts)
        if len(members) == 1 and not volume.change:
            yield f"to mirror it, run `hactl volume add-leg {name} NODE:DEVICE --witness NODE`"


def _missing_disks(volume: VolumeStatus, members: Mapping[str, str], facts: ClusterFacts) -> Iterator[str]:
    """A restored label may name a disk that is no longer shared. A change can also wait for a missing disk."""
    lost = {(node, wwid) for node, report in facts.working() if report for wwid in report.lost_disks or ()}
    order = pending_orders(facts.orders.directives).get(volume.uuid)
    ordered = newest_report(volume.name, facts).ordered
    leaving = set(ordered.layout.leaving if ordered else ())
    if order and order.begin_by_unix_ms:
        leaving.add(order.edit.leaves)
    for wwid in filter(is_local, members):
        host = volume.hosts.get(wwid)
        if (host is None or (host, wwid) in lost) and wwid not in leaving:
            kind, device = ("mirror witness", "") if members[wwid] == MemberState.WITNESS else ("leg", ":DEVICE")
            old = host if host and [*volume.hosts.values()].count(host) == 1 else wwid
            command = f"hactl volume replace-lun {volume.name} {old} {host or 'NODE'}{device}"
            yield f"its {kind} {f'on {host}' if host else wwid} is missing; to replace it, run `{command}`"
