"""The history as a stream of events that an application can follow and resume (docs/manual/automation.md).

Events are in the order in which their entries reached this node. The numbers of the entries would not do for a cursor,
because an entry that was made during a network partition arrives after entries with higher numbers.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from enum import StrEnum

from hactl.cluster.history.store import BOOT, COMMAND, LEADER, NODE, TAKEOVER, History
from hactl.errors import RequestRefused
from hactl.protocol.history import ClusterEvent, HistoryEntry

NOW = "now"
"""The cursor after the newest event."""
IDLE_S = 1.0


class EventType(StrEnum):
    NODE_UP = "node-up"
    NODE_UNREACHABLE = "node-unreachable"
    NODE_REVOKED = "node-revoked"
    NODE_FENCED = "node-fenced"
    NODE_REBOOTED = "node-rebooted"
    LEADER_ELECTED = "leader-elected"
    VOLUME_SERVED = "volume-served"
    VOLUME_FAILED = "volume-failed"
    VOLUME_CHANGED = "volume-changed"
    COMMAND = "command"


_NODE_STATES = {
    "back": (EventType.NODE_UP, "is up"),
    "lost": (EventType.NODE_UNREACHABLE, "is unreachable"),
    "revoked": (EventType.NODE_REVOKED, "may not serve"),
    "stopped": (EventType.NODE_FENCED, "is fenced"),
}


def events_of(entry: HistoryEntry) -> list[ClusterEvent]:
    """An entry of a kind that only a newer release knows has no events."""
    return [
        ClusterEvent(
            cursor=f"{entry.id}.{index}",
            type=kind,
            node=node or None,
            volume=entry.volume or None,
            text=f"{text}: {entry.cause}" if entry.cause else text,
            number=entry.number,
            unix_ms=entry.unix_ms,
        )
        for index, (kind, node, text) in enumerate(_meanings(entry))
    ]


def _meanings(entry: HistoryEntry) -> Iterator[tuple[EventType, str, str]]:
    kind, node = entry.kind, entry.node
    if kind == NODE and entry.state in _NODE_STATES:
        event, words = _NODE_STATES[entry.state]
        yield event, node, f"node {node} {words}"
    elif kind == BOOT:
        yield EventType.NODE_REBOOTED, node, f"node {node} has rebooted"
    elif kind == LEADER:
        yield EventType.LEADER_ELECTED, node, f"node {node} is the leader"
    elif kind == COMMAND:
        event = EventType.VOLUME_CHANGED if entry.volume else EventType.COMMAND
        yield event, "", f"command `{entry.command}` by {entry.by}"
    elif kind == TAKEOVER:
        volume, source, target = entry.volume, entry.from_, entry.to
        if entry.verdict != "serving":
            yield EventType.VOLUME_FAILED, target, f"node {target} could not serve volume {volume}"
            return
        if entry.fenced and source not in ("", target):
            yield EventType.NODE_FENCED, source, f"node {source} is fenced from volume {volume} by {entry.fenced}"
        yield EventType.VOLUME_SERVED, target, f"node {target} serves volume {volume}"


async def subscribe(history: History, after: str, follow: bool) -> AsyncIterator[ClusterEvent | None]:
    """Yields the events after a cursor, or all that are kept. Raises RequestRefused for an unknown cursor.

    While nothing happens it yields None every `IDLE_S`, so that the caller can notice a subscriber that has left."""
    await history.load()
    position = _start(history, after)
    if after not in ("", NOW) and (begun := history.entry(position)):
        rest = events_of(begun)
        for event in rest[[each.cursor for each in rest].index(after) + 1 :]:
            yield event
    while True:
        while arrived := _arrived_after(history, position):
            for position in arrived:
                if (entry := history.entry(position)) is None:
                    raise _missed(position)
                for event in events_of(entry):
                    yield event
                await asyncio.sleep(0)  # A long backlog must not delay a failover.
        if not follow:
            return
        if not await history.grows(IDLE_S):
            yield None


def _start(history: History, cursor: str) -> str:
    """Returns the id of the entry at the cursor, or "" for the beginning."""
    if cursor == NOW:
        return next(reversed(history.known()), "")
    ident = cursor.partition(".")[0]
    entry = history.entry(ident)
    if cursor and (entry is None or cursor not in [event.cursor for event in events_of(entry)]):
        raise _missed(cursor)
    return ident


def _arrived_after(history: History, ident: str) -> tuple[str, ...]:
    known = history.known()
    if ident and ident not in known:
        raise _missed(ident)
    return known[known.index(ident) + 1 :] if ident else known


def _missed(cursor: str) -> RequestRefused:
    return RequestRefused(
        f"the cursor {cursor!r} is not in the history of this node, so events may be missing; "
        "subscribe again with `--after now`, and read `hactl status`"
    )
