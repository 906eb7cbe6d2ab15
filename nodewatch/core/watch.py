"""One node's watch over the cluster: liveness, election, revocations, lease and gates put together. No I/O, no clock.

    watch = NodeWatch(config=..., me=..., key=..., stored=Stable(...), now_ms=...)
    effects = watch.step(Datagram(now_ms=..., source="10.77.1.12", data=...))     # carry them out, in order
    ... call step(Tick(...)) no later than watch.deadline_ms()

All that is known is in one `State`, which this object owns and the functions that it calls change in place. All that
a node ever reports about itself goes out in one heartbeat, sent every heartbeat_ms and at once when something changed
that others wait for; all that is known of a peer is the peer's newest heartbeat. So lost, late and repeated packets
need no care beyond "only the newest counts".

Followers send theirs when the leader's comes: acknowledgements are fresh, and an idle node wakes up once per interval
for all of its peers, not once for each.

The order of a step: take the event in; if it changed anything (`State.unsettled`), `_settle`: who leads, which
revocations stand, what must go to the disk. Then always: may this node serve, is a heartbeat due, does hactld need a
view?
"""

from __future__ import annotations

from dataclasses import replace
from typing import assert_never

from nodewatch import events as ev
from nodewatch.config.cluster import BUILTIN, ClusterConfig, NodeConfig
from nodewatch.config.quorum import majority
from nodewatch.consensus.election import Election, Observed
from nodewatch.consensus.membership import Membership
from nodewatch.consensus.rejoin import Rejoin
from nodewatch.consensus.stable import Stable
from nodewatch.core import (
    changes,
    detector,
    joining,
    pace,
    prober,
    receiver,
    revocation,
    sender,
    serving,
    snapshot,
    vote,
)
from nodewatch.core.state import FAR_MS, State
from nodewatch.ipc.view import View
from nodewatch.lease.gates import Gates
from nodewatch.lease.own import OwnLease
from nodewatch.lease.promises import Promises, RevocationTable
from nodewatch.lease.watchdog import Watchdog
from nodewatch.liveness.daemon import DaemonWatch
from nodewatch.transport.admission import Admission
from nodewatch.wire.frames import Cipher
from nodewatch.wire.heartbeat import DaemonStatus, Role
from nodewatch.witness.rules import Arbitration

PUBLISH_MS = 1000
STALL_WORTH_LOGGING_MS = 100


class NodeWatch:
    def __init__(
        self,
        *,
        config: ClusterConfig,
        me: NodeConfig,
        key: bytes,
        stored: Stable,
        now_ms: int,
        other_keys: tuple[bytes, ...] = (),
        left_armed: bool = False,
        exact_gates: bool = False,
    ) -> None:
        """`stored` is what stable storage holds, with the new generation of this process already in it. `key` seals
        what leaves; what comes may be sealed under that or under `other_keys`. `exact_gates`: this kernel can have
        them."""
        timing, needed = config.timing, majority(config.votes)
        others = [node for node in config.nodes if node.number != me.number]
        # Who is silent towards such an engine is not probed: what it took is not lost, and cannot be heard sooner.
        engine_knows_members = config.engine != BUILTIN
        self.state = State(
            me=me,
            timing=timing,
            guard_ms=timing.guard_ms,
            gate_ms=timing.gate_ms,
            shut_ms=timing.shut_ms,
            generation=stored.generation,
            start_ms=now_ms,
            now_ms=now_ms,
            membership=Membership(config, me.number, stored.accepted),
            needed=needed,
            peers={},
            admission=Admission(
                keys=(key, *other_keys),
                uuid=config.uuid,
                me=me,
                generation=stored.generation,
                peers=others,
                now_ms=now_ms,
            ),
            overdue_ms=config.silence_ms,
            present=frozenset() if engine_knows_members else None,
            quorate=not engine_knows_members,
            patience_ends_ms=now_ms + revocation.UNHEARD_PATIENCE_MS,
            suspect_ms=FAR_MS if engine_knows_members else timing.overdue_ms // 2,
            election=Election(
                me=me.number,
                needed=needed,
                retry_ms=timing.overdue_ms,
                term=stored.term,
                voter=me.voter,
                voted_for=stored.voted_for,
                wait_from_ms=now_ms + timing.overdue_ms,
            ),
            durable=stored,
            requested=stored,
            rejoin=None if stored.joined else Rejoin(now_ms),
            arbitration=Arbitration(
                me=me.number,
                wwids=config.witness,
                needed=needed,
                head_start_ms=timing.head_start_ms,
                base=stored.witness,
                start_ms=now_ms,
            ),
            lease=OwnLease(needed=needed + (not me.voter), lease_ms=timing.lease_ms),
            gates=Gates(timing),
            exact_gates=exact_gates,
            calm_from_ms=now_ms + timing.guard_ms,
            promises=Promises(stored.promises, now_ms),
            table=RevocationTable(0, needed),
            revocation_mark=stored.revoked,
            daemon=DaemonWatch(timing),
            watchdog=Watchdog(timing.watchdog_s * 1000, now_ms, left_armed=left_armed) if config.watchdog else None,
            cipher=Cipher(key, config.uuid, me.number, stored.generation),
        )
        self.state.add_peers()

    def step(self, event: ev.Event) -> tuple[ev.Effect, ...]:
        """Take in what happened; give what is to be done about it, in order."""
        state, now = self.state, event.now_ms
        stall_ms = now - state.now_ms - 2 * pace.present_beat_ms(state)
        unseen_ms, state.now_ms = now - state.now_ms, now
        if stall_ms > 0:
            detector.excuse(state, stall_ms)
            if stall_ms >= STALL_WORTH_LOGGING_MS:
                state.log(f"this process did not run for {stall_ms} ms more than it should have")
        self._take(event)
        pace.look(state, unseen_ms)
        if isinstance(event, ev.Farewell):
            return state.take_effects()
        time_matters = state.postponed or state.rejoin is not None
        if state.unsettled or time_matters or (state.arbitration.wwids and vote.busy(state)):
            _settle(state)
        serving.serve(state)
        if state.urgent:
            state.next_beat_ms = min(state.next_beat_ms, state.last_beat_ms + state.spacing_ms)
        if now >= state.next_beat_ms:
            sender.beat(state)
        sender.send_probes(state, prober.due(state))
        if state.sending:
            sender.send_messages(state)
        _publish(state)
        if state.watchdog is not None:
            serving.pat(state, state.watchdog)
        return state.take_effects()

    def _take(self, event: ev.Event) -> None:
        """What happened, each event by the subject that it concerns."""
        state, now = self.state, event.now_ms
        match event:
            case ev.Datagram():
                receiver.receive(state, event)
            case ev.Tick():
                _take_time(state)
            case ev.GroupChanged():
                detector.take_group(state, event)
            case ev.LinkChanged():
                receiver.take_link(state, event)
            case ev.DaemonBeat():
                state.daemon.beat(now)
                _look_at_daemon(state)
                if state.watchdog is not None and event.held is not None and event.lost is not None:
                    state.watchdog.held, state.watchdog.lost = event.held, event.lost
            case ev.DaemonGone():
                state.daemon.gone(now)
                _look_at_daemon(state)
            case ev.Persisted():
                state.durable = event.stable
                state.unsettled = state.urgent = True
            case ev.GateGiven():
                latched = bool(state.revocation_mark)
                state.gates.register(event.volume, now_ms=now, latched=latched, exact=event.exact)
                state.changed = state.unsettled = True
            case ev.GateTaken():
                state.gates.forget(event.volume, closed=event.closed)
                state.changed = state.unsettled = True
            case ev.GatesRenewed():
                serving.take_renewed(state, event)
            case ev.GatesClosed():
                state.gates.closed(event.results, now)
                state.changed = True
            case ev.WitnessRead() | ev.Raced() | ev.WitnessChecked() | ev.WitnessForced():
                vote.take(state, event)
            case ev.NodesOff():
                joining.declare_off(state, event.nodes)
            case ev.RevokeRequested():
                revocation.revoke(state, event.node)
            case ev.RestoreRequested():
                state.restore_token = event.token
                revocation.restore(state, event.node)
            case ev.ViewWanted():
                state.changed = True
            case ev.YieldWanted():
                state.yielded = event.yielded
                state.changed = state.urgent = True
            case ev.MessageWanted():
                sender.take_message(state, event)
            case ev.ChangeProposed() | ev.ChangeOffered():
                changes.take_proposal(state, event)
            case ev.ChangeMade():
                changes.make(state, event)
            case ev.Stop():
                state.stopping = state.unsettled = True
            case ev.Farewell():
                sender.beat(state, goodbye=True)
                sender.beat(state, goodbye=True)  # one may get lost
                if state.watchdog is not None and serving.condition(state, state.watchdog).clean:
                    state.effects.append(ev.Disarm())
            case _ as unreachable:
                assert_never(unreachable)

    def deadline_ms(self) -> int:
        """When `step` must be called again at the latest."""
        state, now = self.state, self.state.now_ms
        daemon_ms = state.daemon.deadline_ms(now)
        at_ms = min(
            state.next_beat_ms,
            state.published_ms + state.spacing_ms if state.changed else FAR_MS,
            detector.deadline_ms(state),
            # What a datagram's step came too late to see is due at once: only a tick looks at hactld.
            (FAR_MS if daemon_ms is None else daemon_ms) if state.daemon.state(now) == state.daemon_status else now,
            serving.deadline_ms(state),
            vote.deadline_ms(state),
            prober.deadline_ms(state),
            *[at for peer in state.sending.values() if (at := peer.outbox.deadline_ms()) is not None],
        )
        if not state.election.leader:
            elects_ms = state.election.deadline_ms(_observe(state))
            at_ms = at_ms if elects_ms is None else min(at_ms, elects_ms)
        return at_ms

    def view(self, now_ms: int) -> View:
        """The picture for hactld and for people."""
        state = replace(self.state, now_ms=now_ms)
        return snapshot.show(state, quorum=_observe(state).quorum)


# --- what only time changes -------------------------------------------------------------------------------------------


def _take_time(state: State) -> None:
    _look_at_daemon(state)
    detector.find_overdue(state)
    if state.patience_ends_ms <= state.now_ms:
        state.patience_ends_ms, state.unsettled = FAR_MS, True
    state.unsettled |= not state.election.leader


def _look_at_daemon(state: State) -> None:
    status = state.daemon.state(state.now_ms)
    if status != state.daemon_status:
        change = f"{state.daemon_status.name.lower()}->{status.name.lower()}"
        state.daemon_status = status
        state.announce(f"hactld {change}", serious=status == DaemonStatus.HUNG)
        if status == DaemonStatus.OK:
            vote.resume(state)


def _publish(state: State) -> None:
    """hactld gets a view of what changed, and of the rest once a second."""
    gates = state.gates.states(state.now_ms) if state.gates.held else {}
    pause_ms = state.spacing_ms if state.changed else PUBLISH_MS
    if gates != state.shown_gates or state.now_ms - state.published_ms >= pause_ms:
        state.shown_gates, state.published_ms, state.changed = gates, state.now_ms, False
        state.effects.append(ev.Publish())


# --- conclusions ------------------------------------------------------------------------------------------------------


def _settle(state: State) -> None:
    """Draw the conclusions from what changed."""
    state.unsettled = False
    pace.judge(state)
    _elect(state)
    if state.election.role == Role.LEADER:
        revocation.lead(state)
        changes.lead(state)
    else:
        revocation.follow(state)
        state.membership.follow()
    if state.rejoin is not None:
        joining.try_to_join(state, state.rejoin)
    vote.settle(state)
    _persist(state)


def _elect(state: State) -> None:
    before = state.election
    after = before.step(_observe(state))
    if after == before:
        return
    state.election = after
    state.urgent = True
    if (after.term, after.role, after.leader) != (before.term, before.role, before.leader):
        state.changed = True
        was = "" if after.role == before.role else f"{before.role.label}->"
        state.log(f"term={after.term} role={was}{after.role.label} leader={state.name(after.leader) or 'none'}")
    if after.rivals - before.rivals:
        state.log(f"INVARIANT BROKEN: {sorted(after.rivals)} also lead term {after.term}", serious=True)


def _observe(state: State) -> Observed:
    """What the election depends on."""
    heard = state.heard_peers()
    able = state.daemon_status in (DaemonStatus.OK, DaemonStatus.GONE)
    votes = len(heard) + state.me.voter + vote.votes(state, heard)
    non_voters = (peer for peer in state.watched if not peer.config.voter)
    heard += [peer for peer in non_voters if peer.claim and peer.claim.term > state.election.term and peer.takes_part]
    return Observed(
        now_ms=state.now_ms,
        claims={
            peer.number: peer.claim if peer.granted else replace(peer.claim, role=Role.FOLLOWER)
            for peer in heard
            if peer.claim is not None
        },
        quorum=state.quorate and state.has_state and votes >= state.needed,
        witness_after=state.arbitration.after_term if state.arbitration.uses else None,
        able=able and not (state.revocation_mark or state.stopping or state.membership.leaving),
        durable_term=state.durable.term,
        durable_vote=state.durable.voted_for,
    )


def _persist(state: State) -> None:
    """Whatever others may rely on goes to stable storage; `Persisted` says when it is there."""
    wanted = Stable(
        generation=state.generation,
        joined=state.rejoin is None,
        writes=state.requested.writes,
        term=state.election.term,
        voted_for=state.election.voted_for,
        promises=tuple((number, each.first, each.mark) for number, each in sorted(state.promises.held.items())),
        accepted=state.membership.accepted,
        revoked=state.revocation_mark,
        witness=state.arbitration.base(),
    )
    if wanted != state.requested:
        state.requested = replace(wanted, writes=wanted.writes + 1)
        state.effects.append(ev.Persist(stable=state.requested))
