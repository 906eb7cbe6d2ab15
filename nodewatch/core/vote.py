"""How this node claims the witness and uses its vote: the rules of `witness/rules.py`, on what is heard."""

from __future__ import annotations

from collections.abc import Collection

from nodewatch import events as ev
from nodewatch.config.cluster import NodeConfig
from nodewatch.core import revocation, serving
from nodewatch.core.peer import Peer
from nodewatch.core.state import FAR_MS, State
from nodewatch.wire.heartbeat import DaemonStatus, EntryFlag, HeartbeatFlag, Role
from nodewatch.witness.rules import WITNESS, Phase, RaceCall, Situation

# --- what happened ----------------------------------------------------------------------------------------------------


def take_status(state: State, peer: Peer) -> None:
    """The peer reports something new."""
    status = peer.status
    if status is not None and state.consensus.arbitration.configured:
        # Who lost its state does not know which revocations stood under a claim of its own (rule J1).
        uses = bool(status.flags & (HeartbeatFlag.USES_WITNESS | HeartbeatFlag.WITHOUT_STATE))
        state.consensus.arbitration.heard(peer.number, uses=uses, claims=status.witness, now_ms=state.now_ms)


def take(state: State, event: ev.WitnessRead | ev.Raced | ev.WitnessChecked | ev.WitnessForced) -> None:
    """An answer of hactld, or what the operator says."""
    arbitration, now = state.consensus.arbitration, event.now_ms
    if not arbitration.configured:
        return
    match event:
        case ev.WitnessRead():
            if arbitration.read(event.luns, event.problem):
                state.announce()
        case ev.Raced():
            _take_outcome(state, event)
        case ev.WitnessChecked(good=True):
            if arbitration.held(event.epoch, event.at_ms):
                state.announce()
        case ev.WitnessChecked():
            if arbitration.gone(event.epoch, now):
                state.effects.append(ev.WatchWitness(epoch=0))
                line = f"witness using->lost cause=the claim of epoch {event.epoch} is gone"
                state.announce(line, serious=True, event="lost")
        case ev.WitnessForced():
            _force(state)


def _take_outcome(state: State, event: ev.Raced) -> None:
    arbitration, now = state.consensus.arbitration, event.now_ms
    before = arbitration.phase
    if event.outcome == "won":
        terms = [peer.status.term for peer in state.peers.values() if peer.status is not None]
        if arbitration.won(event.id, event.epoch, event.claimed, max([state.consensus.election.term, *terms]), now):
            state.effects.append(ev.WatchWitness(epoch=event.epoch))
    elif event.outcome == "lost":
        arbitration.beaten(event.id, now)
    else:
        arbitration.not_won(event.id, now)
    late = "" if arbitration.phase != before else ", too late: not used"
    line = f"witness {before}->{arbitration.phase} cause={event.outcome} epoch={event.epoch} {event.why}{late}"
    state.announce(line.rstrip(), serious=event.outcome != "won", event=arbitration.phase, epoch=event.epoch)


def _force(state: State) -> None:
    has_volumes = bool(state.serving.gates.states(state.now_ms))
    reason = "this node still has volumes" if has_volumes else _hindrance(state, DaemonStatus.OK, False)
    call = None if reason else state.consensus.arbitration.force(state.now_ms)
    if call is None:
        reason = reason or "exactly half of the nodes must be reachable, and no claim may be in use"
        state.announce(f"witness not forced: {reason}", serious=True)
        return
    _race(state, call)


# --- what follows -----------------------------------------------------------------------------------------------------


def busy(state: State) -> bool:
    """Time and acknowledgements alone may change something."""
    return state.consensus.arbitration.may_use or bool(_fading(state))


def _fading(state: State) -> list[Peer]:
    """Nodes that count, and soon may not. A side that serves claims the witness for their case before they are overdue,
    so that it need not shut its gates meanwhile (R9). A claim made for nothing costs an epoch."""
    if not state.consensus.arbitration.configured:
        return []
    limit_ms = _fading_ms(state)
    fading = [peer for peer in state.peers.values() if peer.alive and (peer.silent_ms(state.now_ms) or 0) >= limit_ms]
    return fading if fading and _side_serves(state, [p for p in state.peers.values() if p not in fading]) else []


def _fading_ms(state: State) -> int:
    """W7: the other side may have heard `quick` last, and then finds this one overdue sooner."""
    timing = state.timing
    quick = state.now_ms - state.liveness.said_quick_ms < timing.overdue_ms
    return (timing.quick_overdue_ms if quick else timing.overdue_ms) * 3 // 4


def _side_serves(state: State, others: Collection[Peer]) -> bool:
    """This node has a volume, or one of those others reports one."""
    reports = [peer.status for peer in others if peer.alive and peer.status is not None]
    return state.serving.gates.kept or any(status.flags & HeartbeatFlag.SERVES for status in reports)


def settle(state: State) -> None:
    """After elections and revocations: race, stop, remember."""
    arbitration, now = state.consensus.arbitration, state.now_ms
    if not arbitration.configured:
        return
    heard = state.heard_peers() if state.has_state else []
    before = arbitration.phase, arbitration.waits_for
    fading = _fading(state)
    call = arbitration.consider(_situation(state, [peer for peer in heard if peer not in fading]))
    if call is not None:
        _race(state, call)
    elif (arbitration.phase, arbitration.waits_for) != before:
        if before[0] == Phase.USING:
            state.effects.append(ev.WatchWitness(epoch=0))
        waits = f" waits_for={arbitration.waits_for}" if arbitration.waits_for else ""
        change = arbitration.phase if before[0] == arbitration.phase else f"{before[0]}->{arbitration.phase}"
        entered = None if before[0] == arbitration.phase else arbitration.phase
        state.announce(f"witness {change} nodes={len(heard) + 1}{waits}", serious=bool(waits), event=entered)
    if _in_order(state, heard):
        arbitration.remember(now)
    if arbitration.uses and arbitration.checked_ms is not None and state.leads:
        state.serving.lease.acked(WITNESS, state.serving.lease.newest_before(arbitration.checked_ms))


def resume(state: State) -> None:
    """A new hactld is there: it does not know what the one before was asked."""
    if state.consensus.arbitration.uses:
        state.effects.append(ev.WatchWitness(epoch=state.consensus.arbitration.epoch))


def _race(state: State, call: RaceCall) -> None:
    state.effects.append(call)
    expected = " ".join(f"{wwid}={epoch}" for wwid, epoch in call.expected.items())
    how = "FORCED" if call.forced else f"expected {expected}"
    state.announce(f"witness idle->racing {how}", serious=call.forced, event="racing")


def _situation(state: State, heard: list[Peer]) -> Situation:
    silent = [peer for peer in state.peers.values() if peer not in heard]
    overdue = {peer.number for peer in state.peers.values() if not peer.alive}
    entries = [entry for peer in heard if peer.status is not None for entry in peer.status.entries]
    forbidden = serving.must_not_serve(state)
    my_rank = _rank(state.me, state.daemon.status, forbidden, claims=False, leads=state.leads)
    return Situation(
        now_ms=state.now_ms,
        heard=len(heard) + 1,
        connected=any(entry.number in overdue and not entry.flags & EntryFlag.OVERDUE for entry in entries),
        first=all(my_rank < _rank_of(peer) for peer in heard),
        serves=_side_serves(state, heard),
        opposed=not all(peer.gave_up for peer in silent),
        never_heard=any(peer.condition == "unheard" or peer.stateless_ms is not None for peer in silent),
        hindrance=_hindrance(state, state.daemon.status, forbidden),
        nodes_suffice=state.serving.lease.acknowledged(state.now_ms - 2 * state.timing.heartbeat_ms, witness=False),
    )


def _hindrance(state: State, daemon: DaemonStatus, forbidden: bool) -> str:
    if state.me.votes_only:
        return "this node only votes"
    if daemon != DaemonStatus.OK:
        return "hactld does not answer"
    if forbidden:
        return "this node may not serve (revoked, yielded or stopping)"
    unknown = [state.name(number) or str(number) for number in sorted(set(revocation.unknown_revocations(state)))]
    return f"a revocation of {', '.join(unknown)} is still unresolved" if unknown else ""


def _rank(node: NodeConfig, daemon: int, revoked: bool, *, claims: bool, leads: bool) -> tuple[int, ...]:
    """The lowest races. The leader is preferred: any other claimant must be elected before W acknowledges (W3)."""
    return (daemon != DaemonStatus.OK or revoked or node.votes_only, not claims, not leads, node.number)


def _rank_of(peer: Peer) -> tuple[int, ...]:
    if (status := peer.status) is None:
        return (True, True, True, peer.number)
    leads = status.role == Role.LEADER
    return _rank(peer.config, status.daemon, bool(status.revocation_mark), claims=used_by([peer]), leads=leads)


def _in_order(state: State, heard: list[Peer]) -> bool:
    """W6: the conditions for stable storage."""
    in_use = state.consensus.arbitration.uses or used_by(heard)
    majority = len(heard) + 1 >= state.needed
    return majority and not in_use and revocation.knows_orders(state) and not revocation.unknown_revocations(state)


# --- what others ask --------------------------------------------------------------------------------------------------


def used_by(peers: Collection[Peer]) -> bool:
    """One of them reports that it uses the witness."""
    return any(peer.status is not None and peer.status.flags & HeartbeatFlag.USES_WITNESS for peer in peers)


def votes(state: State, heard: Collection[Peer]) -> int:
    """One, if the witness stands with this side."""
    arbitration = state.consensus.arbitration
    return int(arbitration.configured and (arbitration.backs(state.now_ms) or used_by(heard)))


def defers(state: State, heard: Collection[Peer]) -> bool:
    """E9: this side has a majority only through the claim of another node, which is able to lead."""
    if state.consensus.arbitration.uses or len(heard) + state.me.voter >= state.needed:
        return False
    return used_by([peer for peer in heard if peer.claim is not None and peer.claim.able])


def acknowledges(state: State, peer: Peer) -> bool:
    """W3: does what is acknowledged to this peer count for the witness, too?"""
    checked_ms = state.consensus.arbitration.checked_ms
    return state.consensus.arbitration.uses and checked_ms is not None and peer.ref_ms < checked_ms and state.leads


def deadline_ms(state: State) -> int:
    """When `settle` may want to be called although nothing changed."""
    if not state.consensus.arbitration.configured:
        return FAR_MS
    due_ms, limit_ms = state.consensus.arbitration.deadline_ms(), _fading_ms(state)
    silent = [peer.silent_ms(state.now_ms) or 0 for peer in state.peers.values() if peer.alive]
    fresh = [silent_ms for silent_ms in silent if silent_ms < limit_ms]
    fades_ms = state.now_ms + limit_ms - max(fresh) if fresh and _side_serves(state, state.peers.values()) else FAR_MS
    return fades_ms if due_ms is None else min(due_ms, fades_ms)
