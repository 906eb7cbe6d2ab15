"""Says in an administrator's words why something is in the history. The entries keep the words of the protocol."""

from __future__ import annotations

import re
from collections.abc import Sequence

from hactl.protocol.history import HistoryEntry

_ORDERED_WITHIN_MS = 600_000


def explained(entry: HistoryEntry, known: Sequence[HistoryEntry]) -> str:
    """`known` is the whole history."""
    if drained := re.fullmatch(r"(\S+) is on standby", entry.cause):
        return _drain(drained[1], entry, known)
    return re.sub(r"^(\S+) is overdue and revoked$", r"\1 stopped responding", entry.cause)


def _drain(node: str, move: HistoryEntry, known: Sequence[HistoryEntry]) -> str:
    """The command is recorded when it returns, which may be before or after the move."""

    def distance_ms(entry: HistoryEntry) -> int:
        return abs(entry.unix_ms - move.unix_ms)

    def is_order(entry: HistoryEntry) -> bool:
        is_local = entry.command in ("drain", "stop-node") and entry.by.endswith(f" on {node}")
        return (is_local or entry.command == f"set-drained {node} on=yes") and distance_ms(entry) < _ORDERED_WITHIN_MS

    if (order := min(filter(is_order, known), key=distance_ms, default=None)) is None:
        return f"{node} is drained"
    return f"{node} is shutting down" if order.command == "stop-node" else f"{node} is drained by {order.by}"


def is_routine(entry: HistoryEntry, known: Sequence[HistoryEntry]) -> bool:
    """Elections are routine. So is it that the nodes of a new cluster get their first node lease."""
    if entry.kind != "node":
        return entry.kind == "leader"
    first, *others = (each for each in known if each.kind == "node" and each.node == entry.node)
    is_new = first.state == "revoked" and not any(each.volume for each in known[: known.index(first)])
    return is_new and (entry is first or (entry.state == "back" and entry is others[0]))
