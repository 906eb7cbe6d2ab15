"""The problems that only this node knows of."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from hactl.api.node_status import without_state
from hactl.api.status.orders import excused
from hactl.cluster.config_changes import progress
from hactl.cluster.members import ClusterFacts
from hactl.cluster.problems import NODE_WITHOUT_STATE, STATE_DIRECTORY_FULL
from hactl.cluster.witness import Witness
from hactl.config.review import misspelled_volumes
from hactl.local_disks.problems import unusable_devices
from hactl.node import Node
from hactl.problems import Harm, Problem
from hactl.problems.kinds import SEE_LOG, WARNING, ProblemKind
from hactl.storage_checks.exerciser import Exerciser

NODE_CONFLICT = ProblemKind(
    "node-conflict",
    WARNING,
    "Heartbeats arrive with a wrong key, format or sender, as they do from a clone of a node.",
    "find that host with `journalctl -u hactl-nodewatch` on {node}, and switch it off or correct it",
    "HactlNodeProblems",
)
TASK_FAILING = ProblemKind(
    "task-failing",
    WARNING,
    "Regular work of hactld keeps failing, such as a check of a fence agent.",
    SEE_LOG,
    "HactlNodeProblems",
)
EXERCISE_FAILED = ProblemKind(
    "exercise-failed",
    WARNING,
    "A scheduled test of paths or of a failover has found a fault.",
    "repair that path or node; the next exercise tests it again",
    "HactlExerciseFailed",
)
WATCHDOG_FAILING = ProblemKind(
    "watchdog-failing",
    WARNING,
    "The watchdog of a node is configured, but is not fed.",
    "check the watchdog device on {node}",
    "manual/fencing.md#watchdog",
)
QUORUM_WITNESS_LOST = ProblemKind(
    "quorum-witness-lost",
    WARNING,
    "A node cannot read or claim the quorum witness.",
    "run `hactl witness show` on each node, and restore the paths to that LUN",
    "HactlWitnessLost",
    harm=Harm.NO_FAILOVER,
)


def own_problems(node: Node, facts: ClusterFacts, witness: Witness, exerciser: Exerciser | None) -> Iterator[Problem]:
    view, cluster = node.view, node.config.cluster
    yield from unusable_devices(node.volumes.unusable, node.volumes.node.devices, facts, excused(facts))
    yield from progress.problems(view, cluster, facts)
    texts: dict[ProblemKind, Iterable[str]] = {
        progress.CONFIG_WRONG: [node.changes.removed, node.changes.trouble, *misspelled_volumes(cluster)],
        STATE_DIRECTORY_FULL: [node.state_check.low],
        NODE_CONFLICT: view.conflict,
        TASK_FAILING: node.background.problems(),
        EXERCISE_FAILED: exerciser.problems() if exerciser is not None else (),
        NODE_WITHOUT_STATE: without_state(view),
        WATCHDOG_FAILING: [f"watchdog of {view.me}: {view.watchdog}"] if view.watchdog else (),
        QUORUM_WITNESS_LOST: witness.problems(view.witness),
    }
    yield from (kind(text) for kind, found in texts.items() for text in found if text)
