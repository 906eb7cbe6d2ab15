"""The view: what hactld and people are shown of the state."""

from __future__ import annotations

from collections.abc import Iterable
from typing import cast

from nodewatch.core import detector, joining, pace, revocation, serving, vote
from nodewatch.core.peer import REORDER_MS, Peer
from nodewatch.core.state import State
from nodewatch.ipc.details import ProbeView
from nodewatch.ipc.view import ConfigView, DaemonState, LinkState, LinkView, NodeView, RoleName, View, WitnessView
from nodewatch.wire.heartbeat import DaemonStatus, EntryFlag, Role

ROLE_NAMES: dict[int, RoleName] = {
    Role.FOLLOWER: "follower",
    Role.PRE_CANDIDATE: "candidate",
    Role.CANDIDATE: "candidate",
    Role.LEADER: "leader",
}


def show(state: State, *, quorum: bool) -> View:
    now, election = state.now_ms, state.consensus.election
    ordered = sorted(state.membership.config.nodes, key=lambda node: node.number)
    heard_by, closures = detector.heard_by(state), state.serving.gates.closures
    return View(
        me=state.me.name,
        generation=state.generation,
        at_ms=now,
        term=election.term,
        role=ROLE_NAMES[election.role],
        leader=state.name(election.leader) or None,
        quorum=quorum,
        lease_left_ms=0 if serving.must_not_serve(state) else state.serving.lease.left_ms(now),
        revoked=bool(state.revocation.own_mark),
        yielded=state.serving.yielded,
        config_mismatch=tuple(peer.config.name for peer in state.peers.values() if peer.mismatch),
        conflict=state.admission.conflicts(now),
        nodes={
            node.name: _me(state) if node.number == state.me.number else _peer(state, node.number, heard_by)
            for node in ordered
        },
        gates=state.serving.gates.states(now),
        gates_limited=tuple(state.serving.gates.limits),
        gates_expired=tuple(volume for volume, closure in closures.items() if closure.expired(now)),
        gates_closed_ms={volume: closure.closed_ms(now) for volume, closure in closures.items()},
        disks_silent=tuple(sorted(state.serving.gates.disks_silent)),
        proven=state.serving.proven,
        drops=dict(state.admission.drops),
        config=_config(state),
        witness=_witness(state),
        watchdog=None if state.serving.watchdog is None else state.serving.watchdog.words(now),
        waits_for=None
        if state.consensus.rejoin is None
        else _names(state, state.consensus.rejoin.missing(joining.awaited(state))),
        restore_token=state.revocation.restore_token,
        fallbacks=pace.fallbacks(state),
        reliefs=state.daemon.watch.reliefs(now),
        made_ms=now,
    )


def _daemon(status: int) -> DaemonState:
    return cast(DaemonState, DaemonStatus(status).name.lower())


def _names(state: State, numbers: Iterable[int]) -> tuple[str, ...]:
    return tuple(state.name(number) or "?" for number in numbers)


def _config(state: State) -> ConfigView:
    membership = state.membership
    accepted, must_take = membership.accepted, membership.must_take
    return ConfigView(
        version=membership.config.version,
        digest=membership.digest.hex(),
        accepted=None if accepted is None else accepted.to_plain(),
        accepted_by=_names(state, membership.accepted_by),
        safe_in_ms=membership.safe_in_ms(state.now_ms),
        blocked=membership.blocked,
        must_take=None if must_take is None else (state.name(must_take[0]) or "?", must_take[1].hex()),
    )


def _witness(state: State) -> WitnessView:
    arbitration = state.consensus.arbitration
    if not arbitration.configured:
        return {}
    users = {peer.number for peer in state.peers.values() if peer.alive and vote.used_by([peer])}
    users |= {state.me.number} if arbitration.uses else set()
    return {
        "state": str(arbitration.phase),
        "epoch": arbitration.epoch if arbitration.uses else 0,
        "checked_ms_ago": None if arbitration.checked_ms is None else max(0, state.now_ms - arbitration.checked_ms),
        "used_by": [node.name for node in state.membership.config.nodes if node.number in users],
        "luns": [
            {"wwid": wwid, "epoch": claim.epoch, "claimed_by": state.name(claim.owner)}
            for wwid, claim in zip(arbitration.wwids, arbitration.seen, strict=True)
        ],
        "problem": arbitration.problem,
        "waits_for": arbitration.waits_for,
    }


# --- nodes ------------------------------------------------------------------------------------------------------------


def _revocation(state: State, number: int) -> tuple[bool, int | None, tuple[str, ...]]:
    """(revoked, safe_in_ms, promised_by): only the leader knows of the majority."""
    if state.consensus.election.role != Role.LEADER:
        return number in revocation.known_revoked(state), None, ()
    table = state.revocation.table
    safe_at_ms = table.safe_at_ms(number)
    safe_in_ms = None if safe_at_ms is None else max(0, safe_at_ms - state.now_ms)
    return table.revoked(number) is not None, safe_in_ms, _names(state, table.promisers(number))


def _me(state: State) -> NodeView:
    revoked, safe_in_ms, promised_by = _revocation(state, state.me.number)
    why = "this node"
    if state.cut_off:
        why += ", cut off: " + "; ".join(state.liveness.down[link] for link in sorted(state.liveness.down))
    return NodeView(
        state="alive",
        generation=state.generation,
        heard_ms_ago=0,
        daemon=_daemon(state.daemon.status),
        revoked=revoked or bool(state.revocation.own_mark),
        confirmed=safe_in_ms is not None,
        safe_in_ms=safe_in_ms,
        gave_up=serving.gave_up(state),
        why=why,
        rtt_ms=None,
        links=tuple(
            LinkView(
                address=address,
                state="down" if link in state.liveness.down else "up",
                why=state.liveness.down.get(link, ""),
            )
            for link, address in enumerate(state.me.addresses)
        ),
        promised_by=promised_by,
        config_version=state.membership.config.version,
        quick=state.liveness.quick,
        cannot_vote=state.consensus.storing.failing,
        last_life=revocation.last_life(state, state.me.number),
    )


def _peer(state: State, number: int, heard_by: dict[int, tuple[str, ...]]) -> NodeView:
    peer, elsewhere = state.peers[number], heard_by.get(number, ())
    session, status, silence = state.admission.session(peer.number), peer.status, peer.silence
    revoked, safe_in_ms, promised_by = _revocation(state, peer.number)
    links = tuple(_link(state, peer, link, address) for link, address in enumerate(peer.config.addresses))
    return NodeView(
        state=peer.condition,
        generation=session.generation if session is not None else 0,
        heard_ms_ago=peer.silent_ms(state.now_ms),
        daemon=_daemon(DaemonStatus.ABSENT if status is None else status.daemon),
        revoked=revoked,
        confirmed=safe_in_ms is not None,
        safe_in_ms=safe_in_ms,
        gave_up=peer.gave_up,
        why="; ".join(_reasons(state, peer, links, elsewhere)),
        rtt_ms=None if peer.rtt_ms is None else float(peer.rtt_ms),
        links=links,
        probe=None
        if silence is None
        else ProbeView(
            asked_ms_ago=state.now_ms - silence.asked_ms,
            times=silence.times,
            through=_names(state, silence.helpers),
            told_by={state.name(by) or "?": state.now_ms - at_ms for by, at_ms in silence.sightings.items()},
            answered=silence.answered_ms is not None,
        ),
        reachable_from=elsewhere,
        promised_by=promised_by,
        config_version=status.config_version if status is not None else 0,
        quick=peer.quick,
        messages_delayed=peer.inbox.has_gap and state.now_ms - peer.gap_ms >= REORDER_MS,
        cannot_vote=peer.alive and peer.cannot_vote,
        last_life=revocation.last_life(state, number),
    )


def _link(state: State, peer: Peer, link: int, address: str) -> LinkView:
    route, bit, trouble = peer.routes[link], 1 << link, state.liveness.down.get(link, "")
    condition: LinkState = "unheard" if route.heard_ms is None else "silent"
    if peer.heard_on(state.now_ms, state.timing.overdue_ms) & bit:
        condition = "up"
    # Another version of the configuration may number the links differently.
    entry = peer.my_entry if peer.status and peer.status.config_version == state.membership.config.version else None
    return LinkView(
        address=address,
        state="down" if trouble else condition,
        why=trouble,
        heard_ms_ago=None if route.heard_ms is None else state.now_ms - route.heard_ms,
        rtt_ms=None if peer.rtt_ms is None or route.heard_ms is None else float(peer.rtt_ms + 2 * route.lag_ms),
        loss_percent=route.loss_percent(peer.newest_number),
        hears_us=None if entry is None else bool(entry.links & bit),
    )


def _reasons(state: State, peer: Peer, links: tuple[LinkView, ...], elsewhere: tuple[str, ...]) -> list[str]:
    reasons = [_liveness(state, peer)]
    mute = [f"{link.address} {link.state}" for link in links if link.state != "up"]
    if peer.alive and mute:
        reasons.append("links " + ", ".join(mute))
    if not peer.alive and elsewhere and not peer.departed:
        reasons.append(f"but it is reachable from {', '.join(elsewhere)}")
    if peer.mismatch:
        reasons.append("its configuration differs from this node's")
    if peer.stateless_ms is not None:
        reasons.append("has no saved state: it does not vote or acknowledge yet")
    if peer.status is not None and peer.alive:
        deaf = [state.name(entry.number) for entry in peer.status.entries if entry.flags & EntryFlag.OVERDUE]
        if deaf:
            reasons.append(f"receives no heartbeats from {', '.join(name for name in deaf if name)}")
    return reasons


def _liveness(state: State, peer: Peer) -> str:
    silence_ms = peer.silent_ms(state.now_ms)
    if peer.departed:
        return "shut down cleanly"
    if state.cut_off and not peer.alive:
        return "this node is cut off: none of its heartbeat links works"
    other_release = state.admission.other_release(peer.number, state.now_ms)
    if other_release and not peer.alive:
        return other_release
    if silence_ms is None:
        hint = (
            ", but its packets arrive: it does not receive this node's" if state.admission.unproven(peer.number) else ""
        )
        return f"no heartbeat since hactl-nodewatch started {state.now_ms - state.start_ms} ms ago{hint}"
    if detector.absent(state, peer):
        return f"not in corosync's group, last heartbeat {silence_ms} ms ago"
    if not peer.alive:
        return f"no heartbeat for {silence_ms} ms, limit {peer.limit_ms(state.liveness.overdue_ms)} ms"
    return f"last heartbeat {silence_ms} ms ago"
