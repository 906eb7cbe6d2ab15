"""What node watch knows: one `State`, with a `Peer` for every other node and a group of fields for each subject.

`watch.py` creates the state and passes it to the other modules of this package, which change it in place.

All times are milliseconds of this node's clock.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from nodewatch import events as ev
from nodewatch.config.cluster import NodeConfig
from nodewatch.config.timing import Timing
from nodewatch.consensus.election import Election
from nodewatch.consensus.membership import Membership
from nodewatch.consensus.rejoin import Rejoin
from nodewatch.consensus.stable import Stable
from nodewatch.consensus.storing import Storing
from nodewatch.core.peer import Peer
from nodewatch.lease.gates import Gates, GateState
from nodewatch.lease.own import OwnLease
from nodewatch.lease.promises import Promises, RevocationTable
from nodewatch.lease.watchdog import Watchdog
from nodewatch.liveness.daemon import DaemonWatch
from nodewatch.liveness.disks import DiskWatch
from nodewatch.transport.admission import Admission
from nodewatch.wire.delta import SentTable
from nodewatch.wire.frames import Cipher
from nodewatch.wire.heartbeat import DaemonStatus, Role
from nodewatch.witness.rules import Arbitration

FAR_MS = 1 << 60
"""Never."""
UNDELIVERED = "a message to another node's hactld was not delivered"
"""Counted in `View.drops`."""


class Reminder(NamedTuple):
    """A peer does not hear this node, or wants to hear it at once: heartbeats to repeat."""

    next_ms: int
    until_ms: int


class Favour(NamedTuple):
    """`asker` wants to know when `subject` is heard."""

    asker: int
    subject: int
    ident: int
    until_ms: int


@dataclass(slots=True, kw_only=True, eq=False)
class LivenessState:
    """When this node considers a peer silent, and which links work: `detector.py`, `pace.py`."""

    overdue_ms: int
    """Silence that makes a node overdue."""
    quick: bool = False
    """The newest heartbeat promised R11."""
    said_quick_ms: int = -FAR_MS
    """When a heartbeat last did."""
    calm_from_ms: int
    """No heartbeat promises R11 before that."""
    fallbacks: Counter[str] = field(default_factory=Counter)
    """How often this node changed from quick to patient after a disturbance, by the reason."""
    fallback_cause: str = ""
    """Of the newest one, for people."""
    fell_back_ms: int | None = None
    """When the fallback began that still lasts."""
    fallen_back_ms: int = 0
    """The total duration of the fallbacks that have ended."""
    excused_until_ms: int = 0
    """Nobody becomes overdue before that: this process did not run, and packets may wait in the socket."""
    present: frozenset[int] | None = None
    """Who is there, as an engine knows that has a membership; None = silence alone decides."""
    quorate: bool = True
    """Such an engine agrees that a majority is there."""
    down: dict[int, str] = field(default_factory=dict)
    """Links that cannot work, as this host's kernel says, and why."""


@dataclass(slots=True, kw_only=True, eq=False)
class ProbingState:
    """Heartbeats and questions that are sent out of turn: `prober.py`."""

    suspect_ms: int
    """Who is silent for so long is probed."""
    probes: int = 0
    reminders: dict[int, Reminder] = field(default_factory=dict)
    favours: list[Favour] = field(default_factory=list)
    short_ms: int = FAR_MS
    """From when on no gate could be renewed, if no acknowledgement came."""


@dataclass(slots=True, kw_only=True, eq=False)
class ConsensusState:
    """Votes, and what must survive a restart: `joining.py`, `changes.py`, `vote.py`."""

    election: Election
    durable: Stable
    """What is on the disk."""
    requested: Stable
    """What was last sent there."""
    storing: Storing
    rejoin: Rejoin | None
    """None: this node has state, or will as soon as it is durable."""
    declared_off: set[int] = field(default_factory=set)
    """Nodes that the operator says are off."""
    rival_generation: int = 0
    """If it is set, this process is about to end, and the next one must have a higher generation (J6)."""
    arbitration: Arbitration


@dataclass(slots=True, kw_only=True, eq=False)
class ServingState:
    """This node's right to serve: `serving.py`."""

    lease: OwnLease
    gates: Gates
    exact_gates: bool
    """This kernel can have gates that shut at a deadline."""
    has_lease: bool = False
    """Whether the lease was valid at the last step."""
    wanted_proof: tuple[int, int] | None = None
    """The token of hactld's open request for a proof, and the last heartbeat that left before it."""
    proven: int = 0
    disks: DiskWatch = field(default_factory=DiskWatch)
    yielded: bool = False
    stopping: bool = False
    watchdog: Watchdog | None


@dataclass(slots=True, kw_only=True, eq=False)
class RevocationState:
    """The revocations that this node promised, ordered or received: `revocation.py`."""

    promises: Promises
    table: RevocationTable
    own_mark: int
    """The newest revocation of this node that it knows of; 0 = none. Its gates are latched for it."""
    restore_token: str = ""
    heard_leader: bool = False
    """Since its start this process heard what a leader orders."""
    postponed: bool = False
    """Somebody is silent, and is not revoked yet: it may be this node that hears nobody."""
    patience_ends_ms: int
    """When a leader may revoke a node that it never heard."""


@dataclass(slots=True, kw_only=True, eq=False)
class LocalDaemonState:
    """Whether this node's hactld works, and what it was last shown."""

    watch: DaemonWatch
    status: DaemonStatus = DaemonStatus.ABSENT
    published_ms: int = 0
    shown_gates: dict[str, GateState] = field(default_factory=dict)


@dataclass(slots=True, kw_only=True, eq=False)
class SendingState:
    """Outgoing heartbeats and messages: `sender.py`."""

    cipher: Cipher
    sent_table: SentTable | None = None
    """With non-voters in the cluster; else heartbeats are whole."""
    told_seldom: tuple[int, ...] = ()
    """What the peers that are not watched know of this node."""
    pending: dict[int, Peer] = field(default_factory=dict)
    """Peers whose outbox may have something."""
    seq: int = 0
    beat_seq: int = 0
    """The newest heartbeat sent."""
    beats: int = 0
    """Heartbeats that went to everybody."""
    next_beat_ms: int = 0
    last_beat_ms: int = 0
    again_ms: int = 0
    """A second heartbeat soon after a change of the engine's membership; in the past = it went out."""


@dataclass(slots=True, kw_only=True, eq=False)
class State:
    me: NodeConfig
    timing: Timing
    guard_ms: int
    gate_ms: int
    shut_ms: int
    """Of `timing`, computed once."""
    generation: int
    """Of this process."""
    start_ms: int
    now_ms: int
    """Of the newest event."""
    effects: list[ev.Effect] = field(default_factory=list)
    """What the present step wants done, in order."""
    unsettled: bool = True
    """Something is known from which no conclusions were drawn yet."""
    urgent: bool = True
    """The others wait for a heartbeat that reports it."""
    changed: bool = True
    """hactld waits for a view."""

    # The others: who is configured, who is heard
    membership: Membership
    needed: int
    """Votes that make a majority."""
    peers: dict[int, Peer]
    watched: list[Peer] = field(default_factory=list)
    """Those of them that are."""
    admission: Admission

    liveness: LivenessState
    probing: ProbingState
    consensus: ConsensusState
    serving: ServingState
    revocation: RevocationState
    daemon: LocalDaemonState
    sending: SendingState

    @property
    def has_state(self) -> bool:
        """J1 of `consensus/rejoin.py`."""
        return self.consensus.rejoin is None and self.consensus.durable.joined

    @property
    def leads(self) -> bool:
        """This node leads, and its orders are those of the present term."""
        return (
            self.consensus.election.role == Role.LEADER and self.revocation.table.term == self.consensus.election.term
        )

    @property
    def cut_off(self) -> bool:
        """No heartbeat link of this host can work."""
        return len(self.liveness.down) == self.membership.config.links

    @property
    def lease_votes(self) -> int:
        """How many nodes make a lease of this one, itself included: a non-voter adds nothing to the majority."""
        return self.needed + (not self.me.voter)

    @property
    def spacing_ms(self) -> int:
        """Between two heartbeats or views that news cause. In a large cluster each takes milliseconds to make, and the
        same news come from every node."""
        return 0 if self.sending.sent_table is None else len(self.peers) // 3

    def add_peers(self) -> None:
        """For the configured nodes that have none."""
        config = self.membership.config
        for node in config.nodes:
            if node.number != self.me.number and node.number not in self.peers:
                self.peers[node.number] = Peer(node, self.now_ms, watched=node.voter or self.me.voter)
        self.watched = [peer for peer in self.peers.values() if peer.watched]
        if config.non_voters and self.sending.sent_table is None:
            self.sending.sent_table = SentTable()

    def name(self, number: int) -> str:
        """ "" = no such node."""
        node = self.peers[number].config if number in self.peers else self.me
        return node.name if node.number == number else ""

    def counts(self, peer: Peer) -> bool:
        """Is it heard, and part of majorities here?"""
        return peer.config.voter and peer.takes_part

    def heard_peers(self) -> list[Peer]:
        """Those that count, and reported something already."""
        return [peer for peer in self.peers.values() if peer.claim is not None and self.counts(peer)]

    def take_effects(self) -> tuple[ev.Effect, ...]:
        effects = tuple(self.effects)
        self.effects.clear()
        return effects

    def log(self, text: str, serious: bool = False, **fields: object) -> None:
        self.effects.append(ev.Log(text=text, serious=serious, fields=fields))

    def log_of(self, peer: Peer, text: str, serious: bool = False, **fields: object) -> None:
        self.log(f"node={peer.config.name} {text}", serious, node=peer.config.name, **fields)

    def lose_messages(self, count: int) -> None:
        """So many messages to another hactld were not delivered."""
        if count:
            self.admission.drops[UNDELIVERED] += count

    def announce(self, text: str = "", serious: bool = False, **fields: object) -> None:
        """Something changed that peers and hactld wait for; `text` is for the log."""
        self.unsettled = self.urgent = self.changed = True
        if text:
            self.log(text, serious, **fields)

    def announce_of(self, peer: Peer, text: str, **fields: object) -> None:
        """Nobody waits for what one non-voter finds of another."""
        self.changed = True
        self.log_of(peer, text, False, **fields)
        if peer.watched:
            self.announce()
