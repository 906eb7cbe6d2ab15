"""What `hactl status` shows, as data. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from datetime import timedelta

from fencing.label import MemberState
from fs.health.faults import ServiceFault
from fs.model import DEFAULT_VERSIONS
from fs.nfs import grace
from fs.nfs.clients import printable
from hactl.api.storage_status.disks import disk_rows, lun_change, pending_step, remedies
from hactl.api.storage_status.legs import with_legs
from hactl.cluster import placement
from hactl.cluster.explain import count_votes
from hactl.cluster.members import ClusterFacts, hears_nothing, node_reasons
from hactl.cluster.messages import ORDER_NONE, ClientCounts, VolumeReport
from hactl.cluster.placement import PlacementPlan
from hactl.cluster.placement.copies import Copies, copies_of
from hactl.config.settings import Config
from hactl.protocol.codec import convert
from hactl.protocol.phases import VolumePhase
from hactl.protocol.status import (
    CLONES_REMEDY,
    MAY_BE_SERVED,
    NO_BACKUP,
    ONE_COPY,
    UNREACHABLE,
    ClusterStatus,
    ConfigProgress,
    CopyStatus,
    MemberStatus,
    MissingVolume,
    NfsStatus,
    NodeStanding,
    PoolStatus,
    VolumeState,
    VolumeStatus,
    Wanted,
    clones_problem,
    votes_problem,
)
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
    problems: list[str],
    view_is_current: bool = True,
    catching_up: Collection[str] = (),
    missing: Mapping[str, str] | None = None,
) -> ClusterStatus:
    """The whole cluster as this node sees it. Only the leader knows `plan`. `missing` has the UUID of each started
    volume that no node reports."""
    missing = missing or {}
    informed = view_is_current and all(report is not None for _, report in facts.working())
    problems = [*(_missing(volume, informed=informed) for volume in missing), *problems]
    problems += [f"local disk {row.wwid}: {problem}" for row in disk_rows(facts) for problem in row.problems]
    if not view.quorum:
        problems = ["no quorum: this node cannot reach a majority of the nodes, so it cannot serve volumes", *problems]
    elif view.leader is None:
        problems = ["no leader is elected yet: until then no node can take over a volume", *problems]
    plan = plan or placement.begin(view.term, facts)
    if not view_is_current:
        problems = [f"hactl-nodewatch on {view.me} has stalled; see `systemctl status hactl-nodewatch`", *problems]
    volumes = []
    for name in facts.volumes():
        volume = _volume(name, facts, plan)
        doubts = _doubts(volume, view, catching_up, view_is_current=view_is_current, informed=informed)
        volumes.append(replace(volume, problems=(*volume.problems, *doubts)))
    votes = count_votes(view, config.cluster)
    state = ClusterStatus(
        cluster=config.cluster.name,
        me=view.me,
        leader=view.leader,
        term=view.term,
        quorum=view.quorum,
        nodes=tuple(
            _node(name, number, view.nodes[name], facts, fenced.get(name), name in votes.cannot_vote)
            for name, number in sorted(config.numbers.items(), key=lambda item: item[1])
            if name in view.nodes  # node watch may not have the newest configuration yet
        ),
        non_voters=tuple(sorted(config.cluster.non_voters)),
        spare_votes=votes.left - votes.needed,
        volumes=tuple(volumes),
        missing_volumes=tuple(MissingVolume(name=name, uuid=uuid) for name, uuid in missing.items()),
        problems=tuple(problems),
        lease_left_ms=view.lease_left_ms,
        config=progress,
        watchdog=view.watchdog,
    )
    return replace(state, problems=(*problems, *_state_directory_problems(state)))


def _state_directory_problems(state: ClusterStatus) -> Iterator[str]:
    """The state check of this node reports its own full directory."""
    if problem := votes_problem(state):
        yield problem
    if full := [node.name for node in state.nodes if node.state_full and node.name != state.me]:
        yield f"/var/lib/hactl is full on {', '.join(full)}: votes and epochs are still stored, but no other state"


def _doubts(
    volume: VolumeStatus, view: View, catching_up: Collection[str], *, view_is_current: bool, informed: bool
) -> Iterator[str]:
    """The problems of a volume that follow from the state of the cluster, or from what this node has missed."""
    if volume.wanted == Wanted.STARTED and volume.ready and not (view.quorum and view.leader):
        yield "it cannot fail over until a leader is elected"
    if volume.server and (volume.server in catching_up or view.nodes[volume.server].messages_delayed):
        yield f"its state may be outdated, because reports of {volume.server} were missed"
    if volume.server and hears_nothing(view.nodes[volume.server]):
        yield f"its state may be outdated, because {volume.server} receives no heartbeats from {view.me}"
    if not view_is_current:
        yield f"its state is unknown, because {view.me} has no current view of the cluster"
    if volume.wanted == Wanted.STOPPED and not (informed and view.quorum and view.leader):
        yield f"it may have been started, because {view.me} lacks current reports of other nodes"
    if volume.state == VolumeState.DOWN and view_is_current and not informed:
        yield f"{MAY_BE_SERVED}, because {view.me} lacks current reports of other nodes"


def _missing(volume: str, *, informed: bool) -> str:
    if not informed:
        return f"volume {volume}: its state is unknown, because not all nodes have reported yet"
    return (
        f"volume {volume}: it was started, but no node reports its disks; check the storage, "
        f"or run `hactl volume remove {volume}` if they are gone permanently"
    )


def _node(
    name: str,
    number: int,
    view: NodeView,
    facts: ClusterFacts,
    fenced: Mapping[str, str] | None,
    cannot_vote: bool,
) -> MemberStatus:
    """`facts` omits a node that only votes. It has no hactld, and is ready when it is reachable."""
    alive, member, excluded = view.state == "alive", facts.nodes.get(name), name in facts.orders.fenced
    reasons, report = [] if alive else [UNREACHABLE], None
    if member is not None:  # The revocation of a fenced node does not end as `node_reasons` would say.
        reasons, report = node_reasons(replace(member, revoked=False) if excluded else member), member.report
    if excluded:
        reasons.append(f"an administrator fenced it, so it serves nothing until `hactl unfence {name}`")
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
        reasons=tuple(reasons),
        evidence=view.why,
        links=tuple(link.state for link in view.links),
        config_version=view.config_version,
        fenced=fenced,
        drained=name in facts.orders.drained,
        standby=alive and report is not None and report.standby,
        cannot_vote=cannot_vote,
        state_full=alive and report is not None and report.state_full,
        excluded=excluded,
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


def _volume(volume: str, facts: ClusterFacts, plan: PlacementPlan) -> VolumeStatus:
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
    problems = _problems(volume, facts, wanted, server, fit, plan.blocked.get(volume, ""))
    if copies.only:
        problems.append(_single_copy(copies, report))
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
        nfs_versions=label.nfs_versions or DEFAULT_VERSIONS,
        grace_s_max=grace.longest_s(label.grace_s),
        owner=label.owner or None,
        snapshot_age_s=_age_s(report, facts) if report is not None else None,
        snapshots=convert(PoolStatus, report.pool) if report and report.pool else None,
        backups=dict(report.backups or {}) if report else {},
        replay_ms=report.replay_ms if report is not None else None,
        storage_pause_s=report.patience_s if report is not None else None,
        nfs=_clients(report.nfs) if report is not None and report.nfs is not None else None,
        mirror=dict(report.mirror) if report is not None else {},
        hosts=copies.hosts,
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
        problems=tuple(problems),
    )
    status = replace(status, problems=(*problems, *remedies(status, facts, step)))
    return with_legs(status, report.legs if report is not None else None, facts)


def _single_copy(copies: Copies, server: VolumeReport | None) -> str:
    what = f"{ONE_COPY} {copies.only}"
    if server is None or server.copy is None:
        return what
    copying = (copies.hosts.get(wwid, wwid) for wwid, state in server.members.items() if state == MemberState.COPYING)
    left = "has begun" if server.copy.left_s is None else f"takes about {timedelta(seconds=server.copy.left_s)} more"
    if server.legs and server.legs.unreadable:
        left = "cannot finish because of unreadable blocks"
    return f"{what}; the copy to {', '.join(copying) or 'the other leg'} {left}"


def _clients(counts: ClientCounts) -> NfsStatus:
    """A primary of release 0.1.0 reports the names as the clients sent them."""
    return convert(NfsStatus, counts, awaited=tuple(map(printable, counts.awaited)))


def _age_s(report: VolumeReport, facts: ClusterFacts) -> int | None:
    """Of its newest snapshot."""
    return max(0, facts.now_unix_ms // 1000 - report.snapshot_unix_s) if report.snapshot_unix_s else None


def _in_transit(report: VolumeReport) -> bool:
    """The volume is being started or released. A start ends when the new primary has counted its clients and has
    checked its service."""
    if report.unchecked or (report.phase == VolumePhase.RECLAIMING and report.nfs is None):
        return True
    return report.phase == VolumePhase.LEAVING or report.phase not in STATES


def _problems(volume: str, facts: ClusterFacts, wanted: str, server: str, fit: list[str], blocked: str) -> list[str]:
    rivals = facts.contested.get(volume)
    problems = [text for text in (rivals, blocked) if text]
    others = [name for name in fit if name != server]
    if wanted == Wanted.STARTED and not server and not blocked:
        problems.append("no node serves it")
    held = facts.reports_of(volume).get(server)
    if wanted == Wanted.STARTED and held is not None and not held.why and _in_transit(held):
        problems.append(f"its failover or move is not complete: it is in the phase {held.phase} on {server}")
    if server and facts.nodes[server].daemon != "ok":
        problems.append(f"its health is unknown, because hactld on {server} is {facts.nodes[server].daemon}")
    if held is not None and held.nfs is not None:
        problems += [f"{clones_problem(client)}; {CLONES_REMEDY}" for client in held.nfs.cloned]
        if held.nfs.record_unreadable and held.phase == VolumePhase.RECLAIMING:
            problems.append(
                f"{server} cannot read the record of clients, so the grace period lasts up to "
                f"{held.nfs.grace_left_s} s more; check its disks with `journalctl -k` there"
            )
        if held.nfs.none_returned:
            problems.append(
                f"no awaited client has returned since {server} took over: {', '.join(held.nfs.none_returned)}; "
                "check that they are running and can reach the floating IP"
            )
    if held is not None and held.lost_the_disk(held.order) and not others:
        problems.append(
            "no node reaches its storage, so it stays where it is and resumes when the storage returns; "
            "if a LUN is lost permanently, see docs/manual/luns.md"
        )
    if wanted == Wanted.STARTED and server and not others:
        problems.append(NO_BACKUP)
    elif wanted == Wanted.STARTED and server and (domain := facts.shared_domain(server, others[0])):
        problems.append(f"{server} and its backup node {others[0]} are in the same failure domain: {domain}")
    for name, report in sorted(facts.reports_of(volume).items()):
        if not facts.nodes[name].alive or (rivals and not report.holding):
            continue
        failed = wanted == Wanted.STARTED and not server and report.failed != ORDER_NONE
        halted = report.phase in (VolumePhase.STUCK, VolumePhase.SUSPENDED)
        if halted or (report.why and (failed or name == server or not report.ready)):
            problems.append(f"{name}: {report.why or report.phase}")
        if report.recurring and (report.ready or report.holding):  # During its back-off, `why` has the cause.
            problems.append(f"{name}: {report.recurring}")
        if report.link and report.link.doubt:
            problems.append(f"{name}: {report.link.doubt}")
        if report.degraded:
            problems.append(f"{name}: {report.degraded}" + (f" ({report.copy})" if report.copy else ""))
    return problems
