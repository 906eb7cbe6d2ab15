"""Asks the voters whether this node's lease still runs, when its own clock may not tell: R13 of `lease/own.py`."""

from __future__ import annotations

from nodewatch import events as ev
from nodewatch.core import pace, sender
from nodewatch.core.prober import Probe
from nodewatch.core.state import State

CLAIM_BEATS = 3
"""An acknowledgement comes up to two heartbeats after what it acknowledges, and one may get lost. A healthy node
therefore keeps its gates open, however many announcements are forged."""


def resumed(state: State) -> None:
    state.log("this host was paused with its clocks: its node lease has ended until it is confirmed", serious=True)
    state.serving.lease.shorten(state.now_ms)
    _ask(state)


def wanted(state: State, event: ev.ProofWanted) -> None:
    """The quorum witness acknowledges too seldom for a shortened lease."""
    if event.claimed and not state.consensus.arbitration.uses:
        state.serving.lease.shorten(state.now_ms + CLAIM_BEATS * pace.present_beat_ms(state))
    is_first = state.serving.wanted_proof is None
    state.serving.wanted_proof = event.token, state.sending.beat_seq
    if is_first:
        _ask(state)


def look(state: State) -> None:
    serving = state.serving
    if serving.wanted_proof is not None and serving.lease.proven_seq > serving.wanted_proof[1]:
        serving.proven, serving.wanted_proof, state.changed = serving.wanted_proof[0], None, True


def _ask(state: State) -> None:
    voters = [Probe(peer.number, ping=True) for peer in state.watched if peer.config.voter]
    sender.send_probes(state, voters)
    state.urgent |= not voters
