"""The problems that follow from the orders of an administrator, and the nodes that those orders excuse. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from hactl.api.drivers.reboots import reboot_progress
from hactl.cluster.members import ClusterFacts
from hactl.cluster.problems import ClusterScene
from hactl.config.directives import shutdown_of
from hactl.config.reboot_order import REBOOT, RebootOrder
from hactl.problems import Harm, Problem
from hactl.problems.kinds import WARNING, ProblemKind
from hactl.protocol.status import maintenance_problem

MAINTENANCE = ProblemKind(
    "maintenance",
    WARNING,
    "Maintenance mode is on.",
    "run `hactl maintenance off` when the work is done",
    "HactlMaintenance",
    harm=Harm.NO_FAILOVER,
    planned=True,
)
REBOOTING = ProblemKind(
    "rebooting",
    WARNING,
    "The hosts are being rebooted or shut down.",
    "wait until all hosts have had their turn",
    "manual/maintenance.md#reboot-a-node-or-restart-a-daemon",
    planned=True,
)


def in_force(scene: ClusterScene) -> Iterator[Problem]:
    if scene.state.maintenance:
        yield MAINTENANCE(maintenance_problem(scene.state.maintenance))
    if step := reboot_progress(scene.state, scene.facts).step:
        yield REBOOTING(f"a reboot or shutdown was ordered: {step}")


def excused(facts: ClusterFacts) -> set[str]:
    """Returns the nodes whose absence or lag an administrator has caused."""
    reports = {name: node.report for name, node in facts.nodes.items() if node.report}
    nodes = {name for name, own in reports.items() if own.stopping or (own.standby and not own.without_state)}
    nodes.update(name for name in facts.nodes if facts.orders.about(shutdown_of, name).in_force(facts.now_unix_ms))
    if order := RebootOrder.pending(facts.orders[REBOOT], facts.now_unix_ms):
        nodes.update(list(order.boots)[: None if order.power_off else 1])
        nodes.update(name for name, node in facts.nodes.items() if node.alive)
    return nodes | facts.orders.drained | facts.orders.fenced
