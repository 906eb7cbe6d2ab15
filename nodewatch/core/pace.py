"""How often this node beats, how long its lease lasts, and how soon it takes others for silent: quickly or patiently.

A node is *quick* while all its gates are exact and its heartbeats get through. Each of them then says so
(`HeartbeatFlag.QUICK`, R11 of `lease/own.py`): it beats every `quick_heartbeat_ms`, and its lease lasts no longer than
`quick_lease_ms`. Who is quick itself and hears none but quick nodes takes them for silent after `quick_overdue_ms`: by
then such a lease has ended, and nothing is left to wait for. With corosync only the lease and the heartbeat interval
change, because corosync decides who is silent.

Everything else is patient: a node whose kernel takes no filter, a node watch that has just started, a side that claims
or uses the quorum witness. So is, until it had CALM_MS of peace, a node that was nearly cut off, stalled or misses
heartbeats: loss, load or a pause may come again, and last longer. All nodes are patient while a voter is added and
for CALM_MS afterwards.
"""

from __future__ import annotations

from nodewatch.config.cluster import BUILTIN
from nodewatch.config.timing import ANSWER_MS
from nodewatch.core.state import State
from nodewatch.ipc.details import FallbackView
from nodewatch.ipc.view import FALLBACK_REASONS
from nodewatch.wire.heartbeat import HeartbeatFlag

CALM_MS = 20_000
LOSS_PERCENT = 5
"""Of the last heartbeats of a peer, on its best link."""


def beat_ms(state: State) -> int:
    return state.timing.quick_heartbeat_ms if _hurries(state) else state.timing.heartbeat_ms


def present_beat_ms(state: State) -> int:
    """What the newest heartbeat promised."""
    return state.timing.quick_heartbeat_ms if state.liveness.quick else state.timing.heartbeat_ms


def lease_ms(state: State) -> int:
    """Of a lease that rests on the heartbeat that leaves now."""
    return state.timing.quick_lease_ms if _hurries(state) else state.timing.lease_ms


def _hurries(state: State) -> bool:
    """May this node be quick? It says so once every longer lease has run out."""
    config = state.membership.config
    return (
        state.serving.exact_gates
        and state.timing.can_be_quick
        and not (config.witness and _needs_witness(state))
        and state.now_ms >= state.liveness.calm_from_ms
        and state.serving.gates.exact(state.now_ms)
    )


def _needs_witness(state: State) -> bool:
    """The witness acknowledges only as often as hactld reads its LUNs, which is too seldom for a quick lease."""
    reports = (peer.status for peer in state.watched if peer.alive and peer.status is not None)
    return state.consensus.arbitration.may_use or any(status.flags & HeartbeatFlag.USES_WITNESS for status in reports)


def is_quick(state: State) -> bool:
    """R11, for the heartbeat that leaves now: no lease and no gate lasts longer."""
    latest_ms = max(state.serving.lease.latest_ms, state.serving.gates.latest_ms())
    return _hurries(state) and latest_ms <= state.now_ms + state.timing.quick_lease_ms


def flag(state: State) -> int:
    """What the heartbeat that leaves now says of R11."""
    if not state.liveness.quick:
        return 0
    return HeartbeatFlag.QUICK if state.membership.config.engine == BUILTIN else HeartbeatFlag.QUICK_ON_RING


def late_ms(state: State) -> int:
    """When an acknowledgement is missing: it comes up to two heartbeats after what it acknowledges has left."""
    return state.serving.lease.proven_ms + present_beat_ms(state) * 5 // 2


def answer_ms(state: State) -> int:
    """Returns how long before its gates close a node stops taking requests, so that the running ones can finish.

    Relaxed timing gives them up to a third of the time that remains after one lost heartbeat. With corosync or a quorum
    witness, a healthy primary needs that time to outlast the failure of another node."""
    lease, timing, config = state.serving.lease, state.timing, state.membership.config
    length_ms = lease.end_ms - lease.proven_ms
    is_short = length_ms < timing.lease_ms
    least_ms, beat = (ANSWER_MS // 2, timing.quick_heartbeat_ms) if is_short else (ANSWER_MS, timing.heartbeat_ms)
    if config.witness or config.engine != BUILTIN:
        return least_ms
    return max(least_ms, min(timing.finish_ms, (min(length_ms, state.shut_ms) - 3 * beat) // 3))


def look(state: State, stall_ms: int) -> None:
    """Was this node nearly cut off? `stall_ms`: for so long it did not run itself."""
    if stall_ms >= state.timing.overdue_ms // 2:
        _disturb(state, "stall", f"did not run for {stall_ms} ms")
    elif state.serving.lease.end_ms and state.now_ms >= _nearly_cut_off_ms(state):
        _disturb(state, "acknowledgement", "an acknowledgement is missing")


def _nearly_cut_off_ms(state: State) -> int:
    """Corosync delays messages more often, and its quick lease is long enough to ignore that until half of it is up."""
    at_ms = late_ms(state) + state.timing.quick_heartbeat_ms // 4
    if state.membership.config.engine == BUILTIN:
        return at_ms
    return max(at_ms, state.serving.lease.proven_ms + state.timing.quick_lease_ms // 2)


def _disturb(state: State, reason: str, why: str) -> None:
    if state.liveness.quick and state.liveness.fell_back_ms is None:
        state.liveness.fallbacks[reason] += 1
        state.liveness.fallback_cause, state.liveness.fell_back_ms = why, state.now_ms
        state.log(f"pace quick->patient cause={why}", event="patient")
        state.urgent = True
    # Leases begin with a late acknowledgement: a process that has just started need not wait as long.
    # Never sooner than R11 allows, which `calm_from_ms` begins with.
    calm_from_ms = state.now_ms + min(CALM_MS, state.now_ms - state.start_ms)
    state.liveness.calm_from_ms = max(state.liveness.calm_from_ms, calm_from_ms)


def expect_voter(state: State) -> None:
    """A new voter counts toward the majority before it can acknowledge anything. Until it does, one late peer can
    end a quick lease, and all peers are busy with the change at the same moment."""
    state.liveness.calm_from_ms = max(state.liveness.calm_from_ms, state.now_ms + CALM_MS)


def note(state: State) -> None:
    """A heartbeat is about to leave: what may it promise?"""
    for peer in state.watched:
        loss = min(route.loss_percent(peer.newest_number) or 0 for route in peer.routes) if peer.alive else 0
        if loss >= LOSS_PERCENT:
            _disturb(state, "loss", f"{loss} % of the heartbeats of {peer.config.name} were lost")
    quick = is_quick(state)
    if quick:
        state.liveness.said_quick_ms = state.now_ms
        state.liveness.fallen_back_ms, state.liveness.fell_back_ms = _fallen_back_ms(state), None
    if quick != state.liveness.quick or state.membership.config.witness:
        state.liveness.quick = quick
        judge(state)


def _fallen_back_ms(state: State) -> int:
    since_ms = state.liveness.fell_back_ms
    return state.liveness.fallen_back_ms + (0 if since_ms is None else state.now_ms - since_ms)


def fallbacks(state: State) -> FallbackView:
    counts = {reason: state.liveness.fallbacks[reason] for reason in FALLBACK_REASONS}
    return FallbackView(counts=counts, total_ms=_fallen_back_ms(state), cause=state.liveness.fallback_cause)


def judge(state: State) -> None:
    """How long is silence too long, from now on?"""
    if state.membership.config.engine != BUILTIN:
        return
    quick = state.liveness.quick and all(peer.quick for peer in state.watched if peer.alive)
    quick = quick or _awaits_quick_peer(state)
    state.liveness.overdue_ms = state.timing.quick_overdue_ms if quick else state.timing.overdue_ms
    state.probing.suspect_ms = state.liveness.overdue_ms // 2


def _awaits_quick_peer(state: State) -> bool:
    """With a witness, a silence that began under the short limit ends under it.

    The silence of one half takes the other half's majority of acknowledgements away. That makes its nodes patient
    before the short limit is reached, and it is no sign of a fault of their own."""
    timing = state.timing
    if not state.membership.config.witness or state.liveness.overdue_ms != timing.quick_overdue_ms:
        return False
    silences = (peer.silent_ms(state.now_ms) or 0 for peer in state.watched if peer.alive and peer.quick)
    return any(silent_ms >= timing.quick_heartbeat_ms * 5 // 4 for silent_ms in silences)
