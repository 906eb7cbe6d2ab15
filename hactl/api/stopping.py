"""Decides whether a command may take the disks of a volume that an administrator stopped. Pure.

A stop is first a directive on the nodes. The label then records it, so that it travels with the disks. The primary
writes the label. If no node can mount the volume there is no primary, and the command takes the disks and writes it.
The command must not take them from a node that serves clients.
"""

from __future__ import annotations

from collections.abc import Mapping

from fencing.model import Key
from hactl.cluster.levels import CONFIRMED, Level
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import Assignment, VolumeReport
from hactl.config.orders import removed_volumes
from hactl.protocol.volumes import StopState


def stop_state(
    volume: str,
    facts: ClusterFacts,
    *,
    has_leader: bool,
    order: Assignment | None,
    wanted: str | None,
    fenced: Mapping[str, Mapping[str, str]],
) -> StopState:
    """`order` is the leader's assignment for the volume. `wanted` is None if this node must infer it."""
    doubt = _unknown_node(facts) if has_leader else "there is no leader"
    if not facts.reports_of(volume):
        return StopState(doubt=doubt, removed=volume in removed_volumes(facts.orders.directives).values())
    label = facts.latest(volume)
    live = {name: each for name, each in facts.reports_of(volume).items() if _has_lease(name, facts)}
    stop = order if order is not None and order.stop and order.uuid in ("", label.uuid) else None
    wanted = wanted or ("stopped" if stop else label.wanted)
    holding = {name: each for name, each in live.items() if each.holding and not _is_fenced(volume, each, facts)}
    ready = sorted(name for name, each in live.items() if each.ready and not each.holding)
    epoch_meant = max(each.epoch_meant for each in facts.reports_of(volume).values())
    has_read = all(each.wanted == "stopped" for each in (label, *(live[name] for name in ready)))
    return StopState(
        uuid=label.uuid,
        stopped=wanted == "stopped" and not any(each.may_serve for each in holding.values()),
        holders=tuple(sorted(holding)),
        doubt=doubt or _unconfirmed(stop, live) or _unfenced(volume, facts, fenced, holding),
        recorded=has_read and label.epoch >= epoch_meant,
        epoch=label.epoch,
        epoch_meant=epoch_meant,
        nodes=(*ready, *sorted(live.keys() - ready)),
        ready=tuple(ready),
    )


def _has_lease(name: str, facts: ClusterFacts) -> bool:
    return facts.nodes[name].alive and not facts.nodes[name].revoked


def _is_fenced(volume: str, report: VolumeReport, facts: ClusterFacts) -> bool:
    """A node that is stuck does not notice that a newer epoch has taken its disks."""
    replaced = report.key != 0 and Key.parse(report.key).epoch < facts.latest(volume).epoch
    return replaced and not report.may_serve and facts.reserves(volume)


def _unknown_node(facts: ClusterFacts) -> str | None:
    for name, node in sorted(facts.nodes.items()):
        if not node.revoked and (not node.alive or node.report is None):
            return f"{name} has not reported whether it serves the volume"
    return None


def _unconfirmed(stop: Assignment | None, reports: Mapping[str, VolumeReport]) -> str | None:
    """A node may still begin to take the volume under an earlier order."""
    if stop is None:
        return "the leader has not ordered the stop"
    late = [name for name, each in sorted(reports.items()) if each.order < stop.order]
    return f"{late[0]} has not confirmed the stop" if late else None


def _unfenced(
    volume: str, facts: ClusterFacts, fenced: Mapping[str, Mapping[str, str]], holding: Mapping[str, VolumeReport]
) -> str | None:
    """Where the storage does not enforce reservations, taking the disks stops no node from writing."""
    if facts.reserves(volume):
        return None
    for name, node in sorted(facts.nodes.items()):
        released = node.alive and node.daemon == "ok" and node.report is not None and not facts.holds(name, volume)
        is_off = CONFIRMED in (fenced.get(name, {}).get(level) for level in (Level.POWER, Level.WATCHDOG))
        if name in holding or not (released or is_off):
            return f"its storage does not enforce reservations, and {name} may still write to it"
    return None
