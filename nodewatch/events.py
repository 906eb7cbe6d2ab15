"""What happened, for the core, and what it wants done."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from fs.shared.decode import FromAnyRelease
from nodewatch.config.cluster import ClusterConfig
from nodewatch.consensus.membership import Change
from nodewatch.consensus.stable import Stable
from nodewatch.liveness.disks import VolumeDisks
from nodewatch.wire.heartbeat import LunClaim
from nodewatch.witness.rules import RaceCall


@dataclass(frozen=True, slots=True, kw_only=True)
class Timed(FromAnyRelease):
    now_ms: int
    """This node's clock, read after it happened."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tick(Timed):
    """Nothing happened until `NodeWatch.deadline_ms`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Datagram(Timed):
    source: str
    """The sender's IP address, as far as the engine knows it."""
    data: bytes
    link: int = 0
    """The heartbeat link on which it came."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupChanged(Timed):
    """An engine that knows says who is there. Never comes with the builtin one."""

    present: frozenset[int]
    """Node numbers, this node's among them if it is in the group itself. Nobody else can be heard now."""
    quorate: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkChanged(Timed):
    """This host's kernel says of a heartbeat link what keeps it from working; "" = nothing (any more)."""

    link: int
    trouble: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Persisted(Timed):
    """`stable` is on the disk, fsync done."""

    stable: Stable


@dataclass(frozen=True, slots=True, kw_only=True)
class DaemonBeat(Timed):
    """hactld said hello or beat."""

    held: int | None = None
    """Volumes that it has in hand and whose disk is its own; None = it did not say."""
    lost: int | None = None
    """Volumes that it lost and could not let go yet."""
    awaits_successor: bool = False
    """If hactld falls silent, the node may serve until another one relieves it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DaemonGone(Timed):
    """hactld's connection ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DisksNamed(Timed):
    """hactld names the disks that node watch must read for this volume when the keepalives stop."""

    volume: str
    disks: VolumeDisks


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskRead(Timed):
    device: str
    good: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Resumed(Timed):
    """This host was paused together with its clocks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProofWanted(Timed):
    """hactld wants to know when a majority has acknowledged a heartbeat that leaves after this event."""

    token: int
    claimed: bool
    """Another host claims a floating IP of this node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GateGiven(Timed):
    volume: str
    exact: bool = False
    """The kernel shuts it at the deadline that each renewal names, not a lifetime after the renewal."""
    nfsd_started_ms: int
    """When the running nfsd began its grace period, on this node's clock. 0 means that hactld does not know."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GateLimited(Timed):
    """The gate is to expire at `until_ms` on this node's clock, even if hactld has ended by then."""

    volume: str
    until_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class GateTaken(Timed):
    """hactld wanted the gate closed and forgotten; the edge did both. `closed`: the kernel said so."""

    volume: str
    closed: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class GatesRenewed(Timed):
    """`now_ms` was read after the kernel answered. False: not done, or the clock had passed
    `not_after_ms`."""

    results: Mapping[str, bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class GatesClosed(Timed):
    """True: surely closed."""

    results: Mapping[str, bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class RevokeRequested(Timed):
    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreRequested(Timed):
    node: str
    token: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ViewWanted(Timed):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class YieldWanted(Timed):
    yielded: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class WitnessRead(Timed):
    """hactld read the witness's LUNs: by WWID the newest claim on each that answered. `problem`: "" = all did."""

    luns: Mapping[str, LunClaim]
    problem: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Raced(Timed):
    """What came of a `RaceCall`. `won`: the LUNs `claimed` have `epoch`, read back. `lost`: others did. `unknown`: read
    back as far as they answered, neither is sure."""

    id: int
    outcome: Literal["won", "lost", "unknown"]
    epoch: int
    claimed: tuple[str, ...]
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class WitnessChecked(Timed):
    """A check of the claim of `epoch`. `at_ms`: this node's clock, read BEFORE the first command of the check."""

    epoch: int
    at_ms: int
    good: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class WitnessForced(Timed):
    """The operator says that the nodes that are not heard are off: take the witness over, whoever used it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodesOff(Timed):
    """The operator says that these nodes are off, or were never installed: J2 of `rejoin.py`."""

    nodes: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageWanted(Timed):
    to: str
    """A node's name, or "*" for all others."""
    message: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeProposed(Timed):
    """hactld of the leader wants the configuration to change (rules of `membership.py`). `digest`: of what it
    leads to, in hex, as hactld made it."""

    change: Change
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeOffered(Timed):
    """The leader of `term` proposes it, and hactld found that it can be made here."""

    term: int
    change: Change
    digest: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeMade(Timed):
    """It was chosen, and is durable here. `keys`: those that count from now on, the one to seal under first."""

    change: Change
    keys: tuple[bytes, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Stop(Timed):
    """The process was asked to end: shut the gates. `Farewell` follows when that was tried."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Farewell(Timed):
    """Send the last heartbeat. Nothing follows."""


Event = (
    Tick
    | Datagram
    | GroupChanged
    | LinkChanged
    | Persisted
    | DaemonBeat
    | DaemonGone
    | DisksNamed
    | DiskRead
    | Resumed
    | ProofWanted
    | GateGiven
    | GateLimited
    | GateTaken
    | GatesRenewed
    | GatesClosed
    | RevokeRequested
    | RestoreRequested
    | ViewWanted
    | YieldWanted
    | WitnessRead
    | Raced
    | WitnessChecked
    | WitnessForced
    | NodesOff
    | MessageWanted
    | ChangeProposed
    | ChangeOffered
    | ChangeMade
    | Stop
    | Farewell
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Transmit:
    """Send one datagram to each of these node numbers."""

    to: tuple[int, ...]
    datagram: bytes
    link: int | None = None
    """On this heartbeat link only; None = on every one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Persist:
    """Put it on the disk, then answer `Persisted`. Votes and promises are reported to nobody BEFORE that. Of
    several that wait, only the newest need be written."""

    stable: Stable


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewGates:
    """Read the clock again just before: not one renewal at a later time than `not_after_ms`. Answer
    `GatesRenewed`."""

    volumes: tuple[str, ...]
    not_after_ms: int
    until_ms: int
    """When exact gates shut, unless renewed again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RefuseRequests:
    """These gates let answers out and no new request in, until each is renewed again. `CloseGates` follows, whatever
    comes of this."""

    volumes: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CloseGates:
    """Now. Answer `GatesClosed`."""

    volumes: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadDisks:
    """Read from each device without waiting for it, and answer `DiskRead`."""

    devices: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Deliver:
    """A peer's hactld sent this to ours."""

    sender: str
    message: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Configured:
    """From now on this is the configuration: send to the addresses of its nodes."""

    config: ClusterConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchWitness:
    """Check the claim of this epoch several times a second from now on, and answer `WitnessChecked`; 0 = no more."""

    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Publish:
    """Show `NodeWatch.view` to whoever listens."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pat:
    """Pat the watchdog, if the clock has not reached `not_after_ms` (None: whenever; D5 of `watchdog.py`)."""

    not_after_ms: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Disarm:
    """The watchdog is needed no more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartAnew:
    """End this process in order, and start another one: this one went back in time, or a copy has displaced it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Log:
    """One line of the log. `serious` makes it a warning, and `fields` are the fields of its journal entry."""

    text: str
    serious: bool = False
    fields: Mapping[str, object] = field(default_factory=dict, compare=False)


Effect = (
    Transmit
    | Persist
    | RenewGates
    | RefuseRequests
    | CloseGates
    | ReadDisks
    | Deliver
    | Configured
    | RaceCall
    | WatchWitness
    | Publish
    | Pat
    | Disarm
    | StartAnew
    | Log
)
