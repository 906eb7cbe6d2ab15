"""Taking one node after the other out of service: when the status allows that, and the requests for reboots. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest
from hactl.protocol.nodes import DirectiveIssued
from hactl.protocol.status import ClusterStatus, MemberStatus, NodeStanding, VolumeState, Wanted


@dataclass(frozen=True, slots=True, kw_only=True)
class RebootHosts(RootRequest[DirectiveIssued]):
    """Reboots these hosts in this order, or shuts them down together. Without any, it cancels the last such order."""

    VERB = "reboot-hosts"
    RUNS_ON = Place.LEADER
    nodes: tuple[str, ...] = ()
    power_off: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RebootProgress(Payload):
    step: str | None = None
    """It is None unless an order is pending."""
    done: bool = False


class GetReboot(DaemonRequest[RebootProgress]):
    VERB = "reboot"


def order(state: ClusterStatus) -> list[str]:
    """Nodes that serve nothing come first: then a volume moves once, to a node that has the new release."""
    serving = {volume.server for volume in state.volumes}
    return sorted((node.name for node in state.nodes), key=lambda name: (name in serving, name == state.leader))


def obstacle(state: ClusterStatus, name: str) -> str:
    """Why the cluster cannot do without this node now; "" = it can. `name` may be "": is every node ready?"""
    for node in state.nodes:
        if node.name != name and node.cannot_vote:
            return f"{node.name} cannot vote; see `hactl status`"
        if node.name != name and not _is_in_place(node):
            local = node.standby and not node.drained
            advice = f" (to keep it drained, run `hactl node drain {node.name}`)" if local else ""
            return f"{node.name} is not ready: {'; '.join(node.reasons)}{advice}"
    for volume in state.volumes:
        if reason := volume.reason_to_keep(name):
            return reason
        if volume.server == name and volume.next is None:
            return f"no other node could take {volume.name}"
    voters = {node.name for node in state.nodes} - set(state.non_voters)
    if state.witness is None and 2 * len(voters - {name}) <= len(voters):
        return f"without {name} there is no majority: upgrade or reboot it by hand; clients wait meanwhile"
    return "" if state.leader else "no leader"


def lagging_leg(state: ClusterStatus) -> str:
    """The restart of a server's daemons drops its legs. Names one that has left its volume with a single copy."""
    for volume in state.volumes:
        if volume.wanted != Wanted.STARTED or len(volume.data_on) > 1:
            continue
        for disk in volume.disks:
            if disk.node and disk.node not in volume.data_on and disk.state not in ("witness", "blank"):
                return f"the leg of volume {volume.name} on {disk.node} has not caught up"
    return ""


def _is_in_place(node: MemberStatus) -> bool:
    """A drained node takes no volumes, so it only has to vote and to show that its release runs.

    A local drain does not count, because it is also the first step of a shutdown or an installation."""
    if not node.drained:
        return node.ready
    return node.state == NodeStanding.ALIVE and node.daemon == "ok" and node.standby and not node.unfit


def reboot_obstacle(state: ClusterStatus, name: str) -> str:
    """As `obstacle`, but a reboot also takes the node's disks away, so every volume must be fully redundant."""
    for volume in (volume for volume in state.volumes if volume.wanted == Wanted.STARTED):
        if volume.state != VolumeState.SERVING or volume.in_transit or volume.change:
            return f"volume {volume.name} is not served, or is moving or changing"
        if not set(volume.mirror.values()) <= {"complete", "witness"}:
            return f"the mirror of volume {volume.name} is not complete"
        if volume.next is None:
            return f"volume {volume.name} has no backup node"
    return "maintenance mode is on" if state.maintenance else obstacle(state, name)
