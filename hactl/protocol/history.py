"""What happened in the cluster: the history's entries, and events for applications (docs/manual/automation.md)."""

from __future__ import annotations

from dataclasses import dataclass

from hactl.protocol.codec import DaemonRequest, Payload


@dataclass(frozen=True, slots=True, kw_only=True)
class TimedStep(Payload):
    """One step of a takeover by the wall clock of one node, in milliseconds since the epoch."""

    name: str
    node: str
    start_unix_ms: float
    end_unix_ms: float
    detail: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryEntry(Payload):
    """The JSON has only the fields of its kind. A newer release may add kinds, but a field keeps its type."""

    id: str
    kind: str
    number: int = 0
    unix_ms: int
    cause: str
    volume: str = ""
    # A takeover has these fields. `store.Takeover` explains them.
    from_: str = ""
    to: str = ""
    epoch: int = 0
    key: str = ""
    verdict: str = ""
    leader: str = ""
    fenced: str = ""
    stall_ms: int | None = None
    no_client_returned: bool = False
    after_fault: bool = False
    steps: tuple[TimedStep, ...] = ()
    # An entry about a node or a leader has these.
    node: str = ""
    state: str = ""
    term: int = 0
    # A command has these.
    command: str = ""
    by: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class GetHistory(DaemonRequest[tuple[HistoryEntry, ...]]):
    """Returns the takeovers, oldest first. With `kind="all"` it returns the entries of all kinds."""

    VERB = "history"
    kind: str = ""
    volume: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterEvent(Payload):
    cursor: str
    type: str
    node: str | None
    volume: str | None
    text: str
    number: int
    unix_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class GetEvents(DaemonRequest[ClusterEvent]):
    """Streams the events after a cursor, or all that are kept."""

    VERB = "events"
    after: str = ""
    follow: bool = False
