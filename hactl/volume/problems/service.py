"""The problems of the service of one volume, as they follow from the reports of all nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from fs.health.faults import ServiceFault
from hactl.cluster.members import hears_nothing
from hactl.cluster.messages import ORDER_NONE, VolumeReport
from hactl.cluster.problems import (
    DAEMON_DOWN,
    NO_LEADER,
    NO_QUORUM,
    NODE_NOT_READY,
    REPORTS_OUTDATED,
    STATES_PAGE,
    VOLUME_MOVING,
    ClusterScene,
    absence_among,
    obstacle_among,
)
from hactl.config.storage_orders import ordered_moves
from hactl.problems import Harm, Problem
from hactl.problems.kinds import CRITICAL, SEE_VOLUME_LOG, WARNING, ProblemKind, SeenBy, kind_by_code
from hactl.protocol.phases import VolumePhase
from hactl.protocol.status import CLONES_REMEDY, VolumeState, Wanted, clones_problem
from hactl.volume.changes.next_step import Await, settings_step
from hactl.volume.problems import Checks, VolumeScene

_EXPLAIN = "if this lasts, run `hactl explain {volume}`, which says why each node cannot take it"
_NETWORK = "check the interface, cable and VLAN of the client network on {node}"
_FAULT_STEPS: Mapping[str, str] = {
    ServiceFault.NETWORK: _NETWORK,
    ServiceFault.UNREACHABLE: _NETWORK,
    ServiceFault.SPACE: "give the storage more space",
    ServiceFault.FROZEN: "unless a backup is running, run `fsfreeze --unfreeze /srv/{volume}` on {node}",
    ServiceFault.DISK_WAIT: "look for disk errors with `journalctl -k` on {node}",
}

VOLUME_CONTESTED = ProblemKind(
    "volume-contested",
    WARNING,
    "Several volumes have the same name.",
    "keep only one of them visible to the nodes",
    "manual/disaster-recovery.md#import-a-copy",
    harm=Harm.NO_FAILOVER,
    seen_by=SeenBy.ALL_NODES,
)
VOLUME_DOWN = ProblemKind(
    "volume-down",
    CRITICAL,
    "No node serves a started volume.",
    _EXPLAIN,
    "HactlVolumeDown",
    needs_nodes=True,
    absorbs=NODE_NOT_READY,
    follows=(NO_QUORUM, VOLUME_CONTESTED, NODE_NOT_READY, NO_LEADER),
)
VOLUME_UNUSABLE = ProblemKind(
    "volume-unusable",
    CRITICAL,
    "A fault on the primary keeps clients from using a volume.",
    SEE_VOLUME_LOG,
    "HactlVolumeUnusable",
    follows=(NO_QUORUM,),
    seen_by=SeenBy.PRIMARY,
)
VOLUME_UNKNOWN = ProblemKind(
    "volume-unknown",
    WARNING,
    "This node lacks current reports about a volume.",
    "wait a few seconds; if this lasts, run `hactl node list`, and check the heartbeat links",
    STATES_PAGE,
    harm=Harm.UNKNOWN,
    follows=(NO_QUORUM, NO_LEADER),
    shares_cause=True,
)


def missing_volumes(scene: ClusterScene) -> Iterator[Problem]:
    """A node that has not reported may have the disks, and a running one may even serve them."""
    facts, text = scene.facts, "it was started, but no node reports its disks"
    if not (names := [volume.name for volume in scene.state.missing_volumes]):
        return
    silent, lost = _silent_node(scene), absence_among(facts.nodes, facts)
    for name in names:
        if silent or not scene.informed:
            doubt = "its state is unknown, because not all nodes have reported yet"
            yield VOLUME_UNKNOWN(doubt, _step_of(silent) if silent else "", volume=name, cause=silent)
        elif lost:
            yield VOLUME_DOWN(text, volume=name, cause=lost)
        else:
            step = f"check the storage; only if the disks are gone permanently, run `hactl volume remove {name}`"
            yield VOLUME_DOWN(text, step, volume=name)


def _silent_node(scene: ClusterScene) -> Problem | None:
    """Returns the problem of a running node that has not reported all its disks."""
    return absence_among((name for name, node in scene.facts.nodes.items() if node.alive), scene.facts)


def _step_of(obstacle: Problem) -> str:
    """Returns the step of a node's problem in words that also fit under the name of a volume."""
    (node,) = obstacle.nodes
    return f"for {node}, {obstacle.step}" if obstacle.step else kind_by_code(obstacle.code).step.format(node=node)


def placement(scene: VolumeScene) -> Iterator[Problem]:
    volume, held, facts = scene.volume, scene.primary, scene.cluster.facts
    server, is_started = volume.server, volume.wanted == Wanted.STARTED
    if rivals := facts.contested.get(volume.name):
        yield VOLUME_CONTESTED(rivals)
    if is_started and not server:
        cause = absence_among([volume.owner or "", *volume.hosts.values()], facts) or _idle_obstacle(scene)
        yield VOLUME_DOWN(scene.blocked or "no node serves it", _way_back(scene), cause=cause)
    elif scene.blocked:
        yield VOLUME_MOVING(scene.blocked)
    if not server or held is None:
        return
    is_explained = held.why or any(problem.code == VOLUME_MOVING.code for problem in held.problems)
    if is_started and volume.in_transit and not is_explained:
        yield VOLUME_MOVING(f"its failover or move is not complete: it is in the phase {held.phase} on {server}")
    if (daemon := facts.nodes[server].daemon) != "ok":
        text = f"its health is unknown, because hactld on {server} is {daemon}"
        yield VOLUME_UNKNOWN(text, DAEMON_DOWN.step.format(node=server), cause=obstacle_among([server], facts))
    if held.lost_the_disk(held.order) and not volume.ready:
        text = "no node reaches its storage, so it stays where it is and resumes when the storage returns"
        step = _way_back(scene) or "if a LUN is lost permanently, see docs/manual/luns.md"
        yield VOLUME_UNUSABLE(text, step, cause=absence_among(volume.hosts.values(), facts))


def _idle_obstacle(scene: VolumeScene) -> Problem | None:
    """Returns why a running node that could otherwise serve the volume does not, such as a drain."""
    volume, facts = scene.volume, scene.cluster.facts
    able = (name for name in facts.nodes if volume.is_meant_for(name) or name in volume.data_on)
    return None if volume.ready else obstacle_among((name for name in able if facts.nodes[name].alive), facts)


def _way_back(scene: VolumeScene) -> str:
    """Returns the commands without which a volume may stay down.

    A recovery can lose data. It is therefore the last step, and none at all while a running node is kept from serving,
    another volume has the name, or the cluster has no leader."""
    volume, state, facts = scene.volume, scene.cluster.state, scene.cluster.facts
    if volume.ready or volume.state not in (VolumeState.DOWN, VolumeState.SUSPENDED):
        return ""
    is_down, steps = volume.state == VolumeState.DOWN, []
    dead = [name for name, node in sorted(facts.nodes.items()) if not node.alive]
    hosts = [name for name in dead if name in volume.hosts.values()]
    if needed := [name for name in dead if name in hosts or (is_down and volume.is_meant_for(name))]:
        steps.append(f"start {' and '.join(needed)}")
    if hosts:
        steps.append(f"after a new installation, run `hactl node reinstall {' '.join(hosts)}`")
    seeing = sorted(node for node, report in facts.working() if report and node in volume.devices)
    if is_down and (obstacle := _idle_obstacle(scene)):
        steps.append(_step_of(obstacle))
    elif is_down and seeing and state.quorum and state.leader and volume.name not in facts.contested:
        when = "only if that is impossible or does not help" if steps else "if it does not return automatically"
        steps.append(f"{when}, run `hactl volume recover {volume.name}` on {seeing[0]}")
    return "; ".join(steps)


CLIENTS_CLONED = ProblemKind(
    "clients-cloned",
    CRITICAL,
    "Several hosts use one NFS client identity, and destroy each other's locks.",
    CLONES_REMEDY,
    "manual/clients.md#cloned-clients",
    found_within_s=600,
)
CLIENTS_AWAITED = ProblemKind(
    "clients-awaited",
    WARNING,
    "After a failover, no known client has returned, or the record of clients cannot be read.",
    "check that they are running and can reach the floating IP",
    "manual/clients.md#clients-after-a-failover",
)


def clients(scene: VolumeScene) -> Iterator[Problem]:
    server, held = scene.volume.server, scene.primary
    if held is None or (nfs := held.nfs) is None:
        return
    yield from (CLIENTS_CLONED(clones_problem(name), CLIENTS_CLONED.step) for name in nfs.cloned)
    if nfs.record_unreadable and held.phase == VolumePhase.RECLAIMING:
        text = f"{server} cannot read the record of clients, so the grace period lasts up to {nfs.grace_left_s} s more"
        yield CLIENTS_AWAITED(text, "check its disks with `journalctl -k` there")
    if nfs.none_returned:
        text = f"no awaited client has returned since {server} took over: {', '.join(nfs.none_returned)}"
        yield CLIENTS_AWAITED(text, CLIENTS_AWAITED.step)


NO_BACKUP_NODE = ProblemKind(
    "no-backup-node",
    WARNING,
    "No other node could take a volume over, or only one in the same failure domain.",
    _EXPLAIN,
    "HactlNoBackup",
    harm=Harm.NO_FAILOVER,
    needs_nodes=True,
    follows=(NO_QUORUM, VOLUME_CONTESTED, NODE_NOT_READY, NO_LEADER, VOLUME_MOVING),
    hidden_by=("single-copy",),
)


def backup_nodes(scene: VolumeScene) -> Iterator[Problem]:
    volume, cluster = scene.volume, scene.cluster
    if volume.wanted != Wanted.STARTED:
        return
    others = [row.name for row in cluster.state.nodes if row.name != volume.server and volume.is_meant_for(row.name)]
    # An excused host that sees no disk yet is not among `others`.
    planned = cluster.excuses(others or [host for host in volume.hosts.values() if host in cluster.excused])
    if volume.server and not volume.ready:
        cause = obstacle_among(others, cluster.facts) or absence_among(scene.leg_hosts(), cluster.facts)
        yield NO_BACKUP_NODE("no other node could take it now", planned=planned, cause=cause)
    elif volume.server and (domain := cluster.facts.shared_domain(volume.server, volume.ready[0])):
        text = f"{volume.server} and its backup node {volume.ready[0]} are in the same failure domain: {domain}"
        yield NO_BACKUP_NODE(text, planned=planned)
    if volume.ready and not (cluster.state.quorum and cluster.state.leader):
        yield NO_BACKUP_NODE("it cannot fail over until a leader is elected", planned=planned)


FAULT_RECURS = ProblemKind(
    "fault-recurs",
    WARNING,
    "A volume keeps failing on one node, or keeps needing repairs there.",
    "run `journalctl -t hactld -g fault=` on {node}, and remove the cause",
    "HactlVolumeRepaired",
)
CLIENT_LINK_DOUBTFUL = ProblemKind(
    "client-link-doubtful",
    WARNING,
    "One of the nodes may be cut off from the clients.",
    "check the interface, cable and VLAN of the client network on each node",
    "manual/monitoring.md#the-link-test",
    harm=Harm.LESS_REDUNDANCY,
    shares_cause=True,
    seen_by=SeenBy.ALL_NODES,
)


def nodes(scene: VolumeScene) -> Iterator[Problem]:
    """Yields what each reachable node reports about its ability to serve the volume."""
    volume = scene.volume
    for node, report in scene.reports():
        failed = volume.wanted == Wanted.STARTED and not volume.server and report.failed != ORDER_NONE
        halted = report.phase in (VolumePhase.STUCK, VolumePhase.SUSPENDED)
        if halted or (report.why and (failed or node == volume.server or not report.ready)):
            yield _reason(scene, node, report, halted=halted)
        if report.recurring and (report.ready or report.holding):  # During its back-off, `why` has the cause.
            yield FAULT_RECURS(report.recurring, node=node)
        if report.link and report.link.doubt:
            yield CLIENT_LINK_DOUBTFUL(report.link.doubt, node=node)


REASONS = (NODE_NOT_READY, VOLUME_UNUSABLE, VOLUME_MOVING)
"""The `why` of a node's report becomes a problem of one of these kinds."""


def _reason(scene: VolumeScene, node: str, report: VolumeReport, *, halted: bool) -> Problem:
    volume, text = scene.volume, report.why or report.phase
    lost_disks = None if volume.is_served else absence_among(volume.hosts.values(), scene.cluster.facts)
    if node != volume.server:
        return NODE_NOT_READY(text, node=node, cause=lost_disks)
    if halted or report.fault:
        step = _FAULT_STEPS.get(report.fault, "").format(node=node, volume=volume.name)
        return VOLUME_UNUSABLE(text, _way_back(scene) or step, node=node, cause=lost_disks if halted else None)
    return VOLUME_MOVING(text, node=node)


CHANGE_BLOCKED = ProblemKind(
    "change-blocked",
    WARNING,
    "A change of a volume waits for a planned move that is not possible now.",
    "end maintenance mode, or make a backup node ready; `hactl explain {volume}` says what each lacks",
    "manual/change-volume.md",
)


def changes(scene: VolumeScene) -> Iterator[Problem]:
    volume, facts = scene.volume, scene.cluster.facts
    order = ordered_moves(facts.orders.directives).get(volume.uuid) if volume.move_due else None
    for waiting in (scene.step, order and settings_step(order, volume.name, facts, volume.ready)):
        if isinstance(waiting, Await) and waiting.blocked:
            yield CHANGE_BLOCKED(waiting.text)


def doubts(scene: VolumeScene) -> Iterator[Problem]:
    """Yields what follows from the reports and views that this node has missed."""
    volume, server, cluster, view = scene.volume, scene.volume.server, scene.cluster, scene.cluster.view
    lack = f"{view.me} lacks current reports of other nodes"
    outdated = REPORTS_OUTDATED("", node=server or "")
    if server and (server in cluster.catching_up or view.nodes[server].messages_delayed):
        yield VOLUME_UNKNOWN(f"its state may be outdated, because reports of {server} were missed", cause=outdated)
    if server and hears_nothing(view.nodes[server]):
        text = f"its state may be outdated, because {server} receives no heartbeats from {view.me}"
        yield VOLUME_UNKNOWN(text, cause=outdated)
    if not cluster.view_is_current:
        text = f"its state is unknown, because {view.me} has no current view of the cluster"
        yield VOLUME_UNKNOWN(text, cause=DAEMON_DOWN("", node=view.me))
    if volume.wanted == Wanted.STOPPED and not (cluster.informed and view.quorum and view.leader):
        yield VOLUME_UNKNOWN(f"it may have been started, because {lack}", cause=_silent_node(cluster))
    if volume.awaits_reports:
        yield VOLUME_UNKNOWN(f"it may be served, because {lack}", cause=_silent_node(cluster))


CHECKS = Checks(cluster=(missing_volumes,), volume=(placement, clients, backup_nodes, nodes, changes, doubts))
