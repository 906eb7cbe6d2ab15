"""Carries out the order to reboot or shut down the hosts. `hactl/config/reboot_order.py` decides."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from hactl.background import Job
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.disk_orders import require_reports
from hactl.cluster.placement.effects import knows_all_orders
from hactl.config.directives import NO_DIRECTIVE, Directive
from hactl.config.reboot_order import PATIENCE_MS, REBOOT, TURN_MS, RebootOrder
from hactl.errors import RequestRefused
from hactl.feature import Feature
from hactl.node import Node
from hactl.protocol.handling import handler
from hactl.protocol.rolling import GetReboot, RebootHosts, RebootProgress
from hactl.protocol.status import ClusterStatus
from nodewatch._host import NOTICE

_log = logging.getLogger(__name__)

PASS_S = 1.0


def _boots(facts: ClusterFacts) -> dict[str, str]:
    return {name: report.host_boot for name, report in facts.working() if report and report.host_boot}


def reboot_directive(request: RebootHosts, facts: ClusterFacts) -> Directive:
    """Raises RequestRefused."""
    if not request.nodes:
        return Directive(by=request.by)
    require_reports(facts)
    boots, now_ms = _boots(facts), facts.now_unix_ms
    if absent := [name for name in request.nodes if name not in boots]:
        raise RequestRefused(f"hactld on {', '.join(absent)} does not answer. Nothing was changed")
    if not request.power_off and RebootOrder.pending(facts.orders[REBOOT], now_ms):
        raise RequestRefused("the hosts are already being rebooted or shut down; see `hactl status`")
    turn_ms, named = now_ms + TURN_MS if request.power_off else 0, {name: boots[name] for name in request.nodes}
    order = RebootOrder(boots=named, power_off=request.power_off, turn_until_unix_ms=turn_ms)
    return order.stored(request.by).lasting(TURN_MS if request.power_off else PATIENCE_MS, now_ms)


def reboot_progress(state: ClusterStatus, facts: ClusterFacts) -> RebootProgress:
    if (order := RebootOrder.pending(facts.orders[REBOOT], facts.now_unix_ms)) is None:
        return RebootProgress(done=facts.orders[REBOOT].done)
    return RebootProgress(step=order.advanced(state, _boots(facts), facts.now_unix_ms)[1])


@dataclass(slots=True, kw_only=True)
class RebootDriver(Feature):
    """All methods run on the event loop. `systemctl` gets "reboot" or "poweroff"."""

    node: Node
    state: Callable[[], ClusterStatus]
    systemctl: Callable[[str], Awaitable[None]]
    _job: Job = field(init=False)
    _obeyed: tuple[int, int] | None = None

    def __post_init__(self) -> None:
        self._job = Job(self.node.jobs, "rebooting or shutting down", self._advance, self._period_s)

    def _pending(self) -> RebootOrder | None:
        return RebootOrder.pending(self.node.directives[REBOOT], int(self.node.clock.unix_ms()))

    def _period_s(self) -> float | None:
        return PASS_S if self._pending() else None

    def on_directives(self) -> None:
        self._job.resume()

    @handler
    async def progress(self, request: GetReboot) -> RebootProgress:
        return reboot_progress(self.state(), self.node.facts())

    async def _advance(self) -> None:
        if (order := self._pending()) is None:
            return
        facts, now_ms = self.node.facts(), int(self.node.clock.unix_ms())
        node, directive = self.node, facts.orders[REBOOT]
        if node.leads and node.leader.plan is not None and knows_all_orders(node.leader.plan, facts):
            after = order.advanced(self.state(), _boots(facts), now_ms)[0]
            if after != order:
                left_ms = directive.left_ms(now_ms) if after.boots == order.boots else PATIENCE_MS
                following = after.stored(directive.by).lasting(left_ms, now_ms)
                node.directives.issue(REBOOT, following, facts.term, facts.base)
                return
        # The leader may be the first to go, so the others must know the order before.
        copies = ((report.directives if report else {}).get(REBOOT, NO_DIRECTIVE) for _, report in facts.working())
        is_known = all(copy.serial == directive.serial for copy in copies)
        is_known &= node.freshness.view_is_current(facts.now_ms)  # After a pause, the turn may have ended unnoticed.
        if is_known and order.is_due(node.config.me, node.host_boot, now_ms) and self._obeyed != directive.serial:
            action = "poweroff" if order.power_off else "reboot"
            _log.log(NOTICE, "running `systemctl %s`, as %s has ordered", action, directive.by)
            await self.systemctl(action)
            self._obeyed = directive.serial
