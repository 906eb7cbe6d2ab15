"""The symptoms about the service and the contents of one volume. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from datetime import timedelta

from fs.health.faults import ServiceFault
from fs.mount.thin.schedule import SnapshotSchedule
from hactl.api.status.problems import mirror
from hactl.cluster.members import ClusterFacts, hears_nothing
from hactl.cluster.messages import ORDER_NONE, VolumeReport
from hactl.protocol.phases import VolumePhase
from hactl.protocol.problems import catalogue as kinds
from hactl.protocol.problems.catalogue import CATALOGUE, Symptom
from hactl.protocol.status import MAY_BE_SERVED, NO_BACKUP, VolumeStatus, Wanted, clones_problem
from nodewatch.ipc.view import View

DAY_S = 86400
OLD_S = 2 * DAY_S
_NETWORK = "check the interface, cable and VLAN of the client network on {node}"
_FAULT_STEPS: Mapping[str, str] = {
    ServiceFault.NETWORK: _NETWORK,
    ServiceFault.UNREACHABLE: _NETWORK,
    ServiceFault.SPACE: "give the storage more space",
    ServiceFault.FROZEN: "unless a backup is running, run `fsfreeze --unfreeze /srv/{volume}` on {node}",
    ServiceFault.DISK_WAIT: "look for disk errors with `journalctl -k` on {node}",
}


def placement(volume: VolumeStatus, facts: ClusterFacts, blocked: str) -> Iterator[Symptom]:
    """`blocked` says why the leader does not assign the volume."""
    server, is_started = volume.server or "", volume.wanted == Wanted.STARTED
    if rivals := facts.contested.get(volume.name):
        yield Symptom(kinds.VOLUME_CONTESTED, rivals)
    if blocked:
        yield Symptom(kinds.VOLUME_MOVING if server or not is_started else kinds.VOLUME_DOWN, blocked)
    elif is_started and not server:
        yield Symptom(kinds.VOLUME_DOWN, "no node serves it")
    if not server:
        return
    held = facts.reports_of(volume.name)[server]
    if is_started and not held.why and volume.in_transit:
        text = f"its failover or move is not complete: it is in the phase {held.phase} on {server}"
        yield Symptom(kinds.VOLUME_MOVING, text)
    if (daemon := facts.nodes[server].daemon) != "ok":
        text, step = f"its health is unknown, because hactld on {server} is {daemon}", kinds.DAEMON_DOWN.step
        yield Symptom(kinds.VOLUME_UNKNOWN, text, step.format(node=server), listed=text)
    yield from _clients(server, held)
    if held.lost_the_disk(held.order) and not volume.ready:
        text = "no node reaches its storage, so it stays where it is and resumes when the storage returns"
        yield Symptom(kinds.VOLUME_UNUSABLE, text, "if a LUN is lost permanently, see docs/manual/luns.md")
    if is_started and not volume.ready:
        yield Symptom(kinds.NO_BACKUP_NODE, NO_BACKUP)
    elif is_started and (domain := facts.shared_domain(server, volume.ready[0])):
        text = f"{server} and its backup node {volume.ready[0]} are in the same failure domain: {domain}"
        yield Symptom(kinds.NO_BACKUP_NODE, text)


def _clients(server: str, held: VolumeReport) -> Iterator[Symptom]:
    if (nfs := held.nfs) is None:
        return
    yield from (Symptom(kinds.CLIENTS_CLONED, clones_problem(name), kinds.CLIENTS_CLONED.step) for name in nfs.cloned)
    if nfs.record_unreadable and held.phase == VolumePhase.RECLAIMING:
        text = f"{server} cannot read the record of clients, so the grace period lasts up to {nfs.grace_left_s} s more"
        yield Symptom(kinds.CLIENTS_AWAITED, text, "check its disks with `journalctl -k` there")
    if nfs.none_returned:
        text = f"no awaited client has returned since {server} took over: {', '.join(nfs.none_returned)}"
        yield Symptom(kinds.CLIENTS_AWAITED, text, kinds.CLIENTS_AWAITED.step)


def reported(volume: VolumeStatus, facts: ClusterFacts) -> Iterator[Symptom]:
    """Yields what each reachable node reports about the volume."""
    for node, report in sorted(facts.reports_of(volume.name).items()):
        if not facts.nodes[node].alive or (volume.name in facts.contested and not report.holding):
            continue
        failed = volume.wanted == Wanted.STARTED and not volume.server and report.failed != ORDER_NONE
        halted = report.phase in (VolumePhase.STUCK, VolumePhase.SUSPENDED)
        if halted or (report.why and (failed or node == volume.server or not report.ready)):
            yield _reason(volume, node, report, halted=halted)
        if report.recurring and (report.ready or report.holding):  # During its back-off, `why` has the cause.
            yield Symptom(kinds.FAULT_RECURS, report.recurring, node=node)
        if report.link and report.link.doubt:
            yield Symptom(kinds.CLIENT_LINK_DOUBTFUL, report.link.doubt, node=node)
        if report.degraded:
            text = report.degraded + (f" ({report.copy})" if report.copy else "")
            yield Symptom(kinds.REPORTED, text, node=node, shown=report.causes is None)
        if report.causes is not None:
            yield from mirror.members(volume, node, report)
        for code, text in (report.causes or {}).items():
            kind = CATALOGUE.get(code, kinds.REPORTED)
            is_of_node = kind in (kinds.PATH_LOST, kinds.SERVICE_IMPAIRED, kinds.REPORTED)
            is_explained = kind is kinds.PATH_LOST and _names_only_lost_hosts(text, volume, facts)
            step = report.pool.step if report.pool and kind in (kinds.VOLUME_FULL, kinds.VOLUME_ALMOST_FULL) else ""
            yield Symptom(kind, text, step, node=node if is_of_node else "", listed="", shown=not is_explained)


def _names_only_lost_hosts(text: str, volume: VolumeStatus, facts: ClusterFacts) -> bool:
    """No cable would bring back the local disk of a node that is down."""
    hosts = [facts.nodes.get(disk.node or "") for disk in volume.disks if disk.wwid in text]
    return bool(hosts) and all(host is not None and not host.alive for host in hosts)


def _reason(volume: VolumeStatus, node: str, report: VolumeReport, *, halted: bool) -> Symptom:
    text = report.why or report.phase
    if node != volume.server:
        return Symptom(kinds.NODE_NOT_READY, text, node=node)
    if halted or report.fault:
        step = _FAULT_STEPS.get(report.fault, "").format(node=node, volume=volume.name)
        return Symptom(kinds.VOLUME_UNUSABLE, text, step, node=node, listed=text)
    if not volume.is_served:
        return Symptom(kinds.VOLUME_MOVING, text, node=node)
    return Symptom(kinds.REPORTED, text, node=node, shown=report.causes is None)


def doubts(
    volume: VolumeStatus, view: View, catching_up: Collection[str], *, view_is_current: bool, informed: bool
) -> Iterator[Symptom]:
    """Yields what follows from the state of the cluster, or from what this node has missed."""
    server, is_led, lack = volume.server, view.quorum and view.leader, f"{view.me} lacks current reports of other nodes"
    if volume.wanted == Wanted.STARTED and volume.ready and not is_led:
        yield Symptom(kinds.NO_BACKUP_NODE, "it cannot fail over until a leader is elected")
    if server and (server in catching_up or view.nodes[server].messages_delayed):
        yield Symptom(kinds.VOLUME_UNKNOWN, f"its state may be outdated, because reports of {server} were missed")
    if server and hears_nothing(view.nodes[server]):
        text = f"its state may be outdated, because {server} receives no heartbeats from {view.me}"
        yield Symptom(kinds.VOLUME_UNKNOWN, text)
    if not view_is_current:
        text = f"its state is unknown, because {view.me} has no current view of the cluster"
        yield Symptom(kinds.VOLUME_UNKNOWN, text)
    if volume.wanted == Wanted.STOPPED and not (informed and is_led):
        yield Symptom(kinds.VOLUME_UNKNOWN, f"it may have been started, because {lack}")
    if volume.awaits_reports:
        yield Symptom(kinds.VOLUME_UNKNOWN, f"{MAY_BE_SERVED}, because {lack}")


def ages(volume: VolumeStatus, report: VolumeReport, now_unix_s: int) -> Iterator[Symptom]:
    """Yields the symptoms about snapshots and backups. `report` is that of the primary."""

    def since(kind: kinds.ProblemKind, text: str, unix_s: int | None) -> Symptom:
        return Symptom(kind, text, listed="", since_unix_s=unix_s)

    pool = report.pool
    if pool and (pool.warning or pool.history_warning):
        kind = kinds.SNAPSHOT_SPACE_LOW if pool.warning else kinds.SNAPSHOTS_EVICTED
        yield Symptom(kind, pool.warning or pool.history_warning, pool.step, listed="")
    elif pool and not pool.is_exhausted and pool.evicted_unix_s and 0 <= now_unix_s - pool.evicted_unix_s < DAY_S:
        text = "snapshots were removed for lack of space in the last 24 hours"
        yield since(kinds.SNAPSHOTS_EVICTED, text, pool.evicted_unix_s)
    limit_s = _snapshot_limit_s(volume.snapshot_schedule)
    if limit_s and (age_s := volume.snapshot_age_s or 0) > limit_s:
        text = f"its newest snapshot is {timedelta(seconds=age_s).days} days old"
        yield since(kinds.SNAPSHOT_OLD, text, report.snapshot_unix_s + limit_s)
    for job, unix_s in volume.backups.items():
        if unix_s and now_unix_s - unix_s > OLD_S:
            text = f"its {job} backup has not succeeded for {(now_unix_s - unix_s) // DAY_S} days"
            yield since(kinds.BACKUP_OLD, text, unix_s + OLD_S)
        elif not unix_s and report.causes is None:  # A newer primary knows whether the first run is in progress.
            yield since(kinds.BACKUP_OLD, f"its {job} backup has never succeeded", None)


def _snapshot_limit_s(schedule: str | None) -> int | None:
    """A timer takes classic snapshots, which have no schedule."""
    if schedule is None:
        return OLD_S
    try:
        interval_s = SnapshotSchedule.parse(schedule).interval_s
    except ValueError:  # A newer release has set it.
        return None
    return interval_s and max(OLD_S, 2 * interval_s)
