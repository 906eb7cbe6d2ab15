"""Keeps the history equal on all nodes. `store.py` explains how."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from hactl.cluster.history.store import History, log_line
from hactl.cluster.messages import HistoryQuery, HistoryState, Message, TakeoverFinished
from hactl.journal import WARNING
from nodewatch.ipc.view import View


@dataclass(slots=True, kw_only=True)
class HistoryReplica:
    """All methods run on the event loop."""

    history: History
    send: Callable[[str, Message], None]
    log: Callable[[str], None]
    unix_ms: Callable[[], float]
    count: Callable[[Mapping[str, Any]], None]
    """Receives each entry that was made just now, on any node."""
    _digests: dict[str, str] = field(default_factory=dict)
    _queries: int = 0

    def record(self, kind: str, body: Mapping[str, Any]) -> None:
        """Adds an entry to the history of every node, and to the log of this one."""
        entry = self.history.make(kind, body, self.unix_ms())
        self.log(log_line(entry))
        self.count(entry)
        if not self.history.add(entry):
            self.log(f"{WARNING}the history refused this node's own entry; please report it: {entry!r:.500}")
        self.send("*", TakeoverFinished(takeover=entry))

    def heard(self, node: str, state: HistoryState) -> None:
        self._digests[node] = state.digest
        self.history.heard(state)

    def take(self, sender: str, message: TakeoverFinished | HistoryQuery) -> None:
        if isinstance(message, HistoryQuery):
            for entry in self.history.lacking(message.known):
                self.send(sender, TakeoverFinished(takeover=entry, asked=True))
            return
        if not message.asked:
            self.count(message.takeover)
        self.history.add(message.takeover)

    async def catch_up(self, view: View) -> None:
        """Asks one node with a different history for the entries that this one lacks. Each call asks the next node."""
        await self.history.load()
        mine = self.history.state().digest
        others = [
            name
            for name, node in view.nodes.items()
            if name != view.me and node.state == "alive" and self._digests.get(name, "") not in ("", mine)
        ]
        if others:
            self._queries += 1
            self.send(others[self._queries % len(others)], HistoryQuery(known=self.history.known()))
