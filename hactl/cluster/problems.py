"""The problems of the whole cluster, and the reasons why a node is not ready. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import takewhile

from hactl.cluster.members import ClusterFacts, MemberFacts, hears_nothing
from hactl.problems import Harm, Problem, ranked
from hactl.problems.kinds import CRITICAL, SEE_LOG, SEE_VOLUME_LOG, WARNING, ProblemKind, SeenBy
from hactl.protocol.status import UNREACHABLE, ClusterStatus, Wanted, votes_problem
from nodewatch.ipc.view import NodeView, View

NOT_READY_PAGE = "manual/troubleshooting.md#a-node-is-not-ready"
STATES_PAGE = "manual/troubleshooting.md#volume-states"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterScene:
    """What a check of the cluster looks at."""

    state: ClusterStatus
    """Its lists of problems are still empty."""
    facts: ClusterFacts
    view: View
    view_is_current: bool
    informed: bool
    """The view is current, and all working nodes have reported."""
    catching_up: Collection[str]
    """The nodes of which reports were missed."""
    excused: Collection[str]
    """The nodes that were drained or fenced, or that are rebooting or shutting down in an orderly way."""

    def excuses(self, nodes: Collection[str]) -> bool:
        return bool(nodes) and all(node in self.excused for node in nodes)


NO_QUORUM = ProblemKind(
    "no-quorum",
    CRITICAL,
    "This node cannot reach a majority of the nodes.",
    "start the nodes that are off, and restore the network between them",
    "HactlNoQuorum",
    needs_nodes=True,
)
NO_LEADER = ProblemKind(
    "no-leader",
    WARNING,
    "No leader is elected, so no volume can fail over.",
    "if this lasts, run `hactl node list`, and bring back the nodes that cannot vote",
    "HactlNoQuorum",
    harm=Harm.NO_FAILOVER,
    needs_nodes=True,
)
DAEMON_DOWN = ProblemKind(
    "daemon-down",
    WARNING,
    "hactld or node watch has ended or does not respond on a node.",
    "if this lasts, see `journalctl -u hactld` on {node}, and run `systemctl restart hactld` there",
    NOT_READY_PAGE,
    harm=Harm.LESS_REDUNDANCY,
    excusable=True,
)


def leadership(scene: ClusterScene) -> Iterator[Problem]:
    state = scene.state
    if not scene.view_is_current:
        text = f"hactl-nodewatch on {state.me} has stalled"
        yield DAEMON_DOWN(text, "see `systemctl status hactl-nodewatch`", node=state.me)
    if not state.quorum:
        yield NO_QUORUM("no quorum: this node cannot reach a majority of the nodes, so it cannot serve volumes")
    elif state.leader is None:
        text = "no leader is elected yet: until then no node can take over a volume"
        lost = (node.name for node in state.nodes if not node.reachable)
        yield NO_LEADER(text, cause=obstacle_among(lost, scene.facts))


REPORTS_OUTDATED = ProblemKind(
    "reports-outdated",
    WARNING,
    "Reports of a running node were missed, so its problems may be missing from the status.",
    "wait a few seconds; if this lasts, run `hactl node show {node}`, and check the heartbeat links",
    NOT_READY_PAGE,
    harm=Harm.UNKNOWN,
    advisory=True,
    excusable=True,
)


def outdated_reports(scene: ClusterScene) -> Iterator[Problem]:
    """The last report of such a node may say that all is well."""
    for node in scene.state.nodes:
        seen = scene.view.nodes[node.name]
        is_outdated = node.name in scene.catching_up or seen.messages_delayed or hears_nothing(seen)
        if is_outdated and node.ready and not node.votes_only:
            yield REPORTS_OUTDATED(f"{scene.state.me} lacks its current reports", node=node.name)


CANNOT_VOTE = ProblemKind(
    "cannot-vote",
    WARNING,
    "A node cannot store its votes.",
    "repair the file system of /var/lib/hactl there, and restart no other node until then",
    "HactlNodeCannotVote",
    harm=Harm.NO_FAILOVER,
    seen_by=SeenBy.ALL_NODES,
)
STATE_DIRECTORY_FULL = ProblemKind(
    "state-directory-full",
    WARNING,
    "The file system of /var/lib/hactl is full, or almost full.",
    "free up space there",
    "HactlNodeUnfit",
)


def state_directories(scene: ClusterScene) -> Iterator[Problem]:
    """The state check of this node reports its own full directory."""
    if text := votes_problem(scene.state):
        yield CANNOT_VOTE(text)
    for node in scene.state.nodes:
        if node.state_full and node.name != scene.state.me:
            text = "/var/lib/hactl is full: votes and epochs are still stored, but no other state"
            yield STATE_DIRECTORY_FULL(text, node=node.name)


NODE_UNREACHABLE = ProblemKind(
    "node-unreachable",
    WARNING,
    "A node sends no heartbeats.",
    "switch it on, or check its network and `systemctl status hactl-nodewatch` there",
    "HactlNodeOverdue",
    harm=Harm.LESS_REDUNDANCY,
    excusable=True,
    follows=(NO_QUORUM,),
    seen_by=SeenBy.ANY_NODE,
    hidden_by=("node-fenced",),
)
NODE_FENCED = ProblemKind(
    "node-fenced",
    WARNING,
    "An administrator has fenced a node.",
    "run `hactl unfence {node}` when it is safe",
    "manual/fencing.md#fence-a-node-by-hand",
    harm=Harm.LESS_REDUNDANCY,
    planned=True,
    absorbs=NODE_UNREACHABLE,
    seen_by=SeenBy.ANY_NODE,
)


def readiness(name: str, view: NodeView, facts: ClusterFacts) -> list[Problem]:
    """`facts` omits a node that only votes. It has no hactld, and is ready when it is reachable."""
    member, excluded = facts.nodes.get(name), name in facts.orders.fenced
    found = [] if view.state == "alive" else [NODE_UNREACHABLE(UNREACHABLE)]
    if member is not None:  # The revocation of a fenced node does not end as `obstacles` would say.
        found = [*obstacles(replace(member, revoked=False) if excluded else member, name in facts.orders.drained)]
    if excluded:
        text = f"an administrator fenced it, so it serves nothing until `hactl unfence {name}`"
        step = f"find out why it was fenced; then run `hactl unfence {name}`, and switch it on"
        found.append(NODE_FENCED(text, "" if view.state == "alive" else step))
    return [replace(problem, nodes=(name,)) for problem in found]


def obstacle_among(nodes: Iterable[str], facts: ClusterFacts) -> Problem | None:
    """Returns a problem that keeps one of these nodes from taking any volume, and prefers that of a lost node."""
    for name in sorted(facts.nodes.keys() & nodes, key=lambda name: (facts.nodes[name].alive, name)):
        if name in facts.orders.fenced:
            return NODE_FENCED("fenced", node=name)
        found = obstacles(facts.nodes[name], name in facts.orders.drained)
        if of_node := ranked(takewhile(lambda problem: problem.volume is None, found)):
            return replace(of_node[0], nodes=(name,))
    return None


def absence_among(hosts: Iterable[str], facts: ClusterFacts) -> Problem | None:
    """Returns the problem of one of these nodes that is off or still starting, which explains the loss of its disks."""

    def is_absent(name: str) -> bool:
        node = facts.nodes[name]
        is_starting = node.daemon != "ok" or node.report is None or node.report.scanning
        return not node.alive or is_starting or (node.revoked and name not in facts.orders.fenced)

    return obstacle_among(filter(is_absent, facts.nodes.keys() & hosts), facts)


NODE_WITHOUT_STATE = ProblemKind(
    "node-without-state",
    WARNING,
    "A new or restored node waits for the others before it takes part.",
    "start the nodes for which it waits",
    "manual/maintenance.md#reinstall-or-restore-a-node",
)
NODE_JOINING = ProblemKind(
    "node-joining",
    WARNING,
    "A node has returned, and is not ready yet.",
    SEE_LOG,
    NOT_READY_PAGE,
    excusable=True,
    follows=(NODE_WITHOUT_STATE, DAEMON_DOWN, NO_QUORUM, NO_LEADER),
    shares_cause=True,
)
NODE_DRAINED = ProblemKind(
    "node-drained",
    WARNING,
    "A node takes no volumes, because it was drained or has not joined yet.",
    "run `hactl node resume {node}` when the work is done",
    "manual/maintenance.md#take-a-node-out-of-service",
    planned=True,
)
NODE_UNFIT = ProblemKind(
    "node-unfit",
    WARNING,
    "A node cannot write to its state directory or start its helper programs.",
    "repair that, or reinstall hactl on {node}",
    "HactlNodeUnfit",
    harm=Harm.LESS_REDUNDANCY,
)
NODE_NOT_READY = ProblemKind(
    "node-not-ready",
    WARNING,
    "A node could not take a volume.",
    SEE_VOLUME_LOG,
    NOT_READY_PAGE,
    harm=Harm.LESS_REDUNDANCY,
    excusable=True,
    follows=(NODE_FENCED, DAEMON_DOWN, NODE_JOINING, NODE_UNFIT),
    shares_cause=True,
)
VOLUME_MOVING = ProblemKind(
    "volume-moving",
    WARNING,
    "A failover or move is in progress, or has only just ended.",
    "wait a few seconds; if this lasts, run `hactl explain {volume}`",
    STATES_PAGE,
    shares_cause=True,
    seen_by=SeenBy.PRIMARY,
)


def obstacles(node: MemberFacts, drained: bool = False) -> Iterator[Problem]:
    """Yields why the node could not take every volume now. `drained` means that an order to drain it is stored.

    The problems of single volumes come last."""
    if not node.alive:
        yield NODE_UNREACHABLE(UNREACHABLE)
        return
    if node.revoked:
        yield NODE_JOINING("revoked: its node lease is not renewed until it has released its volumes")
    if node.daemon != "ok":
        yield DAEMON_DOWN(f"its hactld is {node.daemon}")
    if (report := node.report) is None or node.has_restarted:
        yield NODE_JOINING("its hactld has not reported yet")
        return
    if report.standby and drained:
        yield NODE_DRAINED("drained")
    elif report.standby and report.without_state:
        yield NODE_JOINING("still joining", "if this lasts, run `hactl status` there, which says whom it waits for")
    elif report.standby:
        yield NODE_DRAINED("drained locally", "if this lasts, run `hactl node resume` there")
    if report.unfit:  # A hactld that has just started is unfit until its first checks have run.
        yield (NODE_JOINING if report.scanning or report.state_unchecked else NODE_UNFIT)(report.unfit)
    if report.scanning:
        yield NODE_JOINING("its hactld has not read all its disks yet")
    for volume, each in sorted(report.volumes.items()):
        # A node cannot take a volume back until it has left it, although it is not revoked for that (P5).
        unready = not (each.may_serve if each.holding else each.ready) and each.wanted == Wanted.STARTED
        if unready and (each.why or not report.unfit):
            yield (VOLUME_MOVING if each.holding else NODE_NOT_READY)(each.why or "not ready", volume=volume)


def reason(problem: Problem) -> str:
    """Returns the problem as one of the `reasons` of its node."""
    return "; ".join(filter(None, (": ".join(filter(None, (problem.volume, problem.text))), problem.step)))
