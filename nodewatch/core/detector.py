"""Who is silent? One limit for any authentic message; silence while this process itself did not run does not count.
An engine that knows who is there is believed first: who left its membership is overdue at once.

What is found here moves work, it never makes anything safe: that is the lease's part.
"""

from __future__ import annotations

from nodewatch import events as ev
from nodewatch.core.peer import SELDOM_MS, Peer
from nodewatch.core.state import FAR_MS, State
from nodewatch.wire.heartbeat import EntryFlag


def excuse(state: State, stall_ms: int) -> None:
    """This process did not run for so long beyond the ordinary: everybody gets two heartbeats' time to be heard, and
    beats of hactld may be waiting, too."""
    state.liveness.excused_until_ms = state.now_ms + 2 * state.timing.heartbeat_ms
    state.daemon.watch.excuse(stall_ms)


def absent(state: State, peer: Peer) -> bool:
    """The engine says that it is not there."""
    return state.liveness.present is not None and peer.number not in state.liveness.present


def hear_again(state: State, peer: Peer) -> None:
    """An authentic message of a peer that was not alive."""
    if not peer.departed and not absent(state, peer):
        before, peer.overdue = peer.condition, False
        state.announce_of(peer, f"{before}->alive", event="alive")


def take_goodbye(state: State, peer: Peer) -> None:
    """Silent from now on."""
    if not peer.departed:
        peer.departed = peer.overdue = True
        state.urgent = True
        state.log_of(peer, "alive->overdue cause=goodbye", event="overdue")


def take_group(state: State, event: ev.GroupChanged) -> None:
    """All send a heartbeat now, and once more when they heard each other: leases that bridged the change are
    renewed."""
    state.announce()
    state.sending.again_ms = event.now_ms + state.timing.heartbeat_ms // 4
    state.liveness.present, state.liveness.quorate = event.present, event.quorate
    for peer in state.peers.values():
        if peer.alive and absent(state, peer):
            peer.overdue = True
            state.log_of(peer, "alive->overdue cause=left corosync's group", event="overdue")


def find_overdue(state: State) -> None:
    """Whose silence has just become too long?"""
    now = state.now_ms
    if now < state.liveness.excused_until_ms:
        return
    for peer in state.peers.values():
        silence_ms = peer.silent_ms(now)
        if silence_ms is not None and not peer.overdue and silence_ms >= peer.limit_ms(state.liveness.overdue_ms):
            peer.overdue = True
            state.announce_of(peer, f"alive->overdue cause=silence of {silence_ms} ms", event="overdue")


def follow_voters(state: State, peer: Peer) -> None:
    """The peer is revoked. If it is not watched here, and no voter hears it, its own silence is not waited for."""
    if not peer.watched and peer.alive and peer.number not in heard_by(state):
        peer.overdue = True
        state.announce_of(peer, "alive->overdue cause=no voter receives its heartbeats", event="overdue")


def heard_by(state: State) -> dict[int, tuple[str, ...]]:
    """By node, the voters whose newest heartbeat says that they hear it."""
    found: dict[int, tuple[str, ...]] = {}
    for peer in state.watched:
        if peer.config.voter and peer.status is not None and peer.alive:
            for entry in peer.status.entries:
                if entry.number != peer.config.number and not entry.flags & EntryFlag.OVERDUE:
                    found[entry.number] = (*found.get(entry.number, ()), peer.config.name)
    return found


def silent_since_ms(state: State) -> int:
    """Of the watched peers that are alive, the one that was not heard for the longest time."""
    return min([peer.heard_ms for peer in state.watched if peer.heard_ms is not None and not peer.overdue] or [FAR_MS])


def deadline_ms(state: State) -> int:
    """When the next peer may become overdue."""
    at_ms = silent_since_ms(state) + state.liveness.overdue_ms
    for peer in () if state.me.voter else state.peers.values():
        if peer.heard_ms is not None and not peer.overdue and peer.heard_ms + SELDOM_MS < at_ms:
            at_ms = min(at_ms, peer.heard_ms + peer.limit_ms(state.liveness.overdue_ms))
    return min(FAR_MS, max(at_ms, state.liveness.excused_until_ms))
