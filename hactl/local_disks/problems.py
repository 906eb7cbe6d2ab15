"""The problems of disks that nodes share with each other, and of the mirrors on them. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from datetime import timedelta

from fencing.label import MemberState
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.copies import copies_of, newest_report, volume_on
from hactl.cluster.problems import NODE_NOT_READY, ClusterScene, absence_among
from hactl.config.local_disks import is_local, local_disks
from hactl.config.storage_orders import ordered_luns, pending_orders
from hactl.problems import Harm, Problem
from hactl.problems.kinds import WARNING, ProblemKind, SeenBy
from hactl.volume.problems import Checks, VolumeScene
from hactl.volume.problems.mirror import BLOCKS_UNREADABLE, LEG_SICK, MIRROR_DEGRADED, is_excused
from hactl.volume.problems.service import NO_BACKUP_NODE

DISK_UNUSABLE = ProblemKind(
    "disk-unusable",
    WARNING,
    "A node cannot read, share or reach a disk.",
    "check that disk and the storage network with `journalctl -k` and `hactl doctor` on {node}",
    "manual/troubleshooting.md#local-disks",
    harm=Harm.LESS_REDUNDANCY,
    excusable=True,
    shares_cause=True,
    seen_by=SeenBy.ALL_NODES,
)


def disk_troubles(wwid: str, facts: ClusterFacts) -> dict[str, str]:
    """Returns why each node cannot export or reach the disk."""
    troubles = ((node, report.disk_troubles) for node, report in facts.working() if report)
    return {node: found[wwid] for node, found in troubles if found.get(wwid)}


def _is_lost(host: str, facts: ClusterFacts) -> bool:
    """The loss of a node explains the errors of its disks."""
    return host in facts.nodes and not facts.nodes[host].alive


def _cause_of_errors(wwid: str, host: str, facts: ClusterFacts) -> Problem | None:
    """A sick leg comes before what the host of the disk reports, because its step can replace the disk."""
    volumes = (each for _, report in facts.working() if report for each in report.volumes.items())
    sick = (LEG_SICK("", volume=name) for name, each in volumes if each.legs and wwid in each.legs.troubles)
    at_host = DISK_UNUSABLE("", node=host) if host in disk_troubles(wwid, facts) else None
    return absence_among([host], facts) or next(sick, at_host)


def disks(scene: ClusterScene) -> Iterator[Problem]:
    facts = scene.facts
    for wwid, disk in local_disks(facts.orders.directives, facts.orders.numbers).items():
        for node, trouble in () if _is_lost(disk.node, facts) else disk_troubles(wwid, facts).items():
            text, cause = f"local disk {wwid}: {trouble}", _cause_of_errors(wwid, disk.node, facts)
            step = _step_if_left_over(wwid, disk.node, scene)
            yield DISK_UNUSABLE(text, step, node=node, planned=disk.node in scene.excused, cause=cause)


def _step_if_left_over(wwid: str, host: str, scene: ClusterScene) -> str:
    """A lost disk stays shared when its volume is forgotten. A volume that no node reports may still need it."""
    facts, report = scene.facts, dict(scene.facts.working()).get(host)
    if report is None or wwid not in (report.lost_disks or ()):
        return ""
    is_unsure = scene.state.missing_volumes or not scene.informed or absence_among(facts.nodes, facts)
    if is_unsure or volume_on(wwid, facts) or wwid in ordered_luns(facts.orders.directives):
        return ""
    return f"no node reports a volume on it; attach it again, or if it is lost, run `hactl disk remove {wwid}`"


def unusable_devices(
    errors: Mapping[str, str], devices: Mapping[str, str], facts: ClusterFacts, excused: Collection[str]
) -> Iterator[Problem]:
    """`errors` are by device of this node, and `devices` by WWID. A host also sees the devices that it shares."""
    shared = local_disks(facts.orders.directives, facts.orders.numbers)
    known = {devices.get(wwid): (wwid, disk.node) for wwid, disk in shared.items()}
    if (own := facts.nodes.get(facts.me)) and own.report:
        known |= {device: (wwid, facts.me) for wwid, device in (own.report.disk_devices or {}).items()}
    for device, why in sorted(errors.items()):
        wwid, host = known.get(device, ("", ""))
        if not _is_lost(host, facts):
            text = f"{device}: {why.removeprefix(f'{device}: ')}"
            yield DISK_UNUSABLE(text, planned=host in excused, cause=_cause_of_errors(wwid, host, facts))


SINGLE_COPY = ProblemKind(
    "single-copy",
    WARNING,
    "Only one leg of a mirror on local disks is complete. This includes the lack of a backup node.",
    "if no copy begins, check the other disk with `hactl disk list` and `hactl doctor`",
    "HactlMirrorDegraded",
    harm=Harm.SINGLE_COPY,
    needs_nodes=True,
    absorbs=NO_BACKUP_NODE,
    follows=(BLOCKS_UNREADABLE, LEG_SICK, MIRROR_DEGRADED),
    shares_cause=True,
)


def single_copy(scene: VolumeScene) -> Iterator[Problem]:
    volume, primary = scene.volume, scene.primary
    if not (only := copies_of(volume.name, scene.cluster.facts).only):
        return
    text, step = f"its data is only on {only}", ""
    if primary is not None and primary.copy is not None:
        targets = (volume.hosts.get(wwid, wwid) for wwid, now in primary.members.items() if now == MemberState.COPYING)
        left_s = primary.copy.left_s
        left = "has begun" if left_s is None else f"takes about {timedelta(seconds=left_s)} more"
        if volume.unreadable:
            left = "cannot finish because of unreadable blocks"
        text = f"{text}; the copy to {', '.join(targets) or 'the other leg'} {left}"
        step = "keep both servers running until the copy has ended"
    if volume.sick_legs or volume.unreadable:
        step = "attend to the disk that is reported with it"
    if volume.is_served and len(newest_report(volume.name, scene.cluster.facts).members) == 1:
        if not volume.change:
            step = f"to mirror it, run `hactl volume add-leg {volume.name} NODE:DEVICE --witness NODE`"
        elif scene.step is None and volume.change.next:  # Its disk was restored.
            step = f"to finish the change of its disks, run `hactl volume move {volume.name}`"
    others = scene.leg_hosts() - {only}
    returning = (node for node, report in scene.reports() if node in others and report.unchecked and not report.ready)
    unready = (NODE_NOT_READY("", node=node, volume=volume.name) for node in returning)
    cause = absence_among(others, scene.cluster.facts) or next(unready, None)
    yield SINGLE_COPY(text, step, planned=is_excused(scene), cause=cause)


def missing_disks(scene: VolumeScene) -> Iterator[Problem]:
    """A restored label may name a disk that is no longer shared. A change can also wait for a missing disk."""
    volume, facts = scene.volume, scene.cluster.facts
    if not volume.is_served or not (states := newest_report(volume.name, facts).members):
        return
    lost = {(node, wwid) for node, report in facts.working() if report for wwid in report.lost_disks or ()}
    order = pending_orders(facts.orders.directives).get(volume.uuid)
    ordered = newest_report(volume.name, facts).ordered
    leaving = set(ordered.layout.leaving if ordered else ())
    if order and order.begin_by_unix_ms:
        leaving.add(order.edit.leaves)
    for wwid in filter(is_local, states):
        host = volume.hosts.get(wwid)
        if (host is None or (host, wwid) in lost) and wwid not in leaving:
            kind, device = ("mirror witness", "") if states[wwid] == MemberState.WITNESS else ("leg", ":DEVICE")
            old = host if host and [*volume.hosts.values()].count(host) == 1 else wwid
            command = f"hactl volume replace-lun {volume.name} {old} {host or 'NODE'}{device}"
            text = f"its {kind} {f'on {host}' if host else wwid} is missing"
            step = f"{'attach it again; if it is lost' if host else 'to replace it'}, run `{command}`"
            yield MIRROR_DEGRADED(text, step, planned=is_excused(scene))


CHECKS = Checks(cluster=(disks,), volume=(single_copy, missing_disks))
