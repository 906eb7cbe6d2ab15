"""How this node takes part with or without state: the rules of `consensus/rejoin.py`, on what is heard."""

from __future__ import annotations

from dataclasses import replace

from nodewatch import events as ev
from nodewatch.consensus.rejoin import OFF, RIVAL_GONE_MS, Heard, Joined, Rejoin
from nodewatch.core import changes, detector, revocation
from nodewatch.core.peer import Peer
from nodewatch.core.state import State
from nodewatch.wire.heartbeat import EntryFlag, HeartbeatFlag, NodeStatus


def take_status(state: State, peer: Peer, before: NodeStatus | None) -> None:
    """What a heartbeat says of its sender's state, and of mine."""
    status, name = peer.status, peer.config.name
    assert status is not None
    state.consensus.declared_off.discard(peer.number)
    if peer.stateless_ms is not None and (before is None or not before.flags & HeartbeatFlag.WITHOUT_STATE):
        state.revocation.table.forget(peer.number)
        state.membership.forget(peer.number)
        if state.has_state:
            state.log(f"node={name} has no saved state: it cannot vote or renew leases yet", node=name)
    if peer.my_entry is not None and peer.my_entry.flags & EntryFlag.WENT_BACK:
        if state.consensus.rejoin is None:
            state.log(f"this node's state is older than what it reported to {name}: was it restored?", serious=True)
            state.consensus.rejoin = Rejoin(state.now_ms)
            changes.look_again(state)
    elif state.consensus.rejoin is not None and status.config_version >= state.membership.config.version:
        state.consensus.rejoin.heard[peer.number] = Heard(status.term, peer.stateless_ms is None)
        for entry in status.entries:
            if entry.flags & EntryFlag.OFF and entry.number in state.peers:
                state.consensus.rejoin.heard.setdefault(entry.number, OFF)


def declare_off(state: State, names: tuple[str, ...]) -> None:
    """Refused for a node that anybody hears."""
    peers = {peer.config.name: peer for peer in state.peers.values()}
    heard = [name for name in names if name in peers and peers[name].number in detector.heard_by(state)]
    silent = all(name in peers and peers[name].status is None for name in names)
    if state.consensus.rejoin is None or heard or not silent:
        state.log(
            f"ignored the confirmation that {', '.join(names)} are off: "
            f"{', '.join(heard) or 'this node is not waiting for them'}",
            True,
        )
        return
    state.log(f"the administrator confirmed that {', '.join(names)} are off", serious=True)
    for number in [peers[name].number for name in names]:
        state.consensus.declared_off.add(number)
        state.consensus.rejoin.heard[number] = OFF
    state.announce()


def awaited(state: State) -> list[int]:
    """J2."""
    return [peer.number for peer in state.watched]


def try_to_join(state: State, rejoin: Rejoin) -> None:
    election = state.consensus.election
    leader = state.peers.get(election.leader)
    entry = None if leader is None else leader.my_entry
    vouched = entry is not None and bool(entry.flags & EntryFlag.VOUCHED)
    joined = rejoin.consider(state.now_ms, awaited(state), term=election.term, leader=election.leader, vouched=vouched)
    if joined is not None and not state.consensus.rival_generation:
        _join(state, joined)


def _join(state: State, joined: Joined) -> None:
    state.consensus.rejoin = None
    if joined.term > state.consensus.election.term:
        state.consensus.election = replace(state.consensus.election, term=joined.term, voted_for=state.me.number)
    state.consensus.election = state.consensus.election.spend_vote()
    revocation.promise_all(state, joined.revoked, joined.term)
    state.changed = True
    state.log(f"this node now takes part in the cluster: {joined.why}")


def vouches(state: State, peer: Peer) -> bool:
    """J3."""
    return (
        peer.stateless_ms is not None
        and peer.status is not None
        and peer.status.digest == state.membership.digest
        and state.membership.chosen_ms is None
        and state.leads
        and state.serving.lease.acknowledged(peer.stateless_ms + 1, witness=True)
    )


def succeed_rival(state: State) -> None:
    """J6. The state is given up on stable storage BEFORE the next process starts."""
    consensus, rival, now = state.consensus, state.admission.rival, state.now_ms
    if consensus.rival_generation:
        if not consensus.durable.joined and consensus.durable.generation == consensus.rival_generation:
            start_anew(state, "a copy of this node has run on another host, and is gone")
    elif rival and rival.reported_ms == now and now - rival.heard_ms >= max(RIVAL_GONE_MS, 2 * state.guard_ms):
        sessions = (state.admission.newest(number) for number in awaited(state))
        if all(session is not None and now - session.beat_ms < state.guard_ms for session in sessions):
            consensus.rival_generation, consensus.rejoin = rival.generation, Rejoin(now)
            changes.look_again(state)


def start_anew(state: State, why: str) -> None:
    if not state.serving.stopping:
        state.serving.stopping = state.unsettled = True
        state.log(f"{why}; hactl-nodewatch restarts", serious=True)
        state.effects.append(ev.StartAnew())
