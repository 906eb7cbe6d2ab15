"""The order to reboot hosts in turn or to shut them down together, and its next step. Pure.

It names the boot of each host, so a host obeys it at most once, however long the order is stored.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from hactl.config.directives import Directive, DirectiveValue
from hactl.protocol.rolling import reboot_obstacle
from hactl.protocol.status import ClusterStatus

REBOOT = "reboot"
TURN_MS = 60_000
"""A host that has not acted on its turn within this time waits for a new one."""
PATIENCE_MS = 3600_000
"""The order expires if no host has returned for this long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RebootOrder(DirectiveValue):
    boots: dict[str, str] = field(default_factory=dict)
    """The boot that each host has yet to end, in the order of their turns."""
    power_off: bool = False
    turn_until_unix_ms: int = 0
    """Until then the first host may reboot, or all may shut down. Each turn begins with a new directive, from whose age
    `pending` derives this time for the caller's clock."""
    done: bool = False

    @classmethod
    def pending(cls, directive: Directive, now_unix_ms: float) -> RebootOrder | None:
        if not directive.in_force(now_unix_ms) or directive.done:
            return None
        order = cls.of(directive)
        if order.turn_until_unix_ms and directive.lasts_ms:
            return replace(order, turn_until_unix_ms=int(now_unix_ms) + TURN_MS - directive.spent_ms)
        return order

    @property
    def has_ended(self) -> bool:
        return self.done

    def is_due(self, node: str, boot: str, now_unix_ms: float) -> bool:
        due = list(self.boots.items())[: None if self.power_off else 1]
        return (node, boot) in due and now_unix_ms < self.turn_until_unix_ms

    def advanced(self, state: ClusterStatus, boots: Mapping[str, str], now_unix_ms: int) -> tuple[RebootOrder, str]:
        """Returns the order that the leader is to store, and what it waits for. `boots` are those of working nodes."""
        nodes = {node.name for node in state.nodes}
        left = {name: boot for name, boot in self.boots.items() if name in nodes and boots.get(name, boot) == boot}
        first = next(iter(self.boots), "")
        if self.power_off:
            return replace(self, done=not left), "the hosts are shutting down"
        if first and first not in left:
            return replace(self, boots=left, turn_until_unix_ms=0), f"{first} has rebooted"
        if first and (now_unix_ms < self.turn_until_unix_ms or first not in boots):
            return self, f"{first} reboots"
        if blocker := reboot_obstacle(state, first):
            return self, f"waiting, because {blocker}"
        if not first:
            return replace(self, done=True), "all hosts are back"
        return replace(self, turn_until_unix_ms=now_unix_ms + TURN_MS), f"{first} reboots"
