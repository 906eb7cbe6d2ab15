"""Turns an administrator's command into a directive, or refuses it. Pure; runs on the leader."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import assert_never

from hactl.cluster.levels import Level, Power
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.disk_orders import require_reports, shared_disk
from hactl.cluster.placement.plan import PlacementPlan
from hactl.cluster.placement.ranking import candidates, unfit
from hactl.config.directives import MAINTENANCE, Directive, drain_of, fence_of, placement_of, power_off_of
from hactl.config.local_disks import DISK_SUBJECT
from hactl.config.orders import ConfirmedOff, Fence, VolumeOrder
from hactl.errors import RefusalCode, RequestRefused
from hactl.protocol.nodes import DirectiveRequest, SetDrained, ShareDisk
from hactl.protocol.placement import (
    ConfirmOff,
    FenceNode,
    MoveVolume,
    PlacementRequest,
    StartVolume,
    StopVolume,
    UnfenceNode,
)

DEADLINE_MS = 600_000
"""A move or a power-on that has not been carried out within this time is given up."""


@dataclass(frozen=True, slots=True)
class Order:
    """The directive is issued even if it changes nothing, so that it replaces one that only an absent node knows."""

    subject: str
    directive: Directive
    changed: bool


def standing_order(request: DirectiveRequest, facts: ClusterFacts) -> Order:
    """Raises RequestRefused."""
    if request.on:
        require_reports(facts)
    if isinstance(request, ShareDisk):
        subject, directive = DISK_SUBJECT + request.wwid, shared_disk(request, facts)
        before = replace(facts.orders[subject], term=0, number=0, by=directive.by)
        return Order(subject, directive, changed=before != directive)
    if isinstance(request, SetDrained):
        if request.node not in facts.nodes:
            raise RequestRefused(f"{request.node!r} is not a node that can serve; those are {', '.join(facts.nodes)}")
        subject, for_ms = drain_of(facts.orders.numbers[request.node]), 0
    else:
        subject, for_ms = MAINTENANCE, request.for_s * 1000 if request.on and request.for_s else 0
    before = facts.orders[subject]
    changed = before.in_force(facts.now_unix_ms) != request.on or (request.on and bool(before.until_unix_ms or for_ms))
    directive = Directive(on=request.on, by=request.by if changed else before.by)
    return Order(subject, directive.lasting(for_ms, facts.now_unix_ms) if for_ms else directive, changed)


def placement_order(request: PlacementRequest, plan: PlacementPlan, facts: ClusterFacts) -> Order:
    """Raises RequestRefused."""
    if isinstance(request, FenceNode | UnfenceNode | ConfirmOff):
        return _node_order(request, facts)
    volume = request.volume
    if volume not in facts.volumes():
        raise RequestRefused(f"no node knows a volume {volume!r}; see `hactl volume list`")
    meant = {each.uuid for each in facts.reports_of(volume).values()}
    if volume in facts.contested and len(meant) > 1 and not facts.holder(volume):
        raise RequestRefused(f"volume {volume}: {facts.contested[volume]}. Nothing was changed")
    label, wanted = facts.latest(volume), "stopped" if isinstance(request, StopVolume) else "started"
    order = VolumeOrder(wanted=wanted, label_seq=label.seq)
    if isinstance(request, StartVolume | StopVolume):
        return Order(placement_of(label.uuid), order.stored(request.by), changed=facts.wanted(volume) != wanted)
    move = _move(request, order, plan, facts).stored(request.by)
    return Order(placement_of(label.uuid), move.lasting(DEADLINE_MS, facts.now_unix_ms), changed=True)


def _node_order(request: FenceNode | UnfenceNode | ConfirmOff, facts: ClusterFacts) -> Order:
    name = request.node
    if name not in facts.nodes:
        raise RequestRefused(f"no node {name!r} in the configuration; it has {', '.join(sorted(facts.nodes))}")
    node, number, fence = facts.nodes[name], facts.orders.numbers[name], facts.orders.about(fence_of, name)
    match request:
        case FenceNode():
            if name == facts.me:
                what = f"{name} is the leader and cannot fence itself"
                raise RequestRefused(f"{what}: run `systemctl stop hactl-nodewatch` there, or cut its power")
            power = request.level == Level.POWER or (fence.on and Fence.of(fence).power)
            return Order(fence_of(number), Fence(power=power).stored(request.by), changed=not fence.on)
        case UnfenceNode():
            power = request.level == Level.POWER or facts.orders.to_switch_on(name)
            directive = Fence(power=power).stored(request.by, on=False)
            directive = directive.lasting(DEADLINE_MS, facts.now_unix_ms) if power else directive
            return Order(fence_of(number), directive, changed=fence.on)
        case ConfirmOff():
            if node.alive:
                raise RequestRefused(f"{name} is not off: it still sends heartbeats. Nothing was changed")
            if not node.lease_ended:  # A mistaken confirmation must not shorten the wait for the node lease.
                raise RequestRefused(f"the node lease of {name} may not have ended yet; try again in a few seconds")
            directive = ConfirmedOff(generation=node.generation, life=node.last_life or 0).stored(request.by)
            return Order(power_off_of(number), directive, changed=node.proof.power is not Power.OFF)
        case _ as unreachable:
            assert_never(unreachable)


def _move(request: MoveVolume, start: VolumeOrder, plan: PlacementPlan, facts: ClusterFacts) -> VolumeOrder:
    """A volume that waits for its lost primary can be moved, too."""
    volume, current = request.volume, plan.table.get(request.volume)
    if facts.wanted(volume) == "stopped" or (current is not None and not current.node):
        raise RequestRefused(f"volume {volume} is not being served; start it with `hactl volume start {volume}`")
    source = current.node if current is not None else facts.latest(volume).owner
    if request.node and request.node == source:
        raise RequestRefused(f"volume {volume} is already on {source}", RefusalCode.ALREADY_THERE)
    others = [name for name in candidates(plan, volume, facts) if name != source]
    if not request.node and not others:
        raise RequestRefused(f"no other node is ready to take {volume}; see `hactl explain`")
    target = request.node or others[0]
    if target not in others:
        why = unfit(target, facts.reports_of(volume).get(target), facts)
        raise RequestRefused(f"{target} is not ready to take {volume}: {why or 'it is not in its list of nodes'}")
    cause = request.cause + (f" by {request.by}" if request.by else "")
    return replace(start, source=source, target=target, cause=cause, unhurried=not request.now)
