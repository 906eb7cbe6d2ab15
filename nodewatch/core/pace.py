"""How often this node beats, how long its lease lasts, and how soon it takes others for silent: quickly or patiently.

A node is *quick* while all its gates are exact and its heartbeats get through. Each of them then says so
(`HeartbeatFlag.QUICK`, R11 of `lease/own.py`): it beats every `quick_heartbeat_ms`, and its lease lasts no longer than
`quick_lease_ms`. Who is quick itself and hears none but quick nodes takes them for silent after `quick_overdue_ms`: by
then such a lease has ended, and nothing is left to wait for.

Everything else is patient: a node whose kernel takes no filter, one that runs an older release, a node watch that has
just started, corosync, a cluster with a witness (the side that serves needs time to claim it). So is, until it had
CALM_MS of peace, a node that was nearly cut off, stood still or misses heartbeats: loss, load or a pause may come
again, and last longer.
"""

from __future__ import annotations

from nodewatch.config.cluster import BUILTIN
from nodewatch.config.timing import ANSWER_MS
from nodewatch.core.state import State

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
        and config.engine == BUILTIN
        and not config.witness
        and state.now_ms >= state.liveness.calm_from_ms
        and state.serving.gates.exact(state.now_ms)
    )


def is_quick(state: State) -> bool:
    """R11, for the heartbeat that leaves now: no lease and no gate lasts longer."""
    latest_ms = max(state.serving.lease.latest_ms, state.serving.gates.latest_ms())
    return _hurries(state) and latest_ms <= state.now_ms + state.timing.quick_lease_ms


def late_ms(state: State) -> int:
    """When an acknowledgement is missing: it comes up to two heartbeats after what it acknowledges has left."""
    return state.serving.lease.proven_ms + present_beat_ms(state) * 5 // 2


def answer_ms(state: State) -> int:
    """So long before its lease ends a node takes no more requests. A quick one has less to spare."""
    lease = state.serving.lease
    return ANSWER_MS // 2 if lease.end_ms - lease.proven_ms < state.timing.lease_ms else ANSWER_MS


def look(state: State, stall_ms: int) -> None:
    """Was this node nearly cut off? `stall_ms`: for so long it did not run itself."""
    if state.serving.lease.end_ms and state.now_ms >= late_ms(state) + state.timing.quick_heartbeat_ms // 4:
        _disturb(state, "an acknowledgement is missing")
    elif stall_ms >= state.timing.overdue_ms // 2:
        _disturb(state, f"did not run for {stall_ms} ms")


def _disturb(state: State, why: str) -> None:
    if state.liveness.quick:
        state.log(f"pace quick->patient cause={why}", event="patient")
        state.urgent = True
    # Leases begin with a late acknowledgement: a process that has just started need not wait as long.
    # Never sooner than R11 allows, which `calm_from_ms` begins with.
    calm_from_ms = state.now_ms + min(CALM_MS, state.now_ms - state.start_ms)
    state.liveness.calm_from_ms = max(state.liveness.calm_from_ms, calm_from_ms)


def note(state: State) -> None:
    """A heartbeat is about to leave: what may it promise?"""
    for peer in state.watched:
        loss = min(route.loss_percent(peer.newest_number) or 0 for route in peer.routes) if peer.alive else 0
        if loss >= LOSS_PERCENT:
            _disturb(state, f"{loss} % of the heartbeats of {peer.config.name} were lost")
    quick = is_quick(state)
    if quick != state.liveness.quick:
        state.liveness.quick = quick
        judge(state)


def judge(state: State) -> None:
    """How long is silence too long, from now on?"""
    if state.membership.config.engine != BUILTIN:
        return
    quick = state.liveness.quick and all(peer.quick for peer in state.watched if peer.alive)
    state.liveness.overdue_ms = state.timing.quick_overdue_ms if quick else state.timing.overdue_ms
    state.probing.suspect_ms = state.liveness.overdue_ms // 2
