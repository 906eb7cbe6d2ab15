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
from nodewatch.consensus.storing import Storing
from nodewatch.core import (
    changes,
    detector,
    joining,
    pace,
    prober,
    proof,
    receiver,
    revocation,
    sender,
    serving,
    snapshot,
    vote,
)
from nodewatch.core.state import (
    FAR_MS,
    ConsensusState,
    LivenessState,
    LocalDaemonState,
    ProbingState,
    RevocationState,
    SendingState,
    ServingState,
    State,
)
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
_WRITES_JUMP_MAX = 4_000_000_000
"""A heartbeat has 32 bits for the count."""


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
            liveness=LivenessState(
                overdue_ms=config.silence_ms,
                present=frozenset() if engine_knows_members else None,
                quorate=not engine_knows_members,
                calm_from_ms=now_ms + timing.guard_ms,
            ),
            probing=ProbingState(suspect_ms=FAR_MS if engine_knows_members else timing.overdue_ms // 2),
            consensus=ConsensusState(
                election=Election(
                    me=me.number,
                    needed=needed,
                    retry_ms=timing.overdue_ms,
                    term=stored.term,
                    voter=me.voter,
                    votes_only=me.votes_only,
                    voted_for=stored.voted_for,
                    wait_from_ms=now_ms + timing.overdue_ms,
                ),
                durable=stored,
                requested=stored,
                storing=Storing(next_probe_ms=now_ms),
                rejoin=None if stored.joined else Rejoin(now_ms),
                arbitration=Arbitration(
                    me=me.number,
                    wwids=config.witness,
                    needed=needed,
                    head_start_ms=timing.head_start_ms,
                    base=stored.witness,
                    start_ms=now_ms,
                ),
            ),
            serving=ServingState(
                lease=OwnLease(needed=needed + (not me.voter), lease_ms=timing.lease_ms),
                gates=Gates(timing),
                exact_gates=exact_gates,
                watchdog=Watchdog(timing.watchdog_s * 1000, now_ms, left_armed=left_armed) if config.watchdog else None,
            ),
            revocation=RevocationState(
                patience_ends_ms=now_ms + revocation.UNHEARD_PATIENCE_MS,
                promises=Promises(stored.promises, now_ms),
                table=RevocationTable(0, needed),
                own_mark=stored.revoked,
            ),
            daemon=LocalDaemonState(watch=DaemonWatch(timing)),
            sending=SendingState(cipher=Cipher(key, config.uuid, me.number, stored.generation)),
        )
        self.state.add_peers()
        for number, writes in stored.peer_writes:
            if number in self.state.peers:
                self.state.peers[number].writes = writes

    def step(self, event: ev.Event) -> tuple[ev.Effect, ...]:
        """Take in what happened; give what is to be done about it, in order."""
        state, now = self.state, event.now_ms
        stall_ms = now - state.now_ms - 2 * pace.present_beat_ms(state)
        unseen_ms, state.now_ms = now - state.now_ms, now
        if stall_ms > 0:
            detector.excuse(state, stall_ms)
            state.consensus.storing.excuse(stall_ms)
            state.serving.disks.excuse(stall_ms)
            state.serving.gates.stalled(now - stall_ms, now)
            if stall_ms >= STALL_WORTH_LOGGING_MS:
                state.log(f"this process did not run for {stall_ms} ms more than it should have")
        self._take(event)
        pace.look(state, unseen_ms)
        if isinstance(event, ev.Farewell):
            return state.take_effects()
        _watch_the_store(state)
        time_matters = state.revocation.postponed or state.consensus.rejoin is not None
        if state.unsettled or time_matters or (state.consensus.arbitration.wwids and vote.busy(state)):
            _settle(state)
        proof.look(state)
        serving.watch_disks(state)
        serving.serve(state)
        if state.urgent:
            state.sending.next_beat_ms = min(state.sending.next_beat_ms, state.sending.last_beat_ms + state.spacing_ms)
        if now >= state.sending.next_beat_ms:
            sender.beat(state)
        sender.send_probes(state, prober.due(state))
        if state.sending.pending:
            sender.send_messages(state)
        _publish(state)
        if state.serving.watchdog is not None:
            serving.pat(state, state.serving.watchdog)
        return state.take_effects()

    def _take(self, event: ev.Event) -> None:
        """What happened, each event by the subject that it concerns."""
        state, now = self.state, event.now_ms
        match event:
            case ev.Datagram():
                receiver.receive(state, event)
                joining.succeed_rival(state)
            case ev.Tick():
                _take_time(state)
            case ev.GroupChanged():
                detector.take_group(state, event)
            case ev.LinkChanged():
                receiver.take_link(state, event)
            case ev.DaemonBeat():
                state.daemon.watch.beat(now)
                if event.held is not None:
                    state.serving.disks.beat(now)
                    state.daemon.watch.held, state.daemon.watch.awaits_successor = event.held, event.awaits_successor
                _look_at_daemon(state)
                if state.serving.watchdog is not None and event.held is not None and event.lost is not None:
                    state.serving.watchdog.held, state.serving.watchdog.lost = event.held, event.lost
            case ev.DaemonGone():
                state.daemon.watch.gone(now)
                _look_at_daemon(state)
            case ev.DisksNamed():
                state.serving.disks.volumes[event.volume] = event.disks
            case ev.DiskRead():
                state.serving.disks.read(event.device, good=event.good)
            case ev.Resumed():
                proof.resumed(state)
            case ev.ProofWanted():
                proof.wanted(state, event)
            case ev.Persisted():
                state.consensus.storing.answered(now, newest=event.stable == state.consensus.requested)
                if event.stable != state.consensus.durable:
                    state.consensus.durable = event.stable
                    state.unsettled = state.urgent = True
            case ev.GateGiven():
                state.serving.gates.register(
                    event.volume,
                    now_ms=now,
                    latched=bool(state.revocation.own_mark),
                    exact=event.exact,
                    nfsd_started_ms=event.nfsd_started_ms,
                )
                state.changed = state.unsettled = True
            case ev.GateLimited():
                state.serving.gates.limit(event.volume, event.until_ms)
                state.changed = state.unsettled = True
            case ev.GateTaken():
                state.serving.gates.forget(event.volume, now_ms=now, closed=event.closed)
                state.changed = state.unsettled = True
            case ev.GatesRenewed():
                serving.take_renewed(state, event)
            case ev.GatesClosed():
                state.serving.gates.closed(event.results, now)
                state.changed = True
            case ev.WitnessRead() | ev.Raced() | ev.WitnessChecked() | ev.WitnessForced():
                vote.take(state, event)
            case ev.NodesOff():
                joining.declare_off(state, event.nodes)
            case ev.RevokeRequested():
                revocation.revoke(state, event.node)
            case ev.RestoreRequested():
                state.revocation.restore_token = event.token
                revocation.restore(state, event.node)
            case ev.ViewWanted():
                state.changed = True
            case ev.YieldWanted():
                state.serving.yielded = event.yielded
                state.changed = state.urgent = True
            case ev.MessageWanted():
                sender.take_message(state, event)
            case ev.ChangeProposed() | ev.ChangeOffered():
                changes.take_proposal(state, event)
            case ev.ChangeMade():
                changes.make(state, event)
            case ev.Stop():
                state.serving.stopping = state.unsettled = True
            case ev.Farewell():
                sender.beat(state, goodbye=True)
                sender.beat(state, goodbye=True)  # one may get lost
                if state.serving.watchdog is not None and serving.condition(state, state.serving.watchdog).clean:
                    state.effects.append(ev.Disarm())
            case _ as unreachable:
                assert_never(unreachable)

    def deadline_ms(self) -> int:
        """When `step` must be called again at the latest."""
        state, now = self.state, self.state.now_ms
        daemon = state.daemon
        daemon_ms = daemon.watch.deadline_ms(now)
        at_ms = min(
            state.sending.next_beat_ms,
            daemon.published_ms + state.spacing_ms if state.changed else FAR_MS,
            detector.deadline_ms(state),
            state.revocation.patience_ends_ms,
            # What a datagram's step came too late to see is due at once: only a tick looks at hactld.
            (FAR_MS if daemon_ms is None else daemon_ms) if daemon.watch.state(now) == daemon.status else now,
            serving.deadline_ms(state),
            vote.deadline_ms(state),
            prober.deadline_ms(state),
            *[at for peer in state.sending.pending.values() if (at := peer.outbox.deadline_ms()) is not None],
        )
        if not state.consensus.election.leader:
            elects_ms = state.consensus.election.deadline_ms(_observe(state))
            at_ms = at_ms if elects_ms is None else min(at_ms, elects_ms)
        return at_ms

    def view(self, now_ms: int) -> View:
        """The picture for hactld and for people."""
        state = replace(self.state, now_ms=now_ms)  # The copy is shallow, so `snapshot` must only read it.
        return snapshot.show(state, quorum=_observe(state).quorum)


# --- what only time changes -------------------------------------------------------------------------------------------


def _take_time(state: State) -> None:
    _look_at_daemon(state)
    detector.find_overdue(state)
    if state.revocation.patience_ends_ms <= state.now_ms:
        state.revocation.patience_ends_ms, state.unsettled = FAR_MS, True
    state.unsettled |= not state.consensus.election.leader


def _look_at_daemon(state: State) -> None:
    status = state.daemon.watch.state(state.now_ms)
    if status != state.daemon.status:
        change = f"{state.daemon.status.name.lower()}->{status.name.lower()}"
        state.daemon.status = status
        state.announce(f"hactld {change}", serious=status == DaemonStatus.HUNG, event=status.name.lower())
        if status == DaemonStatus.OK:
            vote.resume(state)


def _watch_the_store(state: State) -> None:
    storing = state.consensus.storing
    if storing.probe_due(state.now_ms):
        _write(state)
    if storing.failing != storing.overdue(state.now_ms, state.consensus.election.retry_ms):
        storing.failing = not storing.failing
        verdict = "cannot vote, because it cannot write its state file" if storing.failing else "can vote again"
        state.announce(f"this node {verdict}", serious=storing.failing)


def _publish(state: State) -> None:
    """hactld gets a view of what changed, and of the rest once a second."""
    gates = state.serving.gates.states(state.now_ms)
    pause_ms = state.spacing_ms if state.changed else PUBLISH_MS
    if gates != state.daemon.shown_gates or state.now_ms - state.daemon.published_ms >= pause_ms:
        state.daemon.shown_gates, state.daemon.published_ms, state.changed = gates, state.now_ms, False
        state.effects.append(ev.Publish())


# --- conclusions ------------------------------------------------------------------------------------------------------


def _settle(state: State) -> None:
    """Draw the conclusions from what changed."""
    state.unsettled = False
    pace.judge(state)
    _elect(state)
    if state.consensus.election.role == Role.LEADER:
        revocation.lead(state)
        changes.lead(state)
    else:
        revocation.follow(state)
        state.membership.follow()
    if state.consensus.rejoin is not None:
        joining.try_to_join(state, state.consensus.rejoin)
    vote.settle(state)
    _persist(state)


def _elect(state: State) -> None:
    before = state.consensus.election
    after = before.step(_observe(state))
    if after == before:
        return
    state.consensus.election = after
    state.urgent = True
    if (after.term, after.role, after.leader) != (before.term, before.role, before.leader):
        state.changed = True
        was = "" if after.role == before.role else f"{before.role.label}->"
        line = f"term={after.term} role={was}{after.role.label} leader={state.name(after.leader) or 'none'}"
        state.log(line, event=after.role.label if was else None)
    if after.rivals - before.rivals:
        state.log(f"INVARIANT BROKEN: {sorted(after.rivals)} also lead term {after.term}", serious=True)


def _observe(state: State) -> Observed:
    """What the election depends on."""
    heard, consensus = state.heard_peers(), state.consensus
    able = state.daemon.status in (DaemonStatus.OK, DaemonStatus.GONE)
    votes = len(heard) + state.me.voter + vote.votes(state, heard)
    defers = vote.defers(state, heard)
    non_voters = (peer for peer in state.watched if not peer.config.voter)
    heard += [
        peer for peer in non_voters if peer.claim and peer.claim.term > consensus.election.term and peer.takes_part
    ]
    return Observed(
        now_ms=state.now_ms,
        claims={
            peer.number: peer.claim if peer.granted else replace(peer.claim, role=Role.FOLLOWER)
            for peer in heard
            if peer.claim is not None
        },
        quorum=state.liveness.quorate and state.has_state and votes >= state.needed,
        witness_after=consensus.arbitration.after_term if consensus.arbitration.uses else None,
        defers=defers,
        able=able and not (state.revocation.own_mark or state.serving.stopping or state.membership.leaving),
        can_store=not consensus.storing.failing,
        durable_term=consensus.durable.term,
        durable_vote=consensus.durable.voted_for,
    )


def _persist(state: State) -> None:
    """Whatever others may rely on goes to stable storage; `Persisted` says when it is there."""
    consensus, promises = state.consensus, state.revocation.promises.held
    wanted = Stable(
        generation=max(state.generation, consensus.rival_generation),
        joined=consensus.rejoin is None,
        writes=consensus.requested.writes,
        term=consensus.election.term,
        voted_for=consensus.election.voted_for,
        promises=tuple((number, each.first, each.mark) for number, each in sorted(promises.items())),
        accepted=state.membership.accepted,
        revoked=state.revocation.own_mark,
        witness=consensus.arbitration.base(),
    )
    if wanted != consensus.requested:
        # A node that was away may remember a count from before this node lost its state, so the count jumps past it.
        joins = wanted.joined and not consensus.requested.joined
        least = min(state.generation // 1000, _WRITES_JUMP_MAX) if joins else 0
        consensus.requested = replace(wanted, writes=max(wanted.writes + 1, least))
        _write(state)


def _write(state: State) -> None:
    state.consensus.storing.asked(state.now_ms)
    seen = tuple((peer.number, peer.known_writes) for peer in state.watched if peer.config.voter)
    state.effects.append(ev.Persist(stable=replace(state.consensus.requested, peer_writes=seen)))
