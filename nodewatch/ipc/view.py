"""What node watch tells its daemon: one picture of the cluster as this node sees it now.

Durations are whole milliseconds. `at_ms` is this host's CLOCK_BOOTTIME when the picture was taken, so a
reader on the same host can turn "in 400 ms" into a point of time that does not move while the message waits
in a queue.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, TypedDict

from fs.shared.decode import FromAnyRelease
from nodewatch.consensus.membership import AcceptedView
from nodewatch.ipc.details import FallbackView, ProbeView
from nodewatch.lease.gates import GateState

NodeState = Literal["alive", "overdue", "unheard"]
"""alive: heard within overdue_ms. overdue: was heard, then fell silent. unheard: not heard since this process
began."""

DaemonState = Literal["ok", "hung", "gone", "absent"]
"""ok: beats. hung: connected, no beat for daemon_hang_ms. gone: socket closed, may come back. absent: not
coming."""

LinkState = Literal["up", "silent", "down", "unheard"]
"""up: heard on it within overdue_ms (of this node itself: nothing is known against it). silent: was heard. down: this
host's kernel says that it cannot work."""

RoleName = Literal["leader", "candidate", "follower"]


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkView(FromAnyRelease):
    """One heartbeat link towards one node; of this node itself: what the kernel says of it."""

    address: str
    """Of that node."""
    state: LinkState
    why: str = ""
    """When down."""
    heard_ms_ago: int | None = None
    rtt_ms: float | None = None
    """Over the fastest link, measured; over a slower one that figure and twice its lag, as if both ways were alike."""
    loss_percent: int | None = None
    """Of its last 64 heartbeats; None while too few were sent."""
    hears_us: bool | None = None
    """Does that node say that it hears us on this link? None = it said nothing yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigView(FromAnyRelease):
    """The configuration that this node is at, and the change that it knows of. See `membership.py`.

    `accepted_by`, `safe_in_ms`, `blocked` and `must_take` are the leader's books; a follower's are empty."""

    version: int = 1
    digest: str = ""
    """In hex."""
    accepted: AcceptedView | None = None
    """What this node accepted and has not made yet."""
    accepted_by: tuple[str, ...] = ()
    safe_in_ms: int | None = None
    """Once the change is chosen: how long until nodes may make it; 0 = now. Else None."""
    blocked: str = "this node is not the leader"
    """Why no change can be proposed now; "" = one can."""
    must_take: tuple[str, str] | None = None
    """(node, digest): only this change can be proposed: it was accepted there under an earlier leader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeView(FromAnyRelease):
    """One configured node. `confirmed` and `safe_in_ms` are filled in by the leader only."""

    state: NodeState
    generation: int
    """Grows with every start of that node's node watch; 0 while unheard."""
    heard_ms_ago: int | None
    daemon: DaemonState
    revoked: bool
    confirmed: bool
    """A majority promised to acknowledge this node no more: no new lease can begin until it is restored."""
    safe_in_ms: int | None
    """When confirmed: how long until its last lease must have ended, 0 = it has. Else None."""
    gave_up: bool
    """Its newest heartbeat says that it closed its gates itself and holds no lease."""
    why: str
    """What the verdict rests on, for people."""
    rtt_ms: float | None
    links: tuple[LinkView, ...] = ()
    """In the order of the configuration."""
    probe: ProbeView | None = None
    reachable_from: tuple[str, ...] = ()
    """Other nodes that say that they hear it. Hearsay: it lets nobody serve and revokes nobody."""
    promised_by: tuple[str, ...] = ()
    """Who promised to acknowledge it no more; on the leader only."""
    config_version: int = 0
    """The version of its configuration; 0 while unheard."""
    quick: bool = False
    """Its newest heartbeat promised a short lease: `core/pace.py`."""
    messages_delayed: bool = False
    """A message of its hactld was lost on the network, and later ones wait until it is sent again."""
    cannot_vote: bool = False
    """Its node watch cannot store its state, because a write was refused or hangs. False while it is silent."""
    last_life: int | None = None
    """Only the leader fills this in, for a confirmed revocation. If it is equal on two occasions, even under different
    leaders, no node lease of that node began between them. None means that this cannot be proved yet."""


FALLBACK_REASONS = ("acknowledgement", "stall", "loss")


class WitnessLunView(TypedDict):
    wwid: str
    epoch: int
    claimed_by: str


class WitnessView(TypedDict, total=False):
    """It has all keys, or none if no quorum witness is configured. Every release sends that as an empty object."""

    state: str
    """One of idle, racing, using and lost."""
    epoch: int
    checked_ms_ago: int | None
    used_by: list[str]
    luns: list[WitnessLunView]
    problem: str
    waits_for: str


@dataclass(frozen=True, slots=True, kw_only=True)
class View(FromAnyRelease):
    me: str
    generation: int
    at_ms: int
    term: int
    role: RoleName
    leader: str | None
    quorum: bool
    """This node hears a majority of the configured nodes, itself included."""
    lease_left_ms: int
    """0 = this node must not serve."""
    revoked: bool
    """The cluster revoked this node: its gates are shut until the leader restores it and hactld registers them
    anew."""
    yielded: bool
    config_mismatch: tuple[str, ...] = ()
    """Nodes whose configuration differs from ours; they count for no lease, vote or promise until it is
    equal."""
    conflict: tuple[str, ...] = ()
    """Sentences: two nodes that use one number, name or address."""
    config: ConfigView = field(default_factory=ConfigView)
    nodes: Mapping[str, NodeView] = field(default_factory=dict)
    gates: Mapping[str, GateState] = field(default_factory=dict)
    gates_expired: tuple[str, ...] = ()
    """The volumes whose gates stay closed until they are registered with a newer nfsd, including gates that hactld has
    taken back."""
    gates_limited: tuple[str, ...] = ()
    """The volumes whose gates will expire at a time that hactld has named."""
    gates_closed_ms: Mapping[str, int] = field(default_factory=dict)
    """For how long the clients of each volume have been cut off, as `lease/closures.py` counts it."""
    disks_silent: tuple[str, ...] = ()
    """The volumes whose gates expired because their disks did not answer, until hactld registers them again."""
    proven: int = 0
    """The newest token of `prove` after which a majority has acknowledged a heartbeat."""
    drops: Mapping[str, int] = field(default_factory=dict)
    witness: WitnessView = field(default_factory=lambda: WitnessView())
    watchdog: str | None = None
    """Of this host. None = off; "" = armed and patted; else why it is not patted, and when it resets the host."""
    waits_for: tuple[str, ...] | None = None
    """None: this node takes part. Else it has no state (`rejoin.py`) and waits until it heard these; () = until a
    leader vouches for it."""
    restore_token: str = ""
    """Of the newest `restore` that was carried out or ignored."""
    fallbacks: FallbackView = field(default_factory=FallbackView)
    reliefs: int = 0
    """How often this node has stopped serving for a successor in the last hour."""
    made_ms: int = 0
    """When it was made, on this host's clock since boot: a reader that was held up can tell how old it is."""


def encode_view(view: View) -> bytes:
    """The `view` message of the socket between node watch and hactld."""
    return json.dumps({"t": "view", **_fields(view)}, default=_fields, separators=(",", ":")).encode()


def _fields(part: Any) -> dict[str, Any]:
    return {name: getattr(part, name) for name in part.__dataclass_fields__}
