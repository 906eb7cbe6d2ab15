"""The request for what node watch knows about each node."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from hactl.protocol.codec import DaemonRequest, Payload
from nodewatch.ipc.details import ProbeView


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkDetail(Payload):
    """`LinkView` explains the fields. `link` counts from 1, and `from_` is the address of the node that answers."""

    link: int
    address: str
    state: str
    why: str
    heard_ms_ago: int | None
    rtt_ms: float | None
    loss_percent: int | None
    hears_us: bool | None
    from_: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class RevocationDetail(Payload):
    revoked: bool
    confirmed: bool
    safe_in_ms: int | None
    promised_by: tuple[str, ...]
    gave_up: bool
    seen_by_leader: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class WitnessUse(Payload):
    uses: bool
    claimed_last: tuple[str, ...]
    """The WWIDs of the quorum witness's LUNs whose last claim is this node's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeDetail(Payload):
    """One node, and what its state is based on. docs/reference/json.md documents the fields."""

    schema: int = 1
    name: str
    number: int
    seen_from: str
    seen_ms_ago: int
    state: str
    why: str
    generation: int
    daemon: str
    heard_ms_ago: int | None
    rtt_ms: float | None
    probe: ProbeView | None
    reachable_from: tuple[str, ...]
    links: tuple[LinkDetail, ...]
    revoke: RevocationDetail
    votes_only: bool
    witness: WitnessUse | None
    watchdog: str | None
    ready: bool
    reasons: tuple[str, ...]
    volumes: Mapping[str, str]
    verdicts: tuple[str, ...]


class GetNodes(DaemonRequest[tuple[NodeDetail, ...]]):
    VERB = "nodes"
