"""What `hactl status` shows, as data. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain

from fs.health.faults import ServiceFault
from fs.model import DEFAULT_VERSIONS
from fs.nfs import grace
from hactl.api.status.disks import disk_names, lun_change, pending_step
from hactl.api.status.legs import mirror_disks, with_legs
from hactl.api.status.orders import excused
from hactl.api.status.problems import with_problems
from hactl.cluster import placement
from hactl.cluster.explain import count_votes
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import VolumeReport
from hactl.cluster.placement import PlacementPlan
from hactl.cluster.placement.copies import copies_of, newest_report
from hactl.cluster.problems import ClusterScene, readiness, reason
from hactl.config.settings import Config
from hactl.problems import Problem
from hactl.protocol.codec import convert
from hactl.protocol.phases import VolumePhase
from hactl.protocol.status import (
    ClusterStatus,
    ConfigProgress,
    CopyStatus,
    MaintenanceStatus,
    MemberStatus,
    MissingVolume,
    NfsStatus,
    NodeStanding,
    PoolStatus,
    SpaceStatus,
    VolumeState,
    VolumeStatus,
    Wanted,
    WitnessStatus,
)
from hactl.volume.changes.next_step import ChangeStep
from hactl.volume.problems import VolumeScene
from nodewatch.ipc.view import NodeView, View

STATES: Mapping[str, VolumeState] = {
    VolumePhase.SERVING: VolumeState.SERVING,
    VolumePhase.RECLAIMING: VolumeState.RECLAIMING,
    VolumePhase.SUSPENDED: VolumeState.SUSPENDED,
    VolumePhase.LEAVING: VolumeState.LEAVING,
    VolumePhase.STUCK: VolumeState.STUCK,
}
"""The state of a volume, by its phase on the primary. All other phases are steps of `STARTING`."""


def cluster_status(
    config: Config,
    view: View,
    facts: ClusterFacts,
    *,
    plan: PlacementPlan | None,
    fenced: Mapping[str, Mapping[str, str]],
    progress: ConfigProgress,
    problems: Iterable[Problem],
    view_is_current: bool = True,
    catching_up: Collection[str] = (),
    missing: Mapping[str, str] | None = None,
    maintenance: MaintenanceStatus | None = None,
    witness: WitnessStatus | None = None,
    devices: Mapping[str, str] | None = None,
) -> ClusterStatus:
    """The whole cluster as this node sees it. Only the leader knows `plan`, and only this node knows `problems`.
    `missing` has the UUID of each started volume that no node reports, and `devices` this node's disks by WWID."""
    missing, plan = missing or {}, plan or placement.begin(view.term, facts)
    informed = view_is_current and all(report is not None for _, report in facts.working())
    has_all_reports = informed or not view_is_current
    volumes = [volume_status(name, facts, plan, has_all_reports=has_all_reports) for name in facts.volumes()]
    votes = count_votes(view, config.cluster)
    numbers = sorted((number, name) for name, number in config.numbers.items() if name in view.nodes)  # It may lag.
    reasons = {name: readiness(name, view.nodes[name], facts) for _, name in numbers}
    state = ClusterStatus(
        cluster=config.cluster.name,
        me=view.me,
        leader=view.leader,
        term=view.term,
        quorum=view.quorum,
        nodes=tuple(
            _node(name, number, view.nodes[name], facts, fenced.get(name), name in votes.cannot_vote, reasons[name])
            for number, name in numbers
        ),
        non_voters=tuple(sorted(config.cluster.non_voters)),
        spare_votes=votes.left - votes.needed,
        volumes=tuple(volume for volume, *_ in volumes),
        missing_volumes=tuple(MissingVolume(name=name, uuid=uuid) for name, uuid in missing.items()),
        problems=(),
        maintenance=maintenance,
        witness=witness,
        lease_left_ms=view.lease_left_ms,
        config=progress,
        watchdog=view.watchdog,
    )
    scene = ClusterScene(
        state=state,
        facts=facts,
        view=view,
        view_is_current=view_is_current,
        informed=informed,
        catching_up=catching_up,
        excused=excused(facts),
    )
    scenes = [
        VolumeScene(cluster=scene, volume=volume, primary=primary, blocked=plan.blocked.get(volume.name, ""), step=step)
        for volume, primary, step in volumes
    ]
    names = {wwid: f"{view.me}:{device}" for wwid, device in (devices or {}).items()} | disk_names(facts)
    return with_problems(scene, scenes, of_nodes=chain(*reasons.values()), own=problems, names=names)


def _node(
    name: str,
    number: int,
    view: NodeView,
    facts: ClusterFacts,
    fenced: Mapping[str, str] | None,
    cannot_vote: bool,
    reasons: Sequence[Problem],
) -> MemberStatus:
    alive, member = view.state == "alive", facts.nodes.get(name)
    report = member.report if member else None
    return MemberStatus(
        name=name,
        number=number,
        state=NodeStanding.REVOKED if view.revoked else NodeStanding.ALIVE if alive else NodeStanding.OVERDUE,
        daemon="only votes" if member is None else view.daemon,
        votes_only=member is None,
        unfit=report.unfit if report else "",
        version=report.version if report else "",
        label_format=report.label_format if report else 0,
        ready=not reasons,
        reasons=tuple(map(reason, reasons)),
        reachable=alive,
        evidence=view.why,
        links=tuple(link.state for link in view.links),
        config_version=view.config_version,
        fenced=fenced,
        drained=name in facts.orders.drained,
        standby=alive and report is not None and report.standby,
        cannot_vote=cannot_vote,
        state_full=alive and report is not None and report.state_full,
        excluded=name in facts.orders.fenced,
        has_own_problems=alive and report is not None and report.has_own_problems,
    )


def _server(volume: str, facts: ClusterFacts) -> tuple[str, VolumeReport | None]:
    """The holder of the volume that may serve it and follows the newest assignment."""
    held = [
        (report.may_serve, report.order, name, report)
        for name, report in facts.reports_of(volume).items()
        if report.holding and facts.nodes[name].alive and not facts.nodes[name].revoked
    ]
    if not held:
        return "", None
    *_, name, report = max(held, key=lambda each: each[:3])
    return name, report


def volume_status(
    volume: str, facts: ClusterFacts, plan: PlacementPlan, *, has_all_reports: bool = True
) -> tuple[VolumeStatus, VolumeReport | None, ChangeStep | None]:
    """Returns the status without its problems, the report of the primary, and the next step of a change of LUNs."""
    label = facts.latest(volume)
    server, report = _server(volume, facts)
    wanted = facts.wanted(volume)
    if report is not None:
        state = STATES.get(report.phase, VolumeState.STARTING)
        if state is VolumeState.STARTING and report.fault == ServiceFault.NETWORK:
            state = VolumeState.SUSPENDED
    else:
        state = VolumeState.STOPPED if wanted == Wanted.STOPPED else VolumeState.DOWN
    fit = placement.candidates(plan, volume, facts)
    reports, copies = sorted(facts.reports_of(volume).items()), copies_of(volume, facts)
    step = pending_step(volume, facts, fit) if wanted == Wanted.STARTED else None
    status = convert(
        VolumeStatus,
        label,
        name=volume,
        state=state,
        server=server or None,
        fault=report.fault or None if report is not None else None,
        in_transit=report is not None and _in_transit(report),
        move_due=report is not None and report.move_due,
        move_awaits=report.move_awaits if report is not None else (),
        key=f"0x{report.key:016x}" if report and report.key else None,
        next=next((name for name in fit if name != server), None),
        ready=tuple(name for name in fit if name != server),
        wanted=wanted,
        uuid=(report or label).uuid,
        label_format=max(each.label_format for each in facts.reports_of(volume).values()),
        nfs_versions=label.nfs_versions or DEFAULT_VERSIONS,
        grace_s_max=grace.longest_s(label.grace_s),
        owner=label.owner or None,
        snapshot_age_s=_age_s(report, facts) if report is not None else None,
        snapshots=convert(PoolStatus, report.pool) if report and report.pool else None,
        space=convert(SpaceStatus, report.space) if report and report.space else None,
        backups=dict(report.backups or {}) if report else {},
        backup_limits_s=report.backup_limits_s if report else {},
        replay_ms=report.replay_ms if report is not None else None,
        storage_pause_s=report.patience_s if report is not None else None,
        nfs=convert(NfsStatus, report.nfs) if report is not None and report.nfs is not None else None,
        mirror=dict(report.mirror) if report is not None else {},
        hosts=copies.hosts,
        disks=mirror_disks(report.mirror if report else {}, newest_report(volume, facts).members, copies.hosts, facts),
        data_on=copies.complete,
        needs=copies.needed,
        copy=convert(CopyStatus, report.copy) if report is not None and report.copy is not None else None,
        leg_deadline_s=None,
        sick_legs=(),
        unreadable=(),
        comparison=None,
        devices={node: each.device for node, each in reports if each.device},
        change=lun_change(report, facts.reports_of(volume), fit, step),
        phases={node: each.phase for node, each in reports},
        awaits_reports=state is VolumeState.DOWN and (not has_all_reports or _may_serve_unreported(label.owner, facts)),
        problems=(),
    )
    return with_legs(status, report.legs, facts) if report and report.legs else status, report, step


def _may_serve_unreported(name: str, facts: ClusterFacts) -> bool:
    node = facts.nodes.get(name)
    return node is not None and node.alive and node.serves_unattended and not node.revoked and node.report is None


def _age_s(report: VolumeReport, facts: ClusterFacts) -> int | None:
    """Of its newest snapshot."""
    return max(0, facts.now_unix_ms // 1000 - report.snapshot_unix_s) if report.snapshot_unix_s else None


def _in_transit(report: VolumeReport) -> bool:
    """The volume is being started or released. A start ends when the new primary has counted its clients and has
    checked its service."""
    if report.unchecked or (report.phase == VolumePhase.RECLAIMING and report.nfs is None):
        return True
    return report.phase == VolumePhase.LEAVING or report.phase not in STATES
