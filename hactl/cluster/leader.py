"""The leader's part of hactld: decides on every change, and sends its assignments to all nodes.

On a node that does not lead it only remembers which nodes an administrator keeps out, for the case that it leads next.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, replace

from hactl.cluster import placement
from hactl.cluster.levels import Level
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import Assign
from hactl.cluster.node_fencing import Fencer
from hactl.cluster.placement import PlacementPlan
from hactl.errors import RequestRefused
from hactl.protocol.placement import (
    ConfirmOff,
    FenceNode,
    MoveVolume,
    PlacementReply,
    PlacementRequest,
    StartVolume,
    StopVolume,
    UnfenceNode,
)

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Leader:
    """`revoke` and `restore` go to node watch; `send` to every node, this one included."""

    revoke: Callable[[str], None]
    restore: Callable[[str], None]
    send: Callable[[Assign], None]
    fencer: Fencer
    plan: PlacementPlan | None = None
    kept_out: frozenset[str] = frozenset()
    _sent: Assign | None = None

    def step_down(self) -> None:
        self.plan = self._sent = None
        self.fencer.close()

    def decide(self, facts: ClusterFacts, *, repeat: bool = False) -> None:
        """Sends the assignments if they changed, or to `repeat` them (once a second)."""
        before = self.plan
        known = before if before is not None else placement.begin(facts.term, facts, self.kept_out)
        self.plan = plan = placement.decide(known, facts)
        self.kept_out = plan.kept_out
        for volume, why in plan.blocked.items():
            if known.blocked.get(volume) != why:
                _log.warning("leader: volume=%s not assigned: %s", volume, why)
        for name in plan.revokes:
            self.revoke(name)
        for name in plan.restores:
            if name not in known.restores:  # until node watch did it, every decision asks for it
                _log.info("leader: node=%s is back and has released its volumes; it may serve again", name)
            self.restore(name)
        self.fencer.switch_off(plan.power)
        assign = plan.message(self.fencer.status(facts))
        sent = self._sent or Assign(term=assign.term)
        begun_again = before is None and facts.base > 0  # no report counts before its sender knows this base
        if repeat or begun_again or (assign.volumes, assign.fenced) != (sent.volumes, sent.fenced):
            for volume, current in assign.volumes.items():
                if sent.volumes.get(volume) != current:
                    order, node = current.order, current.node or "-"
                    line = "leader: volume=%s term=%s number=%s node=%s cause=%r wait_ms=%s"
                    _log.info(line, volume, order.term, order.number, node, current.cause, current.wait_ms)
            self._sent = assign
            self.send(assign)

    def request(self, request: PlacementRequest, facts: ClusterFacts) -> PlacementReply:
        """Carry out an administrator's command. Raises RequestRefused, and has changed nothing then."""
        if self.plan is None:
            raise RequestRefused("this node has just become the leader and is still collecting reports; try again")
        if isinstance(request, FenceNode) and request.node == facts.me:
            what = f"{facts.me} is the leader and cannot fence itself"
            raise RequestRefused(f"{what}: run `systemctl stop hactl-nodewatch` there, or cut its power")
        self.decide(facts)  # they may be newer than the last decision
        plan, volume = apply(self.plan, request, facts), ""
        unchanged = isinstance(request, FenceNode | UnfenceNode) and plan.kept_out == self.plan.kept_out
        withdrawn = False
        match request:
            case ConfirmOff():
                unchanged = not self.fencer.confirm_off(request.node, facts.nodes[request.node], request.by)
            case FenceNode():
                self.fencer.fence(request.node, request.level)
            case UnfenceNode():
                self.fencer.unfence(request.node, power_on=request.level == Level.POWER)
            case _:
                volume = request.volume
                withdrawn = isinstance(request, StopVolume) and placement.wanted(self.plan, volume, facts) == "started"
        self.plan = plan
        _log.info("leader: command %s %s", request.VERB, request.to_args())
        self.decide(facts, repeat=True)
        return PlacementReply(target=self.plan.prefer.get(volume, ""), unchanged=unchanged, withdrawn=withdrawn)


def apply(plan: PlacementPlan, request: PlacementRequest, facts: ClusterFacts) -> PlacementPlan:
    """The plan after an administrator's command. Raises RequestRefused."""
    if isinstance(request, FenceNode | UnfenceNode | ConfirmOff):
        node = request.node
        if node not in facts.nodes:
            raise RequestRefused(f"no node {node!r} in the configuration; it has {', '.join(sorted(facts.nodes))}")
        if isinstance(request, ConfirmOff):
            return plan
        kept_out = plan.kept_out | {node} if isinstance(request, FenceNode) else plan.kept_out - {node}
        return replace(plan, kept_out=kept_out)
    volume = request.volume
    if volume not in facts.volumes():
        raise RequestRefused(f"no node knows a volume {volume!r}; see `hactl volume list`")
    plan = replace(plan, ordered=plan.ordered | {volume})
    if isinstance(request, MoveVolume):
        by = f" by {request.by}" if request.by else ""
        return _move(plan, volume, request.node, request.cause + by, facts)
    wanted = "started" if isinstance(request, StartVolume) else "stopped"
    return replace(plan, wanted={**plan.wanted, facts.latest(volume).uuid: wanted}, tried={**plan.tried, volume: {}})


def _move(plan: PlacementPlan, volume: str, target: str, cause: str, facts: ClusterFacts) -> PlacementPlan:
    """Begin a planned move to `target` ("" for the best other node)."""
    current = plan.table.get(volume)
    if current is None or not current.node:
        raise RequestRefused(f"volume {volume} is not being served; start it with `hactl volume start {volume}`")
    others = [name for name in placement.candidates(plan, volume, facts) if name != current.node]
    target = target or (others[0] if others else "")
    if target == current.node:
        raise RequestRefused(f"volume {volume} is already on {target}")
    if target not in others:
        raise RequestRefused(f"{target or 'no other node'} is not ready to take {volume}; see `hactl status`")
    plan = replace(plan, prefer={**plan.prefer, volume: target})
    return placement.release(plan, volume, current.node, cause, facts)
