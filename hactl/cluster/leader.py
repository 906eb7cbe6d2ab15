"""The leader's part of hactld: decides on every change, and sends its assignments to all nodes."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from hactl.cluster import placement
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import Assign
from hactl.cluster.node_fencing import Fencer
from hactl.cluster.placement import PlacementPlan, commands
from hactl.cluster.placement.disk_orders import orders_to_reconnect, readdressed_disks
from hactl.cluster.placement.effects import knows_all_orders
from hactl.config.directive_store import Directives
from hactl.config.directives import Directive, fence_of, power_off_of
from hactl.config.local_disks import SharedDisk
from hactl.config.orders import VolumeOrder
from hactl.errors import RequestRefused
from hactl.protocol.placement import FenceNode, PlacementReply, PlacementRequest, StopVolume, UnfenceNode

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Leader:
    """`revoke` and `restore` go to node watch; `send` to every node, this one included."""

    revoke: Callable[[str], None]
    restore: Callable[[str], None]
    send: Callable[[Assign], None]
    fencer: Fencer
    directives: Directives
    plan: PlacementPlan | None = None
    _sent: Assign | None = None

    def step_down(self) -> None:
        self.plan = self._sent = None
        self.fencer.close()

    def decide(self, facts: ClusterFacts, *, repeat: bool = False) -> None:
        """Sends the assignments if they changed, or to `repeat` them (once a second)."""
        before = self.plan
        known = before if before is not None else placement.begin(facts.term, facts)
        self.plan = plan = placement.decide(known, facts)
        for volume, why in plan.blocked.items():
            if known.blocked.get(volume) != why:
                _log.warning("leader: volume=%s not assigned: %s", volume, why)
        self.directives.learn(plan.ended)
        readdressed = dict(readdressed_disks(facts)) if knows_all_orders(plan, facts) else {}
        for subject, directive in readdressed.items():
            _log.info("leader: %s has the address %s now", subject, SharedDisk.of(directive).address)
        for subject, directive in (*readdressed.items(), *orders_to_reconnect(readdressed, facts)):
            self.directives.issue(subject, directive, facts.term, facts.base)
        self._follow_power_orders(plan, facts)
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

    def _follow_power_orders(self, plan: PlacementPlan, facts: ClusterFacts) -> None:
        """Withdraws the confirmation that a node is off when the node has returned, and switches nodes on."""
        orders = facts.orders
        for name, node in facts.nodes.items() if orders.directives else ():
            if node.alive and orders.about(power_off_of, name).on:
                self.directives.issue(power_off_of(orders.numbers[name]), Directive(), facts.term, facts.base)
            if orders.to_switch_on(name) and knows_all_orders(plan, facts):
                done = {fence_of(orders.numbers[name]): replace(orders.about(fence_of, name), done=True)}
                self.fencer.switch_on(name, partial(self.directives.learn, done))

    def request(self, request: PlacementRequest, facts: Callable[[], ClusterFacts]) -> PlacementReply:
        """Issues the directive for a command, and acts on it. Raises RequestRefused, and has changed nothing then."""
        if self.plan is None:
            raise RequestRefused("this node has just become the leader and is still collecting reports; try again")
        self.decide(facts())  # The facts may be newer than the last decision.
        before = facts()
        order = commands.placement_order(request, self.plan, before)
        if isinstance(request, FenceNode | UnfenceNode):
            self.fencer.require_level(request.node, request.level)
        issued = self.directives.issue(order.subject, order.directive, before.term, before.base)
        _log.info("leader: command %s %s", request.VERB, request.to_args())
        self.decide(facts(), repeat=True)
        return PlacementReply(
            target=VolumeOrder.of(issued).target,
            unchanged=not order.changed and not VolumeOrder.of(issued).wanted,
            withdrawn=order.changed and isinstance(request, StopVolume),
            subject=order.subject,
            term=issued.term,
            number=issued.number,
        )
