"""The directives that share local disks and change the LUNs of volumes. Pure; runs on the leader."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import replace

from fencing.label import MemberState
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.copies import copies_of, newest_report, volume_on
from hactl.config.directives import MAINTENANCE, Directive
from hactl.config.local_disks import DISK_SUBJECT, SharedDisk, is_well_formed, local_disks
from hactl.config.storage_orders import StorageOrder, pending_orders, storage_of, storage_order
from hactl.errors import RefusalCode, RequestRefused
from hactl.protocol.changes import LunEdit
from hactl.protocol.codec import convert
from hactl.protocol.luns import ChangeStorage
from hactl.protocol.nodes import ShareDisk
from hactl.protocol.volumes import RescanDisks

BEGIN_MS = 180_000
"""A change of LUNs that has not begun within this time is given up."""


def require_reports(facts: ClusterFacts) -> None:
    """Raises RequestRefused if a running node may know orders or disks that this one does not."""
    for name, report in facts.working():
        if report is None:
            raise RequestRefused(f"{name} has not reported yet. Nothing was changed", RefusalCode.BUSY)


def shared_disk(request: ShareDisk, facts: ClusterFacts) -> Directive:
    """Raises RequestRefused."""
    if not is_well_formed(request.wwid):
        raise RequestRefused(f"{request.wwid!r} is not the WWID of a local disk")
    if not request.on:
        if volume := volume_on(request.wwid, facts):
            raise RequestRefused(f"volume {volume} uses {request.wwid}. Nothing was changed")
        if any(request.wwid in order.edit.new for order in pending_orders(facts.orders.directives).values()):
            raise RequestRefused(f"{request.wwid} is joining a volume; see `hactl status`. Nothing was changed")
        return Directive(by=request.by)
    if request.node not in facts.nodes:
        raise RequestRefused(f"{request.node!r} is not a node that runs hactld; those are {', '.join(facts.nodes)}")
    try:
        address = str(ipaddress.ip_address(request.address))
        network = request.network and str(ipaddress.ip_network(request.network))
    except ValueError as error:
        raise RequestRefused(str(error)) from error
    before = local_disks(facts.orders.directives, facts.orders.numbers).get(request.wwid)
    if before is not None:
        if not request.relocate:
            return replace(facts.orders[DISK_SUBJECT + request.wwid], term=0, number=0)
        host = facts.nodes.get(before.node)
        has_it = (
            host is not None and host.alive and request.wwid not in ((host.report and host.report.lost_disks) or ())
        )
        if before.node != request.node and (has_it or not before.leg):
            raise RequestRefused(f"{before.node} still has that disk, so this one is a copy. Nothing was changed")
    number, leg = facts.orders.numbers[request.node], before.leg if before else request.leg
    return SharedDisk(host=number, address=address, network=network, leg=leg).stored(request.by)


def released_disks(request: RescanDisks, facts: ClusterFacts) -> list[str]:
    """Returns the subjects of the disks that a removal withdraws. Raises RequestRefused. The nodes' reports may still
    list the removed volume."""
    for wwid in request.released:
        if (name := volume_on(wwid, facts)) and (facts.uuid(name) != request.removed or facts.holder(name)):
            raise RequestRefused(f"volume {name} uses {wwid}, which therefore stays shared")
    return [DISK_SUBJECT + wwid for wwid in request.released]


def readdressed_disks(facts: ClusterFacts) -> Iterator[tuple[str, Directive]]:
    """Yields a new directive for each disk whose host has reported another address."""
    for name, report in facts.working():
        for wwid, address in ((report and report.disk_addresses) or {}).items():
            disk = SharedDisk.of(before := facts.orders[subject := DISK_SUBJECT + wwid])
            with suppress(ValueError):
                address = str(ipaddress.ip_address(address))
                if before.on and disk.host == facts.orders.numbers[name] and disk.address != address:
                    yield subject, replace(disk, address=address).stored(before.by)


def orders_to_reconnect(subjects: Collection[str], facts: ClusterFacts) -> Iterator[tuple[str, Directive]]:
    """Yields an order for each served volume on these disks, because its primary must leave it to log in again."""
    pending = pending_orders(facts.orders.directives)
    for name in facts.volumes() if subjects else ():
        hosts = copies_of(name, facts).hosts
        if facts.holder(name) and (nodes := {node for wwid, node in hosts.items() if DISK_SUBJECT + wwid in subjects}):
            order = pending.get(facts.uuid(name), StorageOrder(local=tuple(hosts)))
            order = replace(order, readdressed=tuple(sorted(nodes.union(order.readdressed))))
            yield storage_of(facts.uuid(name)), order.stored()


def storage_directives(request: ChangeStorage, facts: ClusterFacts) -> dict[str, Directive]:
    """Returns the directives of the new local disks, and that of the order last. Raises RequestRefused."""
    require_reports(facts)
    name, edit = request.volume, convert(LunEdit, request)
    if name not in facts.volumes() or name in facts.contested:
        raise RequestRefused(f"no node knows a volume {name!r}, or several have that name; see `hactl status`")
    uuid, orders = facts.uuid(name), pending_orders(facts.orders.directives)
    earlier = orders.pop(uuid, StorageOrder())
    last = storage_order(facts.orders.directives, uuid) or earlier  # A restored label lacks the disks that it added.
    former = (wwid for wwid in last.after if volume_on(wwid, facts) is None)
    local = tuple(sorted(filter(is_well_formed, {*earlier.local, *former, *request.before, *edit.new})))
    order = replace(earlier, local=local, maintenance=facts.orders[MAINTENANCE].serial)
    if edit == LunEdit():
        return {storage_of(uuid): order.closed(earlier.failure).stored(request.by)}
    if earlier.begin_by_unix_ms and earlier.edit != edit:
        remedy = f"see `hactl status`, or run `hactl volume cancel-change {name}`"
        raise RequestRefused(f"another change of the LUNs of volume {name} is about to begin; {remedy}")
    if taken := {wwid for other in orders.values() for wwid in other.edit.new}.intersection(edit.new):
        raise RequestRefused(f"{min(taken)} is joining another volume. Nothing was changed")
    directives = {}
    for wwid in request.hosts.keys() & set(edit.new):
        leg = wwid != edit.witness and newest_report(name, facts).members.get(edit.leaves) != MemberState.WITNESS
        share = ShareDisk(wwid=wwid, on=True, node=request.hosts[wwid], address=request.addresses.get(wwid, ""))
        share = replace(share, network=request.network, leg=leg, by=request.by)
        directives[DISK_SUBJECT + wwid] = shared_disk(share, facts)
    order = replace(order, edit=edit, before=request.before, begin_by_unix_ms=facts.now_unix_ms + BEGIN_MS, failure="")
    return {**directives, storage_of(uuid): replace(order.stored(request.by), lasts_ms=BEGIN_MS)}
