"""The symptoms about the whole cluster. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from hactl.api.drivers.reboots import reboot_progress
from hactl.api.status.disks import disk_troubles
from hactl.cluster.members import ClusterFacts
from hactl.config.directives import shutdown_of
from hactl.config.local_disks import local_disks
from hactl.config.reboot_order import REBOOT, RebootOrder
from hactl.protocol.problems import catalogue as kinds
from hactl.protocol.problems.catalogue import Symptom
from hactl.protocol.status import ClusterStatus, maintenance_problem, votes_problem


def leadership(state: ClusterStatus, *, view_is_current: bool) -> Iterator[Symptom]:
    if not view_is_current:
        text = f"hactl-nodewatch on {state.me} has stalled"
        yield Symptom(kinds.DAEMON_DOWN, text, "see `systemctl status hactl-nodewatch`", node=state.me)
    if not state.quorum:
        text = "no quorum: this node cannot reach a majority of the nodes, so it cannot serve volumes"
        yield Symptom(kinds.NO_QUORUM, text)
    elif state.leader is None:
        yield Symptom(kinds.NO_LEADER, "no leader is elected yet: until then no node can take over a volume")


def missing_volume(volume: str, *, informed: bool) -> Symptom:
    if informed:
        step = f"check the storage, or run `hactl volume remove {volume}` if they are gone permanently"
        return Symptom(kinds.VOLUME_DOWN, "it was started, but no node reports its disks", step, volume=volume)
    return Symptom(kinds.VOLUME_UNKNOWN, "its state is unknown, because not all nodes have reported yet", volume=volume)


def _on_lost_hosts(facts: ClusterFacts) -> set[str]:
    """Returns the local disks of unreachable nodes. The loss of the node explains their errors."""
    disks = local_disks(facts.orders.directives, facts.orders.numbers).items()
    return {wwid for wwid, disk in disks if disk.node in facts.nodes and not facts.nodes[disk.node].alive}


def disks(facts: ClusterFacts) -> Iterator[Symptom]:
    lost = _on_lost_hosts(facts)
    for wwid, disk in local_disks(facts.orders.directives, facts.orders.numbers).items():
        for node, trouble in disk_troubles(wwid, facts).items():
            text, listed = f"local disk {wwid}: {trouble}", f"local disk {wwid}: on {node}, {trouble}"
            yield Symptom(kinds.DISK_UNUSABLE, text, node=node, listed=listed, shown=wwid not in lost, host=disk.node)


def unusable_devices(errors: Mapping[str, str], devices: Mapping[str, str], facts: ClusterFacts) -> Iterator[Symptom]:
    """`errors` are by device, and `devices` by WWID."""
    lost = {devices.get(wwid) for wwid in _on_lost_hosts(facts)}
    shared = local_disks(facts.orders.directives, facts.orders.numbers)
    hosts = {devices.get(wwid): disk.node for wwid, disk in shared.items()}
    for device, why in sorted(errors.items()):
        text = f"{device}: {why.removeprefix(f'{device}: ')}"
        yield Symptom(kinds.DISK_UNUSABLE, text, shown=device not in lost, host=hosts.get(device, ""))


def state_directories(state: ClusterStatus) -> Iterator[Symptom]:
    """The state check of this node reports its own full directory."""
    if problem := votes_problem(state):
        yield Symptom(kinds.CANNOT_VOTE, problem)
    if full := [node.name for node in state.nodes if node.state_full and node.name != state.me]:
        what = "votes and epochs are still stored, but no other state"
        yield Symptom(kinds.STATE_DIRECTORY_FULL, f"/var/lib/hactl is full on {', '.join(full)}: {what}", shown=False)
        for name in full:
            yield Symptom(kinds.STATE_DIRECTORY_FULL, f"/var/lib/hactl is full: {what}", node=name, listed="")


def undelivered(facts: ClusterFacts) -> Iterator[Symptom]:
    """Yields the failed notifications of the other nodes."""
    for name, report in facts.working():
        for problem in (report.problems or {}).values() if report and name != facts.me else ():
            if problem.local and problem.code == kinds.NOTIFICATION_FAILED.code:
                yield Symptom(kinds.NOTIFICATION_FAILED, problem.text, node=name, listed="")


def orders(state: ClusterStatus, facts: ClusterFacts) -> Iterator[Symptom]:
    if state.maintenance:
        yield Symptom(kinds.MAINTENANCE, maintenance_problem(state.maintenance), listed="")
    if step := reboot_progress(state, facts).step:
        yield Symptom(kinds.REBOOTING, f"a reboot or shutdown was ordered: {step}")


def excused(state: ClusterStatus, facts: ClusterFacts) -> set[str]:
    """Returns the nodes whose absence or lag an administrator has caused."""
    reports = {name: node.report for name, node in facts.nodes.items() if node.report}
    nodes = {name for name, own in reports.items() if own.stopping or (own.standby and not own.without_state)}
    nodes.update(name for name in facts.nodes if facts.orders.about(shutdown_of, name).in_force(facts.now_unix_ms))
    if order := RebootOrder.pending(facts.orders[REBOOT], facts.now_unix_ms):
        nodes.update(list(order.boots)[: None if order.power_off else 1])
        nodes.update(node.name for node in state.nodes if node.reachable)
    return nodes | facts.orders.drained | facts.orders.fenced
