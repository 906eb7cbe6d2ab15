"""Applies the datagrams that `transport/admission.py` accepts to the state."""

from __future__ import annotations

from nodewatch import events as ev
from nodewatch.core import detector, joining, pace, prober, revocation, sender, serving, vote
from nodewatch.core.peer import Peer
from nodewatch.core.state import State
from nodewatch.liveness.daemon import RELIEF_BYTES
from nodewatch.transport.admission import Admitted, Copy
from nodewatch.transport.streams import ACK_AT_ONCE
from nodewatch.wire.frames import MALFORMED
from nodewatch.wire.heartbeat import (
    DELTA_PING,
    DELTAS,
    HEARTBEATS,
    PING,
    SEGMENT,
    EntryFlag,
    HeartbeatFlag,
    Malformed,
    NodeStatus,
    Role,
    Sighting,
    decode_segment,
    decode_sighting,
    pulse_at,
    split_heartbeat,
)
from nodewatch.witness.rules import WITNESS


def receive(state: State, event: ev.Datagram) -> None:
    admission, now = state.admission, event.now_ms
    admitted = admission.admit(event.source, event.data, now_ms=now, my_seq=state.sending.beat_seq, link=event.link)
    if admission.warnings:
        state.changed = True
        for warning in admission.warnings:
            state.log(warning, serious=True)
        admission.warnings.clear()
    if admitted is None:
        return
    peer = state.peers[admitted.number]
    if isinstance(admitted, Copy):
        peer.note_link(event.link, now, admitted.beat, admitted.late_ms)
        return
    try:
        if admitted.reborn:
            _begin_process(state, peer)
        peer.note_link(event.link, now, admitted.beat)
        if admitted.kind not in HEARTBEATS:
            _take_message(state, peer, admitted)
        elif admitted.seq > peer.beat_seq:
            _take_heartbeat(state, peer, admitted)
    except Malformed:
        admission.drop(MALFORMED, event.source, now)


def _begin_process(state: State, peer: Peer) -> None:
    session = state.admission.session(peer.number)
    assert session is not None
    peer.begin_process()
    state.lose_messages(peer.outbox.open(session.generation))
    state.announce_of(peer, f"heard generation={session.generation}")


def _hear(state: State, peer: Peer) -> None:
    """A sign of life."""
    if peer.heard_ms is None or peer.overdue:
        detector.hear_again(state, peer)
    peer.heard_ms = state.now_ms
    if state.probing.favours or (peer.silence is not None and peer.silence.answered_ms is None):
        for probe in prober.take_answer(state, peer):
            sender.send_probe(state, probe)


def _take_heartbeat(state: State, peer: Peer, admitted: Admitted) -> None:
    now = state.now_ms
    if admitted.kind in DELTAS:
        status_bytes, pulses = peer.table.read(admitted.body, state.me.number, state.generation)
    else:
        status_bytes, pulses = split_heartbeat(admitted.body)
    before = peer.status
    news = peer.take_status(status_bytes, pulses, state.me.number, state.generation, now)
    peer.beat_seq, peer.ref_ms = admitted.seq, now
    _hear(state, peer)
    if news:
        _take_news(state, peer, before, pulses)
    if peer.my_entry is None:
        state.admission.note_rival(admitted.body, now)
    elif not peer.mismatch:
        pulse, ping = pulse_at(pulses, peer.my_place), admitted.kind in (PING, DELTA_PING)
        take_acknowledgement(state, peer, pulse.seq, pulse.held_ms)
        if peer.watched and (ping or pulse.held_ms >= state.probing.suspect_ms or state.probing.reminders):
            overdue = bool(peer.my_entry.flags & EntryFlag.OVERDUE)
            prober.take_complaint(state, peer, missed_ms=pulse.held_ms, overdue=overdue, ping=ping)
    if peer.number == state.consensus.election.leader and now - state.sending.last_beat_ms >= pace.beat_ms(state) // 2:
        state.sending.next_beat_ms = now


def take_acknowledgement(state: State, peer: Peer, seq: int, held_ms: int) -> None:
    """The peer received this node's heartbeat `seq`, and perhaps acknowledges it."""
    if seq > state.sending.beat_seq:
        evidence = f"{peer.config.name} received a heartbeat of this process that it has not sent yet"
        joining.start_anew(state, f"{evidence}: this machine was restored from a snapshot")
        return
    assert peer.my_entry is not None
    if peer.config.voter and peer.my_entry.flags & EntryFlag.ACK:
        state.serving.lease.acked(peer.number, seq)
        if peer.my_entry.flags & EntryFlag.WITNESSED:
            state.serving.lease.acked(WITNESS, seq)
    if seq > peer.echoed:
        peer.echoed = seq
        sent_ms = state.serving.lease.sent_at(seq)
        if sent_ms is not None:
            peer.rtt_ms = max(0, state.now_ms - sent_ms - held_ms)


def _take_news(state: State, peer: Peer, before: NodeStatus | None, pulses: bytes) -> None:
    """The status of the peer is another one than before."""
    status, membership = peer.status, state.membership
    assert status is not None
    state.unsettled = True
    state.changed |= before is None or _shown(before) != _shown(status)
    if status.flags & HeartbeatFlag.GOODBYE:
        detector.take_goodbye(state, peer)
    if peer.my_entry is not None:
        peer.outbox.acked(peer.my_entry.stream, peer.my_entry.segment)
    peer.granted = membership.grants(peer.number, status)
    if peer.mismatch == membership.counts(status):
        peer.mismatch = not peer.mismatch
        verdict = "differs from this node's: its votes are ignored" if peer.mismatch else "matches this node's"
        state.log_of(peer, f"its configuration {verdict}", serious=peer.mismatch)
    if peer.mismatch:
        return
    joining.take_status(state, peer, before)
    for entry in status.entries:
        if entry.restored:
            state.revocation.promises.learn_restored(entry.number, entry.restored)
    if state.consensus.election.role == Role.LEADER:
        revocation.count_promises(state, peer, pulses)
    peer.claim = peer.make_claim()
    vote.take_status(state, peer)


def _shown(status: NodeStatus) -> tuple[object, ...]:
    """What a view shows of it."""
    shown = EntryFlag.OVERDUE | EntryFlag.CANNOT_VOTE
    return status.flags, status.daemon, status.revocation_mark, [entry.flags & shown for entry in status.entries]


def _take_message(state: State, peer: Peer, admitted: Admitted) -> None:
    """A piece of a message to hactld, or what concerns a third node."""
    _hear(state, peer)
    if admitted.kind == SEGMENT:
        segment = decode_segment(admitted.body)
        if segment.to_generation == state.generation:
            if not peer.inbox.has_gap:
                peer.gap_ms = state.now_ms
            for message in peer.inbox.receive(segment):
                if message == RELIEF_BYTES:
                    serving.relieve(state, peer.config.name)
                else:
                    state.effects.append(ev.Deliver(sender=peer.config.name, message=message))
            state.urgent |= peer.inbox.unreported >= ACK_AT_ONCE
        return
    if peer.mismatch:
        return
    sighting = decode_sighting(admitted.body)
    if not isinstance(sighting, Sighting):
        for probe in prober.take_request(state, peer.number, sighting):
            sender.send_probe(state, probe)
    elif prober.take_sighting(state, peer.number, sighting):
        subject = state.peers[sighting.subject]
        silent_ms = subject.silent_ms(state.now_ms)
        state.changed = True
        state.log_of(subject, f"no heartbeat for {silent_ms} ms, but {peer.config.name} still receives them")


def take_link(state: State, event: ev.LinkChanged) -> None:
    """A link that works again is used at once. One that does not is no reason to stop: a short lapse would interrupt
    the service for nothing, and the lease ends in time by itself."""
    if state.liveness.down.get(event.link, "") == event.trouble:
        return
    state.liveness.down.pop(event.link, None)
    if event.trouble:
        state.liveness.down[event.link] = event.trouble
    state.changed = True
    state.urgent |= not event.trouble
    name = f"link {event.link + 1} ({state.me.addresses[event.link]})"
    state.log(f"{name} {f'down: {event.trouble}' if event.trouble else 'up'}", serious=bool(event.trouble))
    if state.cut_off:
        state.log("this node is cut off: none of its heartbeat links works", serious=True)
