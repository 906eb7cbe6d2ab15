"""Decides what this node knows too uncertainly to rely on it. No failover depends on that. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from nodewatch.ipc.view import View

STALE_VIEW_MS = 2500
"""Node watch sends a view at least once a second."""
CATCH_UP_MS = 3000
"""A node that was silent repeats the version of its report within this time (`updates.AGAIN`)."""


@dataclass(slots=True)
class Freshness:
    """All times are on this node's monotonic clock."""

    silence_ms: int
    """After this time, node watch finds a silent node overdue."""
    view_ms: int = 0
    """When the last view came."""
    _view_trusted_ms: int = 0
    _silent: frozenset[str] = frozenset()
    _returned_ms: dict[str, int] = field(default_factory=dict)

    def note(self, view: View, now_ms: int) -> None:
        if self.view_ms and now_ms - self.view_ms >= STALE_VIEW_MS:
            self._view_trusted_ms = now_ms + max(self.silence_ms, CATCH_UP_MS)
        silent = frozenset(name for name, node in view.nodes.items() if node.state != "alive")
        self._returned_ms |= dict.fromkeys(self._silent - silent, now_ms)
        self.view_ms, self._silent = now_ms, silent

    def view_is_current(self, now_ms: int) -> bool:
        """After a pause, node watch reads the heartbeats that waited, and takes their senders for alive for a while.
        The reports of all other nodes may be outdated, too."""
        return now_ms - self.view_ms < STALE_VIEW_MS and now_ms >= self._view_trusted_ms

    def catching_up(self, now_ms: int) -> frozenset[str]:
        """Returns the nodes whose last report may be from before their silence."""
        return frozenset(name for name, at_ms in self._returned_ms.items() if now_ms - at_ms < CATCH_UP_MS)
