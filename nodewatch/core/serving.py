"""Decides whether this node may serve, and drives its gates and watchdog: R3, R4, R7, R9 and R12 of `lease/own.py`."""

from __future__ import annotations

from nodewatch import events as ev
from nodewatch.core import pace
from nodewatch.core.state import FAR_MS, State
from nodewatch.lease.gates import RENEWAL_MS
from nodewatch.lease.watchdog import Condition, Watchdog
from nodewatch.liveness.daemon import SILENT


def must_not_serve(state: State) -> bool:
    """For a reason of this node's own; what the others grant is the lease."""
    abandoned = state.daemon.status in SILENT and not _awaits_successor(state)
    return abandoned or must_stop(state) or state.serving.yielded


def _awaits_successor(state: State) -> bool:
    """R12. Gates that have all expired serve no client until hactld returns."""
    gates, daemon = state.serving.gates, state.daemon.watch
    return daemon.awaits_successor and (gates.kept if gates.held else daemon.held > 0)


def relieve(state: State, successor: str) -> None:
    """A request that arrives after hactld has recovered is ignored."""
    if state.daemon.status in SILENT and not must_not_serve(state):
        state.daemon.watch.relieve(state.now_ms)
        state.announce(f"this node stops serving, because its hactld is silent and {successor} can take over", True)


def must_stop(state: State) -> bool:
    """At once, without a moment to answer what was asked."""
    return bool(state.revocation.own_mark) or state.serving.stopping or state.membership.leaving or not state.has_state


def gave_up(state: State) -> bool:
    """R7. A gate of the process before this one may be open until its lease has ended."""
    fresh = state.now_ms - state.start_ms < state.guard_ms
    return must_not_serve(state) and not fresh and state.serving.gates.all_shut(state.now_ms)


def _shut_by_ms(state: State) -> int:
    """R9: when the newest acknowledgement is too old to go on."""
    return min(state.serving.lease.end_ms, state.serving.lease.proven_ms + state.shut_ms)


def watch_disks(state: State) -> None:
    """The rules are in `liveness/disks.py`. Heartbeats call this often enough, so it needs no deadline of its own."""
    disks, gates = state.serving.disks, state.serving.gates
    for volume in disks.take_silent(state.now_ms):
        if volume in gates.served():
            gates.lose_disk(volume, state.now_ms)
            state.log(f"volume={volume} its disk does not answer: blocking the floating IP", True, volume=volume)
    if devices := disks.to_read(state.now_ms, gates.served()):
        state.effects.append(ev.ReadDisks(devices=devices))


def serve(state: State) -> None:
    """Renew, refuse requests or close, as the lease and the rest demand now."""
    now, lease, gates = state.now_ms, state.serving.lease, state.serving.gates
    forbidden = must_not_serve(state)
    for volume in gates.expire(now):
        state.changed = True
        state.log(f"volume={volume} gate stays closed until nfsd has begun a new grace period", volume=volume)
        state.effects.append(ev.CloseGates(volumes=(volume,)))
    if not must_stop(state) and (forbidden or (lease.end_ms and now >= _shut_by_ms(state) - pace.answer_ms(state))):
        refusing = gates.refusing(now, _shut_by_ms(state))
        if refusing:
            state.effects.append(ev.RefuseRequests(volumes=refusing))
    if forbidden:
        lease.give_up(state.sending.beat_seq)
        if state.revocation.own_mark:
            gates.latch()
    serving, until_ms, exact = now < lease.end_ms, _shut_by_ms(state), gates.exact(now)
    not_after_ms = until_ms - 1 if exact else lease.end_ms - state.gate_ms
    short_ms = pace.late_ms(state) if exact else not_after_ms + 1
    state.probing.short_ms = short_ms if gates.held and serving and not forbidden and gates.kept else FAR_MS
    if state.serving.has_lease != serving:
        state.serving.has_lease, state.changed = serving, True
        state.log(f"lease {'gained' if serving else 'lost'}")
    if not gates.held and gates.closes_ms is None:
        return
    closes = gates.closes_ms is not None and now >= gates.closes_ms
    if forbidden or closes or (lease.end_ms and now >= _shut_by_ms(state)):
        closing = gates.closing(now, at_once=must_stop(state))
        if closing:
            state.effects.append(ev.CloseGates(volumes=closing))
    elif now <= not_after_ms:
        due = gates.due(now, until_ms, tight=now + RENEWAL_MS > not_after_ms)
        if due:
            state.effects.append(ev.RenewGates(volumes=due, not_after_ms=not_after_ms, until_ms=until_ms))


def deadline_ms(state: State) -> int:
    """When `serve` has to close something."""
    at_ms = FAR_MS if state.serving.gates.closes_ms is None else state.serving.gates.closes_ms
    for until_ms in state.serving.gates.limits.values():
        at_ms = min(at_ms, until_ms if state.now_ms < until_ms else FAR_MS)
    if state.serving.has_lease:
        shut_by_ms = _shut_by_ms(state)
        steps = shut_by_ms - pace.answer_ms(state), shut_by_ms, state.serving.lease.end_ms
        at_ms = min(at_ms, *(step_ms for step_ms in steps if state.now_ms < step_ms))
    return at_ms


def take_renewed(state: State, event: ev.GatesRenewed) -> None:
    late = state.serving.gates.renewed(event.results, event.now_ms, state.serving.lease.end_ms)
    if late:
        state.log(f"gates {', '.join(late)} were renewed too late: closing them", serious=True)
        state.effects.append(ev.CloseGates(volumes=late))


def condition(state: State, watchdog: Watchdog) -> Condition:
    """What the rules of `lease/watchdog.py` look at."""
    return Condition(
        lease=state.now_ms < state.serving.lease.end_ms and not must_not_serve(state),
        shut=state.serving.gates.all_shut(state.now_ms),
        daemon=state.daemon.status,
        held=watchdog.held,
        lost=watchdog.lost,
        fences=state.membership.config.watchdog_fences,
    )


def pat(state: State, watchdog: Watchdog) -> None:
    """Pat the watchdog if it is time, and allowed."""
    before, seen = watchdog.objection, condition(state, watchdog)
    if watchdog.due(seen, state.now_ms):
        not_after_ms = state.serving.lease.end_ms if watchdog.rests_on_lease(seen) else None
        state.effects.append(ev.Pat(not_after_ms=not_after_ms))
    if watchdog.objection != before:
        state.changed = True
        state.log(f"watchdog {watchdog.words(state.now_ms) or 'patted again'}", serious=bool(watchdog.objection))
