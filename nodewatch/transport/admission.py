"""Authenticates datagrams and rejects replays. Everything that comes from the network passes here first.

Cheap checks come first, so that a flood of forged datagrams costs little: the source address, which must be the one
that the sender has on that link; then the stamp (`wire/frames.py`); then whether it was seen before. Only then is a
datagram opened. A few of the rejected ones are looked at all the same, LOOK_EVERY_MS apart: they may show a mistake of
the configuration.

A peer's *session* is one process of it. A frame of a newer generation opens a pending session, which becomes
the present one as soon as such a frame names our own generation and a heartbeat that we sent: only a process
that lives now can do that, so a recording of an earlier process is never believed, not even by a process that
has just started and remembers nothing.

With several links each heartbeat comes once on each. A copy is known by being equal, byte for byte, to one that was
opened just before, so it need not be opened again: it tells that its link works, and nothing else. It is no sign of
life: the first one was.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from typing import NamedTuple

from nodewatch.config.cluster import NodeConfig
from nodewatch.wire import delta, frames
from nodewatch.wire.frames import Cipher, ReplayWindow, Stamp
from nodewatch.wire.heartbeat import (
    DELTAS,
    HEARTBEATS,
    SEGMENT,
    Malformed,
    Pulse,
    decode_status,
    kind_of,
    number_of,
    pulse_at,
    split_heartbeat,
)

_WARN_EVERY_MS = 60_000
_WARN_SOURCES = 64
CONFLICT_SHOWN_MS = 60_000
_OWN_ECHO_MS = 5000
"""No network delays a frame of our own previous process for longer."""
_RIVAL_REPORTS_MS = 10_000
"""After a longer gap between reports, it is unknown whether the rival was running meanwhile."""
LOOK_EVERY_MS = 100
_COPIES_KEPT = 4
"""So many heartbeats a link may be behind the fastest one and still count as working."""


class _Opened(NamedTuple):
    """A frame that was opened, for its copies on other links."""

    datagram: bytes
    beat: int
    links: set[int]
    at_ms: int


class Session:
    def __init__(self, ciphers: tuple[Cipher, ...]) -> None:
        self.ciphers = ciphers
        """One for each cluster key that is accepted."""
        self.window = ReplayWindow()
        self.beat_seq = 0
        """The newest heartbeat received."""
        self.beat_ms = 0
        self.opened: deque[_Opened] = deque(maxlen=_COPIES_KEPT)
        self.since_seq = 0
        """Our own newest heartbeat when this session became the present one."""
        self.newest_format = frames.NEWEST_FORMAT
        """Of those that the process knows."""

    @property
    def generation(self) -> int:
        return self.ciphers[0].generation

    def repeats(self, datagram: bytes, seq: int, link: int) -> bool:
        """Was it received before, and is it no copy that another link still owed?"""
        if not self.window.seen(seq):
            return False
        return all(link in opened.links for opened in self.opened if opened.datagram == datagram)

    def open(self, datagram: bytes) -> bytes | None:
        """The body; the key that fitted is tried first from then on."""
        for cipher in self.ciphers:
            body = cipher.open(datagram)
            if body is not None:
                if cipher is not self.ciphers[0]:
                    self.ciphers = (cipher, *(other for other in self.ciphers if other is not cipher))
                return body
        return None


class _Peer:
    def __init__(self, config: NodeConfig) -> None:
        self.name = config.name
        self.addresses = config.addresses
        self.present: Session | None = None
        self.pending: Session | None = None


class Rival(NamedTuple):
    """A newer process of this very node, as peers report it. They ignore this process for its sake."""

    generation: int
    heard_ms: int
    """No peer is known to have received a heartbeat of it since then."""
    reported_ms: int


class Admitted(NamedTuple):
    number: int
    seq: int
    body: bytes
    kind: int
    beat: int
    """The heartbeat's number among those that went to everybody; 0 = none of those."""
    reborn: bool
    """The first believed frame of a new process."""


class Copy(NamedTuple):
    """A believed frame once more, on another link."""

    number: int
    beat: int
    late_ms: int
    """After the first one."""


class Admission:
    def __init__(
        self,
        *,
        keys: tuple[bytes, ...],
        uuid: str,
        me: NodeConfig,
        generation: int,
        peers: Iterable[NodeConfig],
        now_ms: int,
    ) -> None:
        self._keys = keys
        self._stamps = tuple(Stamp(key, uuid) for key in keys)
        self._uuid = uuid
        self._me = me
        self._generation = generation
        self._start_ms = now_ms
        self._peers = {peer.number: _Peer(peer) for peer in peers}
        self._warned: dict[tuple[str, str], int] = {}
        self.drops: Counter[str] = Counter()
        self._conflicts: dict[tuple[str, int], tuple[int, str]] = {}
        self.warnings: list[str] = []
        """New lines for the log; the reader clears it."""
        self.changing: set[str] = set()
        """The addresses of the last change of links, which a node that is one step away may use."""
        self.rival: Rival | None = None
        self._looked_ms = now_ms - LOOK_EVERY_MS
        self._screened: tuple[bytes, frames.Header] | None = None
        """The newest datagram that `screen` let pass."""

    def screen(self, source: str, datagram: bytes, *, now_ms: int, link: int = 0) -> bool:
        """Is this datagram worth a step? For whoever reads a flood; `admit` does not check the same datagram again."""
        found = self._screen(source, link, datagram, now_ms)
        if isinstance(found, str):
            self.drop(found, source, now_ms)
            return False
        self._screened = datagram, found
        return True

    def admit(self, source: str, datagram: bytes, *, now_ms: int, my_seq: int, link: int = 0) -> Admitted | Copy | None:
        """The body of a datagram that is to be believed; None (and a reason counted) otherwise."""
        try:
            found = self._admit(source, link, datagram, now_ms, my_seq)
        except Malformed:
            found = frames.MALFORMED
        if isinstance(found, str):
            if found:
                self.drop(found, source, now_ms)
            return None
        return found

    def conflicts(self, now_ms: int) -> tuple[str, ...]:
        """What was seen lately of two nodes that use one number, name or address."""
        return tuple(text for at_ms, text in self._conflicts.values() if now_ms - at_ms < CONFLICT_SHOWN_MS)

    def configure(self, keys: tuple[bytes, ...], peers: Iterable[NodeConfig]) -> None:
        """The configured nodes, or the keys that are accepted, changed. Who stays keeps its sessions."""
        before, self._peers = self._peers, {}
        for peer in peers:
            self._peers[peer.number] = before.get(peer.number) or _Peer(peer)
            self._peers[peer.number].addresses = peer.addresses
        if keys == self._keys:
            return
        self._keys = keys
        self._stamps = tuple(Stamp(key, self._uuid) for key in keys)
        for number, known in self._peers.items():
            for session in (known.present, known.pending):
                if session is not None:
                    session.ciphers = self._ciphers(number, session.generation)

    def session(self, number: int) -> Session | None:
        """The peer's present process."""
        return self._peers[number].present

    def newest(self, number: int) -> Session | None:
        """The process of the peer to be answered: one that is not yet believed must learn our generation."""
        peer = self._peers[number]
        return peer.pending or peer.present

    def pending(self, number: int) -> bool:
        """Is there a process of the peer that is not believed yet?"""
        return self._peers[number].pending is not None

    def common_format(self) -> int:
        """The newest format that every node knows, as far as they were heard: who starts later is heard first."""
        sessions = (peer.pending or peer.present for peer in self._peers.values())
        return min((session.newest_format for session in sessions if session), default=frames.NEWEST_FORMAT)

    def other_release(self, number: int, now_ms: int) -> str:
        """Why nothing that the peer sends is understood; "" = it is."""
        at_ms, sentence = self._conflicts.get(("format", number), (0, ""))
        return sentence if now_ms - at_ms < CONFLICT_SHOWN_MS else ""

    def unproven(self, number: int) -> bool:
        """Its frames arrive, but it has not heard us yet."""
        peer = self._peers[number]
        return peer.pending is not None and peer.present is None

    def _screen(self, source: str, link: int, datagram: bytes, now_ms: int) -> frames.Header | str:
        """The header of a datagram that is worth opening, or why it is not."""
        header = frames.parse_header(datagram)
        if isinstance(header, str):
            return header
        peer = self._peers.get(header.sender)
        if peer is None or link >= len(peer.addresses) or source != peer.addresses[link]:
            return self._stranger(header, peer, datagram, source, link, now_ms)
        if not self._stamped(datagram):
            if self._may_look(now_ms):
                sentence = (
                    f"packets from the address of {peer.name} use a cluster key that this node does not accept: if "
                    "the key was changed while a node was away, copy hactl.toml and cluster.key to it from a cluster "
                    "member and restart hactl-nodewatch"
                )
                self._conflict(("key", header.sender), sentence, now_ms)
            return frames.WRONG_KEY
        if not frames.OLDEST_FORMAT <= header.format <= frames.NEWEST_FORMAT:
            age = "old" if header.format < frames.OLDEST_FORMAT else "new"
            sentence = (
                f"{peer.name} runs a release of hactl that is too {age} for the one on this node: its packets have "
                f"format {header.format}, but this node supports {frames.OLDEST_FORMAT} to {frames.NEWEST_FORMAT}"
            )
            self._conflict(("format", header.sender), sentence, now_ms)
            return frames.OTHER_FORMAT
        known = self._known_session(peer, header.generation)
        if known is not None:
            return frames.REPLAYED if known.repeats(datagram, header.seq, link) else header
        newest = peer.pending or peer.present
        if newest is not None and header.generation < newest.generation and not self._may_look(now_ms):
            return frames.OLD_GENERATION
        return header

    def _stamped(self, datagram: bytes) -> bool:
        return any(stamp.fits(datagram) for stamp in self._stamps)

    def _may_look(self, now_ms: int) -> bool:
        if now_ms - self._looked_ms < LOOK_EVERY_MS:
            return False
        self._looked_ms = now_ms
        return True

    def _admit(self, source: str, link: int, datagram: bytes, now_ms: int, my_seq: int) -> Admitted | Copy | str:
        screened, self._screened = self._screened, None
        header = screened[1] if screened and screened[0] is datagram else self._screen(source, link, datagram, now_ms)
        if isinstance(header, str):
            return header
        peer = self._peers[header.sender]
        known = self._known_session(peer, header.generation)
        if known is not None:
            copy = self._copy(known, header.sender, datagram, link, now_ms)
            if copy is not None:
                return copy if known is peer.present else ""
        session = known or Session(self._ciphers(header.sender, header.generation))
        body = session.open(datagram)
        if body is None:
            return frames.WRONG_KEY
        if known is None:
            newest = peer.pending or peer.present
            if newest is not None and header.generation < newest.generation:
                return self._old_generation(peer, header, body, now_ms, my_seq)
            known = peer.pending = session
        if not known.window.accept(header.seq):
            return frames.REPLAYED
        known.newest_format = min(header.format + header.newer, frames.NEWEST_FORMAT)
        if len(peer.addresses) > 1 and kind_of(body) != SEGMENT:  # those take one link
            known.opened.append(_Opened(datagram, number_of(body), {link}, now_ms))
        return self._believe(peer, known, header, body, now_ms, my_seq)

    @staticmethod
    def _copy(session: Session, sender: int, datagram: bytes, link: int, now_ms: int) -> Copy | None:
        """A datagram that equals one opened before, on a link that still owed it."""
        for opened in session.opened:
            if opened.datagram == datagram:
                opened.links.add(link)
                return Copy(sender, opened.beat, now_ms - opened.at_ms)
        return None

    def _believe(
        self, peer: _Peer, session: Session, header: frames.Header, body: bytes, now_ms: int, my_seq: int
    ) -> Admitted | str:
        kind = kind_of(body)
        beat = number_of(body)
        if kind in HEARTBEATS and header.seq > session.beat_seq:
            session.beat_seq, session.beat_ms = header.seq, now_ms
        if session is peer.present:
            return Admitted(header.sender, header.seq, body, kind, beat, False)
        if not self._names_me(body, 0, my_seq):
            self.note_rival(body, now_ms)
            return ""
        peer.present, peer.pending = session, None
        session.since_seq = my_seq
        return Admitted(header.sender, header.seq, body, kind, beat, True)

    def _names_me(self, body: bytes, after_seq: int, my_seq: int) -> bool:
        """Does the message say that it heard a heartbeat of this very process, newer than `after_seq`?"""
        generation, pulse = self._about_me(body)
        return generation == self._generation and after_seq < pulse.seq <= my_seq

    def _about_me(self, body: bytes) -> tuple[int, Pulse]:
        """Returns the newest generation of this node that the sender knows, or 0, and its last heartbeat there."""
        if kind_of(body) in DELTAS:
            entry, pulse = delta.about_reader(body)
            if entry.number == self._me.number:
                return entry.generation, pulse
        elif kind_of(body) in HEARTBEATS:
            status, pulses = split_heartbeat(body)
            for place, entry in enumerate(decode_status(status, pulses).entries):
                if entry.number == self._me.number:
                    return entry.generation, pulse_at(pulses, place)
        return 0, Pulse(0, 0, 0)

    def note_rival(self, body: bytes, now_ms: int) -> None:
        """Takes an authentic message that does not name this process. Raises Malformed."""
        generation, pulse = self._about_me(body)
        if generation <= self._generation:
            return
        before = self.rival
        if before is None or now_ms - before.reported_ms > _RIVAL_REPORTS_MS:
            before = Rival(generation, now_ms, now_ms)
        self.rival = Rival(max(generation, before.generation), max(before.heard_ms, now_ms - pulse.held_ms), now_ms)
        sentence = (
            f"other nodes ignore this host, because another one has started as {self._me.name}: switch the copy off. "
            "This host then rejoins as soon as it reaches all nodes, or when you restart hactl-nodewatch"
        )
        self._conflict(("rival", self._me.number), sentence, now_ms)

    def _old_generation(self, peer: _Peer, header: frames.Header, body: bytes, now_ms: int, my_seq: int) -> str:
        """Late frames of a process that ended are harmless. One that heard us lately has not ended."""
        if peer.present is not None and self._names_me(body, peer.present.since_seq + 1, my_seq):
            sentence = (
                f"two processes at {peer.addresses[0]} claim to be {peer.name} (number {header.sender}): give every "
                "node its own name, number and address"
            )
            self._conflict(("process", header.sender), sentence, now_ms)
        return frames.OLD_GENERATION

    def _stranger(
        self, header: frames.Header, peer: _Peer | None, datagram: bytes, source: str, link: int, now_ms: int
    ) -> str:
        """It does not come from where its sender should be. If a node of this cluster made it, people are told."""
        own = header.sender == self._me.number
        reason = frames.WRONG_SOURCE if peer is not None else frames.OWN_NUMBER if own else frames.UNKNOWN_SENDER
        if (own and header.generation == self._generation) or not self._may_look(now_ms) or not self._stamped(datagram):
            return reason
        if peer is not None:
            if source in self.changing and self._known_session(peer, header.generation):
                return reason
            configured = peer.addresses[link] if link < len(peer.addresses) else "nothing"
            where = f" on link {link + 1}" if len(peer.addresses) > 1 else ""
            sentence = (
                f"packets of {peer.name} (number {header.sender}) come from {source}{where} instead of {configured}: "
                "two nodes use this number, or the configurations differ"
            )
            self._conflict(("address", header.sender), sentence, now_ms)
        elif own and (now_ms - self._start_ms > _OWN_ECHO_MS or header.generation > self._generation):
            sentence = (
                f"{source} also claims to be {self._me.name} (number {header.sender}): give every node its own name "
                "and number"
            )
            self._conflict(("own", header.sender), sentence, now_ms)
        return reason

    def _known_session(self, peer: _Peer, generation: int) -> Session | None:
        for session in (peer.present, peer.pending):
            if session is not None and session.generation == generation:
                return session
        return None

    def _ciphers(self, sender: int, generation: int) -> tuple[Cipher, ...]:
        return tuple(Cipher(key, self._uuid, sender, generation) for key in self._keys)

    def _conflict(self, key: tuple[str, int], sentence: str, now_ms: int) -> None:
        known = self._conflicts.get(key)
        if known is None or now_ms - known[0] >= CONFLICT_SHOWN_MS:
            self.warnings.append(sentence)
        self._conflicts[key] = (now_ms, sentence)

    def drop(self, reason: str, source: str, now_ms: int) -> None:
        self.drops[reason] += 1
        at_ms = self._warned.get((source, reason))
        if at_ms is not None and now_ms - at_ms < _WARN_EVERY_MS:
            return
        if len(self._warned) >= _WARN_SOURCES:
            if at_ms is None and now_ms - min(self._warned.values()) < _WARN_EVERY_MS:
                return
            self._warned.clear()
        self._warned[source, reason] = now_ms
        if reason not in (frames.REPLAYED, frames.OLD_GENERATION):
            self.warnings.append(f"dropped a datagram from {source}: {reason} (logged once a minute)")
