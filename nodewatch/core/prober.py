"""Probes: what is sent out of turn when somebody falls silent, instead of waiting.

    silence  0 ................ half of overdue_ms ................ overdue_ms
             heartbeats only    | ping, ping ... every pause      |  overdue; heartbeats only
                                | once: two others, do you hear it?

A *ping* is this node's own heartbeat to that peer alone, on every link, marked "answer at once"; the answer is the
peer's own heartbeat. So an answer is worth exactly what a heartbeat is worth, and every rule of `lease/own.py` applies
to it unchanged. Who reads in a heartbeat that its sender has not heard him for half of overdue_ms knows that his own
heartbeats get lost, and repeats them every pause, too, until the sender reports that it heard, or has given up.

Rules
  S1  Nothing is sent while nothing is silent: a quiet cluster has no probes.
  S2  Only first-hand packets are signs of life, acknowledgements or promises. A third node's `Sighting` is shown to
      people ("n3 hears it") and changes nothing else: not who is overdue here, not who leads, no lease, no revocation.
      A revocation needs a majority that is itself without a sign of life, so a break between two nodes moves nothing.
  S3  A peer that said goodbye is not probed, nor one that was never heard.
  S4  When a lease runs out for want of acknowledgements, and gates need it, every voter is probed as if silent.
  S5  In a large cluster pings and answers wait for a common slot, and share one heartbeat. A voter that is late is
      asked by everybody, and would be later still if it made one for each.

How often packet loss alone makes a healthy node overdue: docs/internals/nodewatch.md computes it, and
tests/nodewatch/core/test_prober.py computes it again and measures it in the simulation.
"""

from __future__ import annotations

from typing import NamedTuple

from nodewatch.core import detector
from nodewatch.core.peer import Peer, Silence
from nodewatch.core.state import FAR_MS, Favour, Reminder, State
from nodewatch.wire.heartbeat import Sighting, SightingRequest

HELPERS = 2
_PAUSES = 8
"""In half of overdue_ms."""


class Probe(NamedTuple):
    to: int
    message: SightingRequest | Sighting | None = None
    """None: this node's heartbeat."""
    ping: bool = False
    """It shall answer at once."""


def _pause_ms(state: State) -> int:
    return max(1, state.probing.suspect_ms // _PAUSES)


def _slot_ms(state: State) -> int:
    return max(1, state.spacing_ms)


def _in_slot(state: State, at_ms: int) -> int:
    """S5."""
    return at_ms + -at_ms % _slot_ms(state)


# --- what happened ----------------------------------------------------------------------------------------------------


def take_answer(state: State, peer: Peer) -> list[Probe]:
    """The peer was heard. Gives the sightings that others wait for."""
    if peer.silence is not None and peer.silence.answered_ms is None:
        peer.silence.answered_ms = state.now_ms
    due = [favour for favour in state.probing.favours if state.now_ms < favour.until_ms]
    state.probing.favours = [favour for favour in due if favour.subject != peer.number]
    return [
        Probe(favour.asker, Sighting(peer.number, favour.ident, 0)) for favour in due if favour.subject == peer.number
    ]


def take_complaint(state: State, peer: Peer, *, missed_ms: int, overdue: bool, ping: bool) -> None:
    """A heartbeat of the peer says that it last heard this node `missed_ms` before, and whether it has it overdue.
    `ping`: it wants to hear it at once."""
    now, pause_ms = state.now_ms, _pause_ms(state)
    complains = missed_ms >= state.probing.suspect_ms and not overdue
    if not complains and not ping:
        state.probing.reminders.pop(peer.number, None)
        return
    next_ms = now if peer.reminded_ms is None else max(now, peer.reminded_ms + pause_ms // 2)
    next_ms = _in_slot(state, next_ms)
    # A complaint is answered until it ends, but not for ever; a ping once.
    until_ms = now + 2 * state.probing.suspect_ms - missed_ms if complains else 0
    state.probing.reminders[peer.number] = Reminder(next_ms, max(next_ms + _slot_ms(state), until_ms))


def take_request(state: State, asker: int, request: SightingRequest) -> list[Probe]:
    """Does this node hear that other one? One request for each pair is remembered."""
    subject, now = state.peers.get(request.subject), state.now_ms
    if subject is None or subject.number == asker or subject.departed:
        return []
    silent_ms = subject.silent_ms(now)
    if silent_ms is not None and silent_ms < _pause_ms(state):
        return [Probe(asker, Sighting(*request, silent_ms))]
    known = [each for each in state.probing.favours if each[:2] != (asker, subject.number) and now < each.until_ms]
    state.probing.favours = [*known, Favour(asker, *request, now + 2 * state.probing.suspect_ms)]
    return [Probe(subject.number, ping=True)]


def take_sighting(state: State, helper: int, sighting: Sighting) -> bool:
    """True the first time in this silence. An answer to nothing is dropped."""
    subject = state.peers.get(sighting.subject)
    silence = None if subject is None else subject.silence
    if silence is None or silence.ident != sighting.ident or helper not in silence.helpers:
        return False
    news = not silence.sightings and silence.answered_ms is None
    silence.sightings[helper] = state.now_ms - sighting.heard_ms_ago
    return news


def forget(state: State, number: int) -> None:
    """That node was removed."""
    state.probing.reminders.pop(number, None)
    state.probing.favours = [favour for favour in state.probing.favours if number not in (favour.asker, favour.subject)]


# --- what to do -------------------------------------------------------------------------------------------------------


def due(state: State) -> list[Probe]:
    """What is to be sent now."""
    now = state.now_ms
    found: list[Probe] = []
    for peer in state.watched if now >= _suspects_ms(state) else ():
        if now >= _ping_at(state, peer):
            found += _ping(state, peer)
    for number, reminder in list(state.probing.reminders.items()):
        if now >= reminder.until_ms:
            del state.probing.reminders[number]
        elif now >= reminder.next_ms:
            state.probing.reminders[number] = reminder._replace(next_ms=_in_slot(state, now + _pause_ms(state)))
            state.peers[number].reminded_ms = now
            if Probe(number, ping=True) not in found:
                found.append(Probe(number))
    return found


def deadline_ms(state: State) -> int:
    """When `due` will have something to send."""
    at_ms = _suspects_ms(state)
    if at_ms <= state.now_ms:
        at_ms = min([FAR_MS, *(_ping_at(state, peer) for peer in state.watched)])
    for reminder in state.probing.reminders.values():
        at_ms = min(at_ms, reminder.next_ms)
    return at_ms


def _suspects_ms(state: State) -> int:
    """Nobody is probed before."""
    return min(detector.silent_since_ms(state) + state.probing.suspect_ms, state.probing.short_ms)


def _ping_at(state: State, peer: Peer) -> int:
    if peer.heard_ms is None or peer.overdue:
        return FAR_MS
    at = min(peer.heard_ms + state.probing.suspect_ms, state.probing.short_ms if peer.config.voter else FAR_MS)
    return _in_slot(state, at if peer.silence is None else max(at, peer.silence.asked_ms + _pause_ms(state)))


def _ping(state: State, peer: Peer) -> list[Probe]:
    silence, now = peer.silence, state.now_ms
    if silence is None or silence.answered_ms is not None:
        state.probing.probes += 1
        silence = peer.silence = Silence(state.probing.probes, now)
    silence.asked_ms = now
    silence.times += 1
    found = [Probe(peer.number, ping=True)]
    silent_ms = peer.silent_ms(now)
    if state.me.voter and not silence.helpers and silent_ms is not None and silent_ms >= state.probing.suspect_ms:
        silence.helpers = _choose_helpers(state, peer)
        found += [Probe(helper, SightingRequest(peer.number, silence.ident)) for helper in silence.helpers]
    return found


def _choose_helpers(state: State, subject: Peer) -> tuple[int, ...]:
    """By rotation, so that many silences do not burden the same two."""
    able = [peer.number for peer in state.watched if peer is not subject and peer.alive and peer.config.voter]
    start = state.probing.probes % len(able) if able else 0
    return tuple((able[start:] + able[:start])[:HELPERS])
