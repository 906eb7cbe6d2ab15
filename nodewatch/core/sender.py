"""What this node sends: its heartbeat with all that it has to report, probes, and messages between the daemons."""

from __future__ import annotations

from nodewatch import events as ev
from nodewatch.consensus.membership import NO_DIGEST
from nodewatch.core import joining, pace, revocation, serving, vote
from nodewatch.core.peer import SELDOM_MS, Peer
from nodewatch.core.prober import Probe
from nodewatch.core.state import State
from nodewatch.wire.heartbeat import (
    MAX_AGE_MS,
    EntryFlag,
    HeartbeatFlag,
    NodeStatus,
    PeerEntry,
    Pulse,
    Role,
    encode_heartbeat,
    encode_segment,
    encode_sighting,
    encode_status,
)


def beat(state: State, *, goodbye: bool = False) -> None:
    """A heartbeat to everybody."""
    now = state.now_ms
    state.sending.beats += 1
    to = state.peers if state.me.voter or goodbye else _due_peers(state)
    _send_heartbeat(state, tuple(to), number=state.sending.beats, goodbye=goodbye)
    pace_ms = pace.beat_ms(state)
    state.sending.last_beat_ms = now
    if state.consensus.election.leader not in (0, state.me.number):
        pace_ms += pace_ms // 8  # a follower answers the leader's heartbeat; its own timer is a little slower
    state.sending.next_beat_ms = state.sending.again_ms if now < state.sending.again_ms else now + pace_ms
    state.urgent = False


def _due_peers(state: State) -> list[int]:
    """Of a non-voter: the voters, and those others that wait for an answer, lack news or had no heartbeat for long."""
    now, news = state.now_ms, (state.daemon.status, state.revocation.own_mark, state.membership.config.version)
    everybody, state.sending.told_seldom = news != state.sending.told_seldom, news
    due = []
    for number, peer in state.peers.items():
        waits = peer.inbox.unreported or state.admission.pending(number)
        if peer.watched or everybody or waits or now >= peer.seldom_due_ms:
            peer.seldom_due_ms = now + SELDOM_MS
            due.append(number)
    return due


def send_probes(state: State, probes: list[Probe]) -> None:
    """S5 of `prober.py`."""
    if probes and state.spacing_ms > 1:
        for ping in (True, False):
            if to := tuple(probe.to for probe in probes if probe.message is None and probe.ping is ping):
                _send_heartbeat(state, to, ping=ping)
        probes = [probe for probe in probes if probe.message is not None]
    for probe in probes:
        send_probe(state, probe)


def send_probe(state: State, probe: Probe) -> None:
    if probe.message is None:
        _send_heartbeat(state, (probe.to,), ping=probe.ping)
    else:
        _send(state, probe.to, encode_sighting(probe.message))


def send_messages(state: State) -> None:
    """What hactld has for those of the peers, new or not acknowledged in time."""
    state.sending.pending = {number: peer for number, peer in state.sending.pending.items() if peer.outbox.queue}
    for peer in state.sending.pending.values():
        segments, lost = peer.outbox.due(state.now_ms)
        state.lose_messages(lost)
        for segment in segments:
            _send(state, peer.number, encode_segment(segment), _best_link(state, peer))


def take_message(state: State, event: ev.MessageWanted) -> None:
    """hactld has a message for others."""
    chosen = [peer for peer in state.peers.values() if event.to in ("*", peer.config.name)]
    for peer in chosen:
        state.sending.pending[peer.number] = peer
        if not peer.alive or not peer.outbox.put(event.message, event.now_ms):
            state.lose_messages(1)
    if not chosen and event.to != "*":
        state.log(f"message to {event.to!r}: no such node", serious=True)


def _send(state: State, to: int, body: bytes, link: int | None = None) -> None:
    state.sending.seq += 1
    state.effects.append(ev.Transmit(to=(to,), datagram=_seal(state, body), link=link))


def _seal(state: State, body: bytes) -> bytes:
    return state.sending.cipher.seal(state.sending.seq, body, state.admission.common_format())


def _best_link(state: State, peer: Peer) -> int | None:
    """One that works here, on which the peer hears this node, on which it was heard lately, and quickest. Each further
    attempt takes the next best. None = there is only one."""
    if len(peer.routes) == 1:
        return None
    heard_here = peer.heard_on(state.now_ms, state.timing.overdue_ms)
    heard_there = 0 if peer.my_entry is None else peer.my_entry.links

    def rank(link: int) -> tuple[bool, bool, bool, int, int]:
        bit = 1 << link
        return link in state.liveness.down, not heard_there & bit, not heard_here & bit, peer.routes[link].lag_ms, link

    order = sorted(range(len(peer.routes)), key=rank)
    return order[peer.outbox.attempt % len(order)]


# --- the heartbeat ----------------------------------------------------------------------------------------------------


def _send_heartbeat(
    state: State, to: tuple[int, ...], *, number: int = 0, ping: bool = False, goodbye: bool = False
) -> None:
    now, sending, gave_up = state.now_ms, state.sending, serving.gave_up(state)
    sending.seq += 1
    sending.beat_seq = sending.seq
    state.serving.lease.sent(sending.seq, now, pace.lease_ms(state))
    pace.note(state)
    if gave_up:
        state.serving.lease.give_up(sending.seq)
    status = _make_status(state, gave_up=gave_up, goodbye=goodbye)
    pulses = [*(_pulse(state, peer) for peer in state.watched), Pulse(0, 0, 0)]
    for reader in to:
        state.peers[reader].inbox.unreported = 0
    if sending.sent_table is None:
        body = encode_heartbeat(encode_status(status), pulses, number=number, ping=ping)
        state.effects.append(ev.Transmit(to=to, datagram=_seal(state, body)))
        return
    sending.sent_table.update(status, pulses)
    about = {entry.number: (entry, pulse) for entry, pulse in zip(status.entries, pulses, strict=True)}
    form = state.admission.common_format()
    for reader in to:
        peer = state.peers[reader]
        entry, pulse = about[reader] if peer.watched else (_entry(state, peer), _pulse(state, peer))
        since, has = (0, 0) if state.admission.pending(reader) else (peer.table.peer_has, peer.table.version)
        counted = number if peer.watched else 0
        body = sending.sent_table.encode(entry, pulse, since=since, has=has, number=counted, ping=ping)
        state.effects.append(ev.Transmit(to=(reader,), datagram=sending.cipher.seal(sending.seq, body, form)))


def _make_status(state: State, *, gave_up: bool, goodbye: bool) -> NodeStatus:
    election, durable = state.consensus.election, state.consensus.durable
    membership, has_state = state.membership, state.has_state
    reported = has_state and (durable.term, durable.voted_for) == (election.term, election.voted_for)
    voted = election.voted_for if reported else 0
    role = election.role if election.role != Role.CANDIDATE or voted else Role.FOLLOWER
    accepted = membership.accepted if has_state and membership.accepted == durable.accepted else None
    flags = HeartbeatFlag.GOODBYE if goodbye else 0
    flags |= HeartbeatFlag.GAVE_UP if gave_up else 0
    flags |= HeartbeatFlag.SERVES if state.serving.gates.kept else 0
    flags |= HeartbeatFlag.USES_WITNESS if state.consensus.arbitration.may_use else 0
    flags |= 0 if has_state else HeartbeatFlag.WITHOUT_STATE
    flags |= pace.flag(state)
    # The last entry tells others that this node was restored, which they may have missed.
    restored = state.revocation.promises.restored.get(state.me.number, 0)
    own_flags = EntryFlag.CANNOT_VOTE if state.consensus.storing.failing else 0
    own_entry = PeerEntry(state.me.number, own_flags, 0, 0, restored, 0, 0)
    return NodeStatus(
        flags=flags,
        role=Role.FOLLOWER if goodbye else role,
        daemon=state.daemon.status,
        digest=membership.digest,
        config_version=membership.config.version,
        previous=membership.previous,
        durable_term=durable.term,
        accepted_term=0 if accepted is None else accepted.term,
        accepted=NO_DIGEST if accepted is None else bytes.fromhex(accepted.digest),
        term=election.term,
        leader=election.leader,
        voted_for=voted,
        supports=election.supports,
        revocation_mark=min(state.revocation.own_mark, durable.revoked),
        writes=durable.writes,
        entries=(*(_entry(state, peer) for peer in state.watched), own_entry),
        orders=state.revocation.table.orders() if state.leads and not goodbye else revocation.held_since(state),
        witness=tuple(state.consensus.arbitration.seen),
    )


def _entry(state: State, peer: Peer) -> PeerEntry:
    number, newest = peer.number, state.admission.newest(peer.number)
    flags = 0 if peer.alive else EntryFlag.OVERDUE
    if newest is not None and newest is state.admission.session(number) and acknowledges(state, peer):
        flags |= EntryFlag.ACK
        if newest.beat_seq == peer.beat_seq and vote.acknowledges(state, peer):
            flags |= EntryFlag.WITNESSED
    flags |= EntryFlag.VOUCHED if joining.vouches(state, peer) else 0
    flags |= EntryFlag.OFF if number in state.consensus.declared_off else 0
    flags |= EntryFlag.WENT_BACK if peer.went_back else 0
    mark = revocation.promised_mark(state, number) if state.has_state else 0
    if mark:
        flags |= EntryFlag.PROMISE
        flags |= EntryFlag.FREE if state.revocation.promises.held[number].free else 0
    return PeerEntry(
        number,
        flags,
        0 if newest is None else newest.generation,
        mark,
        state.revocation.promises.restored.get(number, 0),
        peer.inbox.stream,
        peer.inbox.expected,
        peer.heard_on(state.now_ms, state.timing.overdue_ms),
    )


def acknowledges(state: State, peer: Peer) -> bool:
    """R2."""
    fresh = state.now_ms - state.start_ms < state.guard_ms or not state.revocation.heard_leader
    promised = revocation.has_promised(state, peer.number)
    return state.me.voter and state.has_state and not fresh and peer.granted and not promised


def _pulse(state: State, peer: Peer) -> Pulse:
    now, number = state.now_ms, peer.number
    newest, promise = state.admission.newest(number), state.revocation.promises.held.get(number)
    age_ms = 0 if promise is None else min(now - promise.ref_ms, MAX_AGE_MS)
    if newest is None:
        return Pulse(0, 0, age_ms)
    # Acknowledged is what was *taken in*; a process that is not believed yet only learns that it was heard.
    seq = peer.beat_seq if newest is state.admission.session(number) else newest.beat_seq
    return Pulse(seq, min(now - newest.beat_ms, 0xFFFF), age_ms)
