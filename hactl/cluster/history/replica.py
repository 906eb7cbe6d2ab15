"""Keeps the history equal on all nodes. `store.py` explains how."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from hactl.cluster.history.store import History, takeover_in
from hactl.cluster.messages import HistoryQuery, HistoryState, Message, TakeoverFinished
from hactl.protocol.history import HistoryEntry
from nodewatch._host import FIELDS, NOTICE
from nodewatch.ipc.view import View

_log = logging.getLogger(__name__)


@dataclass(slots=True, kw_only=True)
class HistoryReplica:
    """All methods run on the event loop."""

    history: History
    send: Callable[[str, Message], None]
    unix_ms: Callable[[], float]
    count: Callable[[HistoryEntry], None]
    """Receives each takeover that ended just now, on any node."""
    _digests: dict[str, str] = field(default_factory=dict)
    _queries: int = 0

    def record(self, kind: str, body: Mapping[str, object]) -> None:
        """Adds an entry to the history of every node, and to the log of this one."""
        entry = self.history.make(kind, body, self.unix_ms())
        _log_entry(entry)
        if takeover := takeover_in(entry):
            self.count(takeover)
        if not self.history.add(entry):
            _log.warning("the history refused this node's own entry; please report it: %.500r", entry)
        self.send("*", TakeoverFinished(takeover=entry))

    def heard(self, node: str, state: HistoryState) -> None:
        self._digests[node] = state.digest
        self.history.heard(state)

    def take(self, sender: str, message: TakeoverFinished | HistoryQuery) -> None:
        if isinstance(message, HistoryQuery):
            for entry in self.history.lacking(message.known):
                self.send(sender, TakeoverFinished(takeover=entry, asked=True))
            return
        if not message.asked and (takeover := takeover_in(message.takeover)):
            self.count(takeover)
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


def _log_entry(entry: Mapping[str, object]) -> None:
    """Steps and dates are only in `hactl history`."""
    left_out = ("kind", "number", "unix_ms", "steps")
    words = (f"{name}={value}" for name, value in entry.items() if name not in left_out and value not in ("", None))
    failed, gone = entry.get("verdict") == "failed", entry.get("state") in ("lost", "revoked", "stopped")
    level = logging.ERROR if failed else logging.WARNING if gone or entry.get("no_client_returned") else NOTICE
    fields = {name: entry[name] for name in FIELDS if name in entry}
    _log.log(level, "event=%s %s", entry["kind"], " ".join(words), extra=fields)
