"""What node watch knows: one `State`, and in it one `Peer` for every other node.

`watch.py` creates the state and passes it to the other modules of this package, which change it in place. No module
outside this package imports it.

All times are milliseconds of this node's clock.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from nodewatch import events as ev
from nodewatch.config.cluster import NodeConfig
from nodewatch.config.timing import Timing
from nodewatch.consensus.election import Claim, Election
from nodewatch.consensus.membership import Membership
from nodewatch.consensus.rejoin import Rejoin
from nodewatch.consensus.stable import Stable
from nodewatch.ipc.view import NodeState
from nodewatch.lease.gates import Gates, GateState
from nodewatch.lease.own import OwnLease
from nodewatch.lease.promises import Promises, RevocationTable
from nodewatch.lease.watchdog import Watchdog
from nodewatch.liveness.daemon import DaemonWatch
from nodewatch.transport.admission import Admission
from nodewatch.transport.streams import Inbox, Outbox
from nodewatch.wire.delta import ReceivedTable, SentTable
from nodewatch.wire.frames import Cipher
from nodewatch.wire.heartbeat import (
    PULSE,
    DaemonStatus,
    EntryFlag,
    HeartbeatFlag,
    Malformed,
    NodeStatus,
    PeerEntry,
    Role,
    decode_status,
)
from nodewatch.witness.rules import Arbitration

FAR_MS = 1 << 60
"""Never."""
UNDELIVERED = "message to a peer's hactld not delivered"
"""Counted in `View.drops`."""
SELDOM_MS = 5000
"""Between the heartbeats of two non-voters: they need each other only for the messages of their hactlds."""
COUNTED = 64
"""Loss is the share of a peer's last so many heartbeats that did not come on a link."""


@dataclass(slots=True, eq=False)
class Route:
    """How well one peer is heard on one heartbeat link.

    For people, and for messages between the daemons, which take the best link. It does not decide whether a node is
    alive: heartbeats go out on all links, and any link is good enough for that."""

    heard_ms: int | None = None
    lag_ms: int = 0
    """How much later than on the fastest link the newest heartbeat came here."""
    _came: int = 0
    """Bit k: heartbeat `_newest` - k came here."""
    _newest: int = 0
    _first: int = 0

    def count(self, number: int) -> None:
        """A heartbeat came on this link; `number` counts those of its sender."""
        if not self._came or number < self._newest - COUNTED:
            self._came, self._first, self._newest = 0, number, number  # a new process counts from 1
        if number > self._newest:
            self._came, self._newest = self._came << min(number - self._newest, COUNTED), number
        self._came = (self._came | 1 << self._newest - number) & (1 << COUNTED) - 1

    def loss_percent(self, newest: int) -> int | None:
        """`newest` is the peer's newest heartbeat on any link. None while too few were sent to say."""
        since = max(self._first, newest - COUNTED + 1)
        counted = newest - since + 1
        if not self._came or counted < COUNTED // 4:
            return None
        recent = self._came & (1 << min(max(0, self._newest - since + 1), COUNTED)) - 1
        return max(0, 100 - 100 * recent.bit_count() // counted)


@dataclass(slots=True, eq=False)
class Silence:
    """How a peer's newest silence was probed: `core/prober.py`."""

    ident: int
    asked_ms: int
    times: int = 0
    helpers: tuple[int, ...] = ()
    answered_ms: int | None = None
    """First heard again."""
    sightings: dict[int, int] = field(default_factory=dict)
    """By helper: when it heard the peer."""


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


@dataclass(slots=True, eq=False)
class Peer:
    config: NodeConfig
    since_ms: int
    """When this process began to listen for it."""
    watched: bool = True
    """It votes, or this node does: heartbeats go both ways all the time. Else every SELDOM_MS."""
    seldom_due_ms: int = 0
    routes: tuple[Route, ...] = field(init=False)
    """One for each heartbeat link."""
    newest_number: int = 0
    """Of its heartbeats, on any link."""
    outbox: Outbox = field(default_factory=Outbox)

    # Is it alive? `liveness/`
    heard_ms: int | None = None
    """When the last authentic message came."""
    overdue: bool = False
    departed: bool = False
    """Its process said goodbye."""
    silence: Silence | None = None
    reminded_ms: int | None = None
    """When it last got an extra heartbeat because it asked."""

    # What its processes reported
    ref_ms: int = field(init=False)
    """When I last received a heartbeat that I may have acknowledged; R5: a fresh process may have forgotten one."""
    echoed: int = 0
    """My newest heartbeat that it named."""
    rtt_ms: int | None = None
    mismatch: bool = False
    """What it reports counts for nothing: `consensus/membership.py`."""
    writes: int = 0
    """Of its state, as its processes before the present one reported."""

    # What its present process reported
    status: NodeStatus | None = None
    status_bytes: bytes = b""
    beat_seq: int = 0
    """Its newest heartbeat."""
    my_entry: PeerEntry | None = None
    """What it reports about me, if it speaks of my present process."""
    my_place: int = 0
    claim: Claim | None = None
    granted: bool = False
    """It may get acknowledgements and votes, as far as its configuration goes."""
    stateless_ms: int | None = None
    """When this process first reported that it has no state; None = it has."""
    went_back: bool = False
    """This process began with an older state than the one before had reported."""
    inbox: Inbox = field(default_factory=Inbox)
    table: ReceivedTable = field(default_factory=ReceivedTable)

    def __post_init__(self) -> None:
        self.ref_ms = self.since_ms
        self.routes = tuple(Route() for _ in self.config.addresses)

    @property
    def number(self) -> int:
        return self.config.number

    @property
    def alive(self) -> bool:
        return self.heard_ms is not None and not self.overdue

    @property
    def takes_part(self) -> bool:
        return self.alive and not self.mismatch and self.stateless_ms is None

    @property
    def condition(self) -> NodeState:
        return "overdue" if self.overdue else "unheard" if self.heard_ms is None else "alive"

    def silent_ms(self, now_ms: int) -> int | None:
        return None if self.heard_ms is None else now_ms - self.heard_ms

    @property
    def quick(self) -> bool:
        """Its newest heartbeat promised R11."""
        return self.status is not None and bool(self.status.flags & HeartbeatFlag.QUICK)

    @property
    def gave_up(self) -> bool:
        """Its newest heartbeat says that it has no open gate and no lease."""
        return self.status is not None and bool(self.status.flags & HeartbeatFlag.GAVE_UP)

    def note_link(self, link: int, now_ms: int, number: int, late_ms: int = 0) -> None:
        """An authentic packet came on that link, or a copy of one `late_ms` after it. `number`: of a heartbeat that
        went to everybody, else 0."""
        route = self.routes[link]
        route.heard_ms = now_ms
        route.lag_ms = late_ms
        if number:
            route.count(number)
            if number > self.newest_number or number < self.newest_number - COUNTED:
                self.newest_number = number

    def limit_ms(self, overdue_ms: int) -> int:
        """How long it may be silent."""
        return overdue_ms if self.watched else overdue_ms + 4 * SELDOM_MS

    def heard_on(self, now_ms: int, overdue_ms: int) -> int:
        """Bit k: heard on link k within that limit."""
        found, fresh_ms = 0, self.limit_ms(overdue_ms)
        for link, route in enumerate(self.routes):
            if route.heard_ms is not None and now_ms - route.heard_ms < fresh_ms:
                found |= 1 << link
        return found

    def begin_process(self) -> None:
        """A new process of that node speaks: nothing holds that the one before reported."""
        if self.status is not None:
            self.writes = self.status.writes
        self.departed = False
        self.status, self.status_bytes, self.beat_seq = None, b"", 0
        self.my_entry, self.my_place, self.claim = None, 0, None
        self.granted = self.went_back = False
        self.stateless_ms = None
        self.inbox, self.table, self.seldom_due_ms = Inbox(), ReceivedTable(), 0

    def take_status(self, status_bytes: bytes, pulses: bytes, me: int, generation: int, now_ms: int) -> bool:
        """Read the half of a heartbeat that seldom changes. False if it did not. Raises Malformed."""
        if status_bytes == self.status_bytes:
            if self.status is not None and len(pulses) != len(self.status.entries) * PULSE.size:
                raise Malformed("not one pulse per entry")
            return False
        status = decode_status(status_bytes, pulses)
        if status.flags & HeartbeatFlag.WITHOUT_STATE:
            self.stateless_ms = now_ms if self.stateless_ms is None else self.stateless_ms
            self.went_back = False
        else:
            self.stateless_ms = None
            self.went_back |= self.status is None and status.writes < self.writes
        self.status, self.status_bytes = status, status_bytes
        self.my_entry = None
        for place, entry in enumerate(status.entries):
            if entry.number == me and entry.generation == generation:
                self.my_entry, self.my_place = entry, place
        return True

    def make_claim(self) -> Claim:
        """Its part in the election."""
        status, mine = self.status, self.my_entry
        assert status is not None
        works = status.daemon in (DaemonStatus.OK, DaemonStatus.GONE)
        return Claim(
            term=status.term,
            role=status.role,
            voted_for=status.voted_for if self.config.voter else 0,
            supports=status.supports,
            able=self.config.voter and works and not status.revocation_mark,
            hears_me=mine is not None and not mine.flags & EntryFlag.OVERDUE,
        )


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
    overdue_ms: int
    """Silence that makes a node overdue: `core/pace.py`."""
    quick: bool = False
    """The newest heartbeat promised R11."""
    calm_from_ms: int
    """No heartbeat promises it before that."""
    excused_until_ms: int = 0
    """Nobody becomes overdue before that: this process did not run, and packets may wait in the socket."""
    present: frozenset[int] | None = None
    """Who is there, as an engine knows that has a membership; None = silence alone decides."""
    quorate: bool = True
    """Such an engine agrees that a majority is there."""
    patience_ends_ms: int
    """When a leader may revoke a node that it never heard."""
    down: dict[int, str] = field(default_factory=dict)
    """Links that cannot work, as this host's kernel says, and why."""

    # Probes: `core/prober.py`
    suspect_ms: int
    """Who is silent for so long is probed."""
    probes: int = 0
    reminders: dict[int, Reminder] = field(default_factory=dict)
    favours: list[Favour] = field(default_factory=list)
    short_ms: int = FAR_MS
    """From when on no gate could be renewed, if no acknowledgement came."""

    # Votes, and what must not be forgotten: `consensus/`
    election: Election
    durable: Stable
    """What is on the disk."""
    requested: Stable
    """What was last sent there."""
    rejoin: Rejoin | None
    """None: this node has state, or will as soon as it is durable."""
    declared_off: set[int] = field(default_factory=set)
    """Nodes that the operator says are off."""
    arbitration: Arbitration

    # The right to serve: `lease/`
    lease: OwnLease
    gates: Gates
    exact_gates: bool
    """This kernel can have gates that shut at a deadline."""
    serving: bool = False
    promises: Promises
    table: RevocationTable
    revocation_mark: int
    """The newest revocation of this node that it knows of; 0 = none. Its gates are latched for it."""
    restore_token: str = ""
    heard_leader: bool = False
    """Since its start this process heard what a leader orders."""
    postponed: bool = False
    """Somebody is silent, and is not revoked yet: it may be this node that hears nobody."""
    daemon: DaemonWatch
    daemon_status: DaemonStatus = DaemonStatus.ABSENT
    yielded: bool = False
    stopping: bool = False
    watchdog: Watchdog | None

    # Sending: `core/sender.py`
    cipher: Cipher
    sent_table: SentTable | None = None
    """With non-voters in the cluster; else heartbeats are whole."""
    told_seldom: tuple[int, ...] = ()
    """What the peers that are not watched know of this node."""
    sending: dict[int, Peer] = field(default_factory=dict)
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
    published_ms: int = 0
    shown_gates: dict[str, GateState] = field(default_factory=dict)

    @property
    def has_state(self) -> bool:
        """J1 of `consensus/rejoin.py`."""
        return self.rejoin is None and self.durable.joined

    @property
    def leads(self) -> bool:
        """This node leads, and its orders are those of the present term."""
        return self.election.role == Role.LEADER and self.table.term == self.election.term

    @property
    def cut_off(self) -> bool:
        """No heartbeat link of this host can work."""
        return len(self.down) == self.membership.config.links

    @property
    def lease_votes(self) -> int:
        """How many nodes make a lease of this one, itself included: a non-voter adds nothing to the majority."""
        return self.needed + (not self.me.voter)

    @property
    def spacing_ms(self) -> int:
        """Between two heartbeats or views that news cause. In a large cluster each takes milliseconds to make, and the
        same news come from every node."""
        return 0 if self.sent_table is None else len(self.peers) // 3

    def add_peers(self) -> None:
        """For the configured nodes that have none."""
        config = self.membership.config
        for node in config.nodes:
            if node.number != self.me.number and node.number not in self.peers:
                self.peers[node.number] = Peer(node, self.now_ms, watched=node.voter or self.me.voter)
        self.watched = [peer for peer in self.peers.values() if peer.watched]
        if config.non_voters and self.sent_table is None:
            self.sent_table = SentTable()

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

    def log(self, text: str, serious: bool = False) -> None:
        self.effects.append(ev.Log(text=text, serious=serious))

    def lose_messages(self, count: int) -> None:
        """So many messages to another hactld were not delivered."""
        if count:
            self.admission.drops[UNDELIVERED] += count

    def announce(self, text: str = "", serious: bool = False) -> None:
        """Something changed that peers and hactld wait for; `text` is for the log."""
        self.unsettled = self.urgent = self.changed = True
        if text:
            self.log(text, serious)

    def announce_of(self, peer: Peer, text: str) -> None:
        """Nobody waits for what one non-voter finds of another."""
        self.changed = True
        self.log(f"node={peer.config.name} {text}")
        if peer.watched:
            self.announce()
