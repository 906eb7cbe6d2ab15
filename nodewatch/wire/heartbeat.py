"""What nodes send each other: the bodies of frames. `frames.py` seals them.

A heartbeat is the sender's whole state, so the newest one replaces all before it: nothing is lost with a lost packet,
and votes, promises and acknowledgements need no messages of their own. It has two halves. The *status* changes only
when something happens; the *pulses*, one for each entry of the status, change every time. A reader compares the bytes
of the first half with those that it read before and, nearly always, needs to look only at the pulse about itself: that
keeps an idle node cheap.

    heartbeat   kind 1 | length of status 2 | number 4 | status | pulses
    delta       kind 1 | ...        the same in a large cluster: `delta.py`
    segment     kind 1 | ...        a piece of a message from one hactld to another: `transport/streams.py`
    sighting    kind 1 | ...        "do you hear that node?", and the answer: `core/prober.py`
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, NamedTuple

HEARTBEAT = 1
SEGMENT = 2
PING = 3
"""A heartbeat whose sender wants one back at once."""
SIGHTING_REQUEST = 4
SIGHTING = 5
DELTA = 6
DELTA_PING = 7
DELTAS: Final = (DELTA, DELTA_PING)
HEARTBEATS: Final = (HEARTBEAT, PING, *DELTAS)
MAX_AGE_MS = 0xFFFFFFFF


class Role(IntEnum):
    FOLLOWER = 0
    PRE_CANDIDATE = 1
    """Asks whether it would be elected; disturbs nobody."""
    CANDIDATE = 2
    LEADER = 3

    @property
    def label(self) -> str:
        return self.name.lower().replace("_", "-")


class DaemonStatus(IntEnum):
    """Of hactld; `liveness/daemon.py` says when it is which."""

    ABSENT = 0
    GONE = 1
    HUNG = 2
    OK = 3


class HeartbeatFlag:
    """Plain integers: an enum's operators would be a tenth of the cost of a packet."""

    GOODBYE: Final = 1
    """The last heartbeat of this process."""
    GAVE_UP: Final = 2
    """No gate of mine is open, and I will use no acknowledgement of this heartbeat or an earlier one (R7)."""
    SERVES: Final = 4
    """I have gates: a volume is, or was just, served here."""
    USES_WITNESS: Final = 8
    """W1 of `witness/rules.py`."""
    WITHOUT_STATE: Final = 16
    """I grant nothing, and may have forgotten what I granted: J1 of `rejoin.py`."""
    QUICK: Final = 64
    """I beat more often, and no lease or gate of mine lasts longer than `quick_lease_ms` (R11)."""
    QUICK_ON_RING: Final = 128
    """QUICK for the corosync engine, whose quick lease is longer (`PatientTiming`)."""


class EntryFlag:
    OVERDUE: Final = 1
    ACK: Final = 2
    """The pulse's `seq` is acknowledged for the lease (R2), not only received."""
    PROMISE: Final = 4
    """I promised the revocation `mark`; durable."""
    FREE: Final = 8
    """The last heartbeat before that promise said `gave up`: no lease can rest on me."""
    WITNESSED: Final = 16
    """The witness acknowledges `seq`, too (W3)."""
    VOUCHED: Final = 32
    """I lead without that node, which has no state: J3 of `rejoin.py`."""
    OFF: Final = 64
    """An operator says that it is off, or was never installed (J2)."""
    WENT_BACK: Final = 128
    """Its state is older than what an earlier process of it reported."""
    CANNOT_VOTE: Final = 128
    """In the sender's entry about itself: it cannot write its state. No bit is free, and every release reads
    WENT_BACK only in the entry about the reader."""


class OrderKind(IntEnum):
    REVOKE = 1
    RESTORE = 2
    WITHDRAW = 3
    """End a revocation that was never confirmed."""
    HELD_SINCE = 4
    """A follower's report: it has held its promise without a break since this mark, which is older than the mark in
    its entry."""


class LunClaim(NamedTuple):
    """What is known of one LUN of the witness. Owner 0 means that it has not been claimed since it was formatted."""

    epoch: int
    owner: int


class PeerEntry(NamedTuple):
    """The sender's part of a status about one other node."""

    number: int
    flags: int
    generation: int
    """Of that node's newest process; 0 = not heard. Naming the reader's own generation proves that the sender runs
    now."""
    mark: int
    """The revocation promised, 0 = none."""
    restored: int
    """The highest mark that the sender knows to be restored."""
    stream: int
    segment: int
    """The next segment expected in that stream of the node's messages to me."""
    links: int = 0
    """Bit k: heard on link k within overdue_ms."""


class Pulse(NamedTuple):
    """What belongs to an entry and changes with every heartbeat."""

    seq: int
    """The newest heartbeat received from that node; acknowledged if the entry says so."""
    held_ms: int
    """How long ago it came; for the round trip time."""
    age_ms: int
    """R5, when promised."""


class RevocationOrder(NamedTuple):
    """The leader's order about one node. Marks grow: term << 16 | count within the term."""

    number: int
    kind: int
    forced: int
    """1 = promise even if you hear that node."""
    mark: int


class NodeStatus(NamedTuple):
    flags: int
    role: int
    daemon: int
    digest: bytes
    config_version: int
    previous: bytes
    """The digest that the sender's configuration came from (`membership.py`)."""
    durable_term: int
    """The sender accepts no change of an older term any more, not even after a crash."""
    accepted_term: int
    accepted: bytes
    """The digest of the change that the sender accepted in that term, durable; zero = none."""
    term: int
    leader: int
    """Node number, 0 = none known."""
    voted_for: int
    """In `term`; durable."""
    supports: int
    """The pre-candidate that would get my vote, 0 = none."""
    revocation_mark: int
    """The revocation of the sender that it knows of, 0 = none."""
    writes: int
    """How often the sender's state was written, over all its processes."""
    entries: tuple[PeerEntry, ...]
    orders: tuple[RevocationOrder, ...]
    witness: tuple[LunClaim, ...] = ()
    """What the sender knows of each LUN of the witness, in the order of their WWIDs."""


class Segment(NamedTuple):
    """A piece of a message. A stream belongs to one pair of processes; its segments are numbered from 0."""

    to_generation: int
    stream: int
    place: int
    last: int
    """1 = the message ends here."""
    content: bytes


class SightingRequest(NamedTuple):
    """The sender hears nothing of node `subject`: do you?"""

    subject: int
    ident: int


class Sighting(NamedTuple):
    """The sender heard node `subject` so long before this left. Hearsay: shown to people, never used for a lease or a
    revocation."""

    subject: int
    ident: int
    heard_ms_ago: int


class Malformed(Exception):
    """An authentic body that does not parse: another version of the program, or a bug."""


START = struct.Struct(">BHI")
HEAD = struct.Struct(">BBB8sL8sQQ8sQHHHQLBBB")
ENTRY = struct.Struct(">HBQQQIIB")
_ORDER = struct.Struct(">HBBQ")
_CLAIM = struct.Struct(">IH")
PULSE = struct.Struct(">QHI")
_SEGMENT = struct.Struct(">BQIIB")
_SIGHTING_REQUEST = struct.Struct(">BHQ")
_SIGHTING = struct.Struct(">BHQI")
MAX_CONTENT = 1200


def encode_status(status: NodeStatus) -> bytes:
    *head, entries, orders, witness = status
    parts = [HEAD.pack(*head, len(entries), len(orders), len(witness))]
    parts += [ENTRY.pack(*entry) for entry in entries]
    parts += [_ORDER.pack(*order) for order in orders]
    parts += [_CLAIM.pack(*claim) for claim in witness]
    return b"".join(parts)


def with_entries(head: bytes, count: int) -> bytes:
    """The head of a status, for so many entries. Raises Malformed."""
    try:
        *fields, _, orders, claims = HEAD.unpack(head)
        return HEAD.pack(*fields, count, orders, claims)
    except struct.error as error:
        raise Malformed(f"a head of {len(head)} bytes for {count} entries") from error


def encode_heartbeat(status: bytes, pulses: list[Pulse], *, number: int = 0, ping: bool = False) -> bytes:
    """A whole body, with one pulse for each entry of the status. `number` counts the heartbeats that go to everybody,
    so that a reader can tell how many it missed; 0 = an extra one, for one peer."""
    start = START.pack(PING if ping else HEARTBEAT, len(status), number & 0xFFFFFFFF)
    return start + status + b"".join([PULSE.pack(*pulse) for pulse in pulses])


def encode_segment(segment: Segment) -> bytes:
    return _SEGMENT.pack(SEGMENT, segment.to_generation, segment.stream, segment.place, segment.last) + segment.content


def encode_sighting(message: SightingRequest | Sighting) -> bytes:
    if isinstance(message, Sighting):
        return _SIGHTING.pack(SIGHTING, *message)
    return _SIGHTING_REQUEST.pack(SIGHTING_REQUEST, *message)


def kind_of(body: bytes) -> int:
    """Raises Malformed."""
    if body and HEARTBEAT <= body[0] <= DELTA_PING:
        return body[0]
    raise Malformed(f"no such kind of message: {body[:1].hex() or 'empty'}")


def number_of(body: bytes) -> int:
    """Of a heartbeat that went to everybody, see `encode_heartbeat`; 0 = it is none. Raises Malformed."""
    if kind_of(body) not in HEARTBEATS:
        return 0
    if len(body) < START.size:
        raise Malformed(f"a heartbeat of {len(body)} bytes")
    return int(START.unpack_from(body)[2])


def split_heartbeat(body: bytes) -> tuple[bytes, bytes]:
    """The status and the pulses, both as bytes. Raises Malformed."""
    if len(body) < START.size:
        raise Malformed(f"a heartbeat of {len(body)} bytes")
    end = START.size + START.unpack_from(body)[1]
    if len(body) < end or (len(body) - end) % PULSE.size:
        raise Malformed(f"a truncated heartbeat of {len(body)} bytes")
    return body[START.size : end], body[end:]


def decode_status(status: bytes, pulses: bytes) -> NodeStatus:
    """Raises Malformed, also when there is not one pulse per entry."""
    if len(status) < HEAD.size:
        raise Malformed(f"a status of only {len(status)} bytes")
    *head, entries, orders, claims = HEAD.unpack_from(status)
    middle = HEAD.size + entries * ENTRY.size
    tail = middle + orders * _ORDER.size
    end = tail + claims * _CLAIM.size
    if len(status) != end or len(pulses) != entries * PULSE.size:
        raise Malformed(f"{len(status)} + {len(pulses)} bytes for {entries} entries and {orders} orders")
    if head[1] > Role.LEADER or head[2] > DaemonStatus.OK:
        raise Malformed(f"no such role or daemon status: {head[1]}, {head[2]}")
    view = memoryview(status)
    return NodeStatus._make(
        (
            *head,
            tuple(map(PeerEntry._make, ENTRY.iter_unpack(view[HEAD.size : middle]))),
            tuple(map(RevocationOrder._make, _ORDER.iter_unpack(view[middle:tail]))),
            tuple(map(LunClaim._make, _CLAIM.iter_unpack(view[tail:]))),
        )
    )


def pulse_at(pulses: bytes, place: int) -> Pulse:
    """The pulse that belongs to the entry at `place`."""
    return Pulse(*PULSE.unpack_from(pulses, place * PULSE.size))


def decode_segment(body: bytes) -> Segment:
    """Raises Malformed."""
    if not _SEGMENT.size <= len(body) <= _SEGMENT.size + MAX_CONTENT:
        raise Malformed(f"a segment of {len(body)} bytes")
    _, to_generation, stream, place, last = _SEGMENT.unpack_from(body)
    return Segment(to_generation, stream, place, last, body[_SEGMENT.size :])


def decode_sighting(body: bytes) -> SightingRequest | Sighting:
    """Raises Malformed."""
    try:
        if body[0] == SIGHTING:
            return Sighting(*_SIGHTING.unpack(body)[1:])
        return SightingRequest(*_SIGHTING_REQUEST.unpack(body)[1:])
    except struct.error as error:
        raise Malformed(f"a sighting of {len(body)} bytes") from error
