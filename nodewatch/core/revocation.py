"""How nodes lose the right to serve, and get it back: rules R5 to R8 of `lease/own.py`, on what is heard.

The orders and promises, and how they count, are in `lease/promises.py`.
"""

from __future__ import annotations

from collections.abc import Iterable

from nodewatch.core import detector, serving
from nodewatch.core.peer import Peer
from nodewatch.core.state import State
from nodewatch.lease.promises import Promise, RevocationTable, make_mark
from nodewatch.wire.heartbeat import EntryFlag, OrderKind, RevocationOrder, Role, pulse_at
from nodewatch.witness.rules import THE_WITNESS, WITNESS

UNHEARD_PATIENCE_MS = 10_000
"""A leader revokes a node that it never heard only after so long a life of its own: at a cold start nodes come one by
one."""


# --- the leader's part ------------------------------------------------------------------------------------------------


def lead(state: State) -> None:
    """The leader's standing duties, from what is known now: inherit, revoke who is silent, withdraw, count."""
    now, guard_ms, arbitration = state.now_ms, state.guard_ms, state.consensus.arbitration
    if state.revocation.table.term != state.consensus.election.term:
        state.revocation.table = RevocationTable(state.consensus.election.term, state.needed)
    state.revocation.heard_leader = True
    _inherit(state)
    _revoke_silent(state)
    for order in state.revocation.table.orders():
        _carry_out(state, order)
    for number, promise in state.revocation.promises.held.items():
        if promised_mark(state, number):
            end_ms = now if promise.free else promise.ref_ms + guard_ms
            _count(state, number, state.me.number, promise.mark, end_ms, promise.first)
            if arbitration.uses:  # W4. With two nodes: who gave up before its silence got nothing from the witness.
                free = promise.free and len(state.peers) == 1
                end_ms = now if free else arbitration.clear_ms + guard_ms
                _count(state, number, WITNESS, promise.mark, end_ms, promise.first)


def revoke(state: State, name: str) -> None:
    """hactld asks for it."""
    node = state.membership.config.node(name)
    if node is None or not state.leads:
        state.log(
            f"revocation of {name!r} ignored: {'no such node' if node is None else 'this node is not the leader'}"
        )
        return
    state.revocation.table.revoke(node.number, forced=True)
    _report(state, node.number, "revoked cause=requested by hactld")


def restore(state: State, name: str) -> None:
    """R6: only after the node reported, of this very revocation, that it knows it and has shut its gates."""
    node = state.membership.config.node(name)
    standing = None if node is None or not state.leads else state.revocation.table.revoked(node.number)
    if node is None or standing is None:
        return
    if node.number == state.me.number:
        known, shut = state.revocation.own_mark, serving.gave_up(state)
    else:
        peer = state.peers[node.number]
        known, shut = peer.status.revocation_mark if peer.status is not None and peer.alive else 0, peer.gave_up
    if known >= standing.order.mark and shut:
        state.revocation.table.restore(node.number)
        _report(state, node.number, "restored")


def count_promises(state: State, peer: Peer, pulses: bytes) -> None:
    """What a peer promised, in the heartbeat that was just received."""
    assert peer.status is not None
    now, guard_ms = state.now_ms, state.guard_ms
    if peer.gave_up and state.revocation.table.accepted(peer.number, peer.status.revocation_mark, now):
        _report(state, peer.number, "revocation confirmed by=itself")
    firsts = {order.number: order.mark for order in peer.status.orders if order.kind == OrderKind.HELD_SINCE}
    for place, entry in enumerate(peer.status.entries if peer.config.voter else ()):
        if entry.flags & EntryFlag.PROMISE:
            end_ms = now if entry.flags & EntryFlag.FREE else now + guard_ms - pulse_at(pulses, place).age_ms
            _count(state, entry.number, peer.number, entry.mark, end_ms, firsts.get(entry.number, entry.mark))


def _count(state: State, number: int, by: int, mark: int, end_ms: int, first: int) -> None:
    # Of the past it is known only that it is over: durations of another clock are not exact enough to say since when.
    if number != by and state.revocation.table.promised(number, by, mark, max(end_ms, state.now_ms)):
        promisers = state.revocation.table.promisers(number)
        names = [THE_WITNESS if each == WITNESS else state.name(each) for each in promisers]
        _report(state, number, f"revocation confirmed by={','.join(names)}")
    state.changed |= state.revocation.table.note_first(number, by, mark, first)


def last_life(state: State, number: int) -> int | None:
    """`NodeView.last_life`. The argument of `lease/promises.py` compares majorities of one configuration, so the
    number includes its version. The witness remembers no promise, so the number includes the claim that was used."""
    table, arbitration, config = state.revocation.table, state.consensus.arbitration, state.membership.config
    found, claim = table.unbroken(number, without=WITNESS), 0
    if found is None and arbitration.uses:
        found, claim = table.unbroken(number), arbitration.epoch
    if found is None or not state.leads:
        return None
    since, promisers = found
    voters = sorted(node.number for node in config.nodes if node.voter)
    majority = sum(1 << place for place, voter in enumerate(voters) if voter in promisers)
    return majority << 128 | claim << 96 | config.version << 64 | since


def _inherit(state: State) -> None:
    """A promise or a revocation that nobody restored, and that this leader did not order: an earlier leader may have
    acted on it."""
    for number, promise in list(state.revocation.promises.held.items()):
        _inherit_one(state, number, promise.mark)
    for peer in state.peers.values():
        if peer.status is None or peer.mismatch:
            continue
        if peer.status.revocation_mark:
            _inherit_one(state, peer.number, peer.status.revocation_mark)
        for entry in peer.status.entries if peer.config.voter else ():
            if entry.flags & EntryFlag.PROMISE:
                _inherit_one(state, entry.number, entry.mark)
    if state.revocation.own_mark:
        _inherit_one(state, state.me.number, state.revocation.own_mark)


def _inherit_one(state: State, number: int, mark: int) -> None:
    if number != state.me.number and number not in state.peers:
        return
    if state.revocation.table.inherit(number, mark, state.revocation.promises.restored.get(number, 0)):
        state.revocation.table.revoke(number, forced=True)
        _report(state, number, "revoked cause=inherited")


def _revoke_silent(state: State) -> None:
    """A leader that is cut off finds the others overdue one after the other. A promise that it gave meanwhile, against
    a node that the others hear, would outlive its cut: the next leader inherits it and moves that node's volumes. So
    who falls silent is revoked once a majority was heard well after it."""
    state.revocation.postponed = False
    for number, peer in state.peers.items():
        standing = state.revocation.table.revoked(number)
        reported = peer.departed or detector.absent(state, peer)  # by itself or by the engine: no matter of silence
        if peer.alive:
            if standing is not None and state.revocation.table.withdraw(number):
                _report(state, number, "revocation withdrawn cause=reachable again before it was confirmed")
        elif standing is None and not reported and _hears_few(state, peer):
            state.revocation.postponed = True
        elif standing is None and (peer.overdue or state.now_ms - peer.since_ms >= UNHEARD_PATIENCE_MS):
            cause = "goodbye" if peer.departed else peer.condition
            state.revocation.table.revoke(number, forced=False)
            _report(state, number, f"revoked cause={cause}")


def _hears_few(state: State, silent: Peer) -> bool:
    """A majority counts as alive, but was not heard for a heartbeat and a half, or not since that peer was nearly
    overdue."""
    overdue_ms = state.liveness.overdue_ms
    since_ms = state.now_ms - overdue_ms * 3 // 8
    if silent.heard_ms is not None:
        since_ms = max(since_ms, min(state.now_ms, silent.heard_ms + overdue_ms) - overdue_ms // 8)
    alive = [peer for peer in state.peers.values() if peer.alive and peer.config.voter]
    fresh = [peer for peer in alive if (peer.heard_ms or 0) > since_ms]
    return len(alive) + 1 >= state.needed > len(fresh) + 1


def _report(state: State, number: int, what: str) -> None:
    state.announce(f"node={state.name(number)} {what} term={state.revocation.table.term}", node=state.name(number))


# --- every node's part ------------------------------------------------------------------------------------------------


def follow(state: State) -> None:
    """Carry out what the present leader orders, as far as it concerns this node now."""
    if _hears_leader(state):
        state.revocation.heard_leader = True
        status = state.peers[state.consensus.election.leader].status
        for order in status.orders if status is not None else ():
            _carry_out(state, order)


def _hears_leader(state: State) -> bool:
    """Are the orders of the present leader known here?"""
    peer = state.peers.get(state.consensus.election.leader)
    status = None if peer is None else peer.status
    return status is not None and status.role == Role.LEADER and status.term == state.consensus.election.term


def knows_orders(state: State) -> bool:
    """Does this node know every revocation that the present leader orders?"""
    return state.leads if state.consensus.election.leader == state.me.number else _hears_leader(state)


def _carry_out(state: State, order: RevocationOrder) -> None:
    peer = state.peers.get(order.number)
    if order.number == state.me.number:
        _apply_to_self(state, order)
    elif peer is not None and not state.me.voter:
        if order.kind == OrderKind.REVOKE and order.forced:
            detector.follow_voters(state, peer)
    elif peer is not None:
        ref_ms = reference_ms(state, peer)
        if state.revocation.promises.obey(order, overdue=not peer.alive, ref_ms=ref_ms, free=peer.gave_up):
            state.announce()


def reference_ms(state: State, peer: Peer) -> int:
    """From when on `guard_ms` count that end the peer's last lease, if this node promises now (R5). R11: a quick lease
    counts as if it had begun earlier, so others need not know how long it was."""
    return peer.ref_ms - (state.timing.quick_saves_ms if peer.quick else 0)


def _apply_to_self(state: State, order: RevocationOrder) -> None:
    if order.kind == OrderKind.REVOKE and order.forced and order.mark > state.revocation.own_mark:
        if not state.revocation.own_mark:
            state.announce(
                "this node is revoked: its floating IPs stay blocked until the leader restores it", serious=True
            )
        state.revocation.own_mark = order.mark
    elif order.kind == OrderKind.RESTORE:
        state.revocation.promises.learn_restored(state.me.number, order.mark)
        if 0 < state.revocation.own_mark <= order.mark:
            state.revocation.own_mark = 0
            state.announce("this node is no longer revoked")


def promise_all(state: State, numbers: Iterable[int], term: int) -> None:
    """J5 of `consensus/rejoin.py`: under a mark newer than all before `term`, and older than those of its leader."""
    mark = make_mark(term, 0)
    for number in numbers if state.me.voter else ():
        state.revocation.promises.held[number] = Promise(first=mark, mark=mark, ref_ms=state.start_ms, free=False)


def promised_mark(state: State, number: int) -> int:
    """The mark of a promise that may be reported: it is on the disk. 0 = none."""
    promise = state.revocation.promises.held.get(number)
    if promise is None or (number, promise.first, promise.mark) not in state.consensus.durable.promises:
        return 0
    return promise.mark


def held_since(state: State) -> tuple[RevocationOrder, ...]:
    """Reports those promises on the disk that have outlived the order for which they were made."""
    return tuple(
        RevocationOrder(number, OrderKind.HELD_SINCE, 0, first)
        for number, first, mark in state.consensus.durable.promises
        if first != mark and promised_mark(state, number)
    )


def has_promised(state: State, number: int) -> bool:
    """A promise binds while it is on the disk, because the next process would take it for unbroken."""
    stored = state.consensus.durable.promises
    return number in state.revocation.promises.held or any(promise[0] == number for promise in stored)


def known_revoked(state: State) -> set[int]:
    """On a follower: against whom it holds a promise, or would if it voted."""
    leader = state.peers.get(state.consensus.election.leader)
    if state.me.voter or leader is None or leader.status is None:
        return set(state.revocation.promises.held)
    return {order.number for order in leader.status.orders if order.kind == OrderKind.REVOKE and order.forced}


def unknown_revocations(state: State) -> list[int]:
    """Nodes against which somebody holds a promise that this node neither holds nor knows to be restored."""
    found = [state.me.number] if state.revocation.own_mark else []
    for peer in state.peers.values():
        for entry in peer.status.entries if peer.status is not None else ():
            held = entry.number != state.me.number and entry.number in state.revocation.promises.held
            restored = state.revocation.promises.restored.get(entry.number, 0)
            if entry.flags & EntryFlag.PROMISE and entry.mark > restored and not held:
                found.append(entry.number)
    return found
