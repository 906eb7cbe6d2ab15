"""The requests and notices that one node sends to another, and their replies."""

from __future__ import annotations

from dataclasses import dataclass

from fs.shared.decode import FromAnyRelease


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRequest(FromAnyRelease):
    """Carries a `DaemonRequest`. It is carried out once, however often it comes with the same `ident`."""

    ident: str
    verb: str
    args: dict[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rescan(FromAnyRelease):
    """A volume was added, formatted or removed (its UUID): read the labels again, now."""

    removed: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeoverFinished(FromAnyRelease):
    """An entry for every node's history."""

    takeover: dict[str, object]
    asked: bool = False
    """It answers a `HistoryQuery`, and may be old."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryQuery(FromAnyRelease):
    """Asks for entries of the history that are not among these."""

    known: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeProposal(FromAnyRelease):
    """The leader of `term` proposes a change of the configuration (`nodewatch.consensus.membership.Change.to_plain`).

    `digest`: of the configuration that results. `secret`: the new key in hex, or ""."""

    term: int
    change: dict[str, object]
    digest: str
    secret: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeDetails(FromAnyRelease):
    """A change that was chosen and is to be made, or the reply to a `ChangeQuery`."""

    change: dict[str, object]
    digest: str
    secret: str
    chosen: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeQuery(FromAnyRelease):
    """Asks for the change with this digest, which the receiver accepted."""

    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReply(FromAnyRelease):
    """To the request with this `ident`. `error` is empty when it was carried out or is under way."""

    ident: str
    error: str
    result: dict[str, object]
    code: str | None = None
    """The `RefusalCode` of the error."""
