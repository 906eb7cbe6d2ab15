"""Cores with one rule broken each. The simulation must catch every one of them, or it proves nothing."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from nodewatch import events as ev
from nodewatch.config.timing import Timing
from nodewatch.consensus.membership import Accepted, Membership
from nodewatch.consensus.stable import Stable
from nodewatch.core import changes, pace, revocation, sender, serving
from nodewatch.core.state import State
from nodewatch.core.watch import NodeWatch
from nodewatch.lease.gates import Gates
from nodewatch.wire.heartbeat import NodeStatus


class Altered(NodeWatch):
    """A core for which some functions are other ones; the cores beside it keep theirs."""

    instead: tuple[tuple[Any, str, Any], ...] = ()
    """(module or class, name, what it is for this core)"""

    def step(self, event: ev.Event) -> tuple[ev.Effect, ...]:
        with ExitStack() as stack:
            for owner, name, function in self.instead:
                stack.enter_context(patch.object(owner, name, function))
            return super().step(event)


class AcknowledgesTheRevoked(Altered):
    """R2 without "has not promised"."""

    instead = ((sender, "acknowledges", lambda state, peer: True),)


class ForgetsAndSpeaksAtOnce(Altered):
    """Promises not on stable storage, and no fresh silence to make up for it."""

    instead = (
        (
            sender,
            "acknowledges",
            lambda state, peer: peer.granted and peer.number not in state.revocation.promises.held,
        ),
    )

    def __init__(self, *, stored: Stable, **rest: Any) -> None:
        super().__init__(stored=replace(stored, promises=()), **rest)


class AgesOfAnotherLife(NodeWatch):
    """R5 without "at most the age of the process": as if a fresh process had acknowledged nobody."""

    def __init__(self, *, now_ms: int, **rest: Any) -> None:
        super().__init__(now_ms=now_ms, **rest)
        for peer in self.state.peers.values():
            peer.ref_ms = now_ms - 60_000


class LeaseFromTheAnswer(NodeWatch):
    """R3 with the lease counted from the acknowledgement's arrival instead of the heartbeat's departure."""

    def _take(self, event: ev.Event) -> None:
        lease = self.state.serving.lease
        before = dict(lease._acked)
        super()._take(event)
        if isinstance(event, ev.Datagram) and lease._acked != before and lease.end_ms:
            lease.end_ms = event.now_ms + self.state.timing.lease_ms


def _without_drift(function: Any) -> Any:
    """With a guard that is right only if all clocks ran equally fast."""

    def altered(state: State, *args: Any) -> None:
        honest, state.guard_ms = state.guard_ms, state.timing.lease_ms - state.timing.heartbeat_ms
        function(state, *args)
        state.guard_ms = honest

    return altered


class NoGuardForDrift(Altered):
    """The claim with lease_ms alone."""

    instead = (
        (revocation, "lead", _without_drift(revocation.lead)),
        (revocation, "count_promises", _without_drift(revocation.count_promises)),
    )


class RenewsToTheLastMoment(NodeWatch):
    """R4 without the gate's own lifetime."""

    def __init__(self, **rest: Any) -> None:
        super().__init__(**rest)
        timing = self.state.timing
        self.state.serving.gates = Gates(replace(timing, gate_slack_ms=-timing.gate_lifetime_s * 1000))
        self.state.gate_ms = 0


class QuickTooSoon(Altered):
    """R11 without waiting for the end of longer leases."""

    instead = ((pace, "is_quick", lambda state: pace.lease_ms(state) == state.timing.quick_lease_ms),)


class _FiveMore(Timing):
    @property
    def quick_lease_ms(self) -> int:
        return super().quick_lease_ms + 5

    @property
    def quick_saves_ms(self) -> int:
        """What it takes for the leases of others stays right."""
        return Timing(drift_percent=self.drift_percent).quick_saves_ms


class QuickLeaseTooLong(NodeWatch):
    """R11: this node's lease seems to last 5 ms longer than it does. For the default timing."""

    def __init__(self, **rest: Any) -> None:
        super().__init__(**rest)
        self.state.timing = _FiveMore(drift_percent=self.state.timing.drift_percent)


class GivesUpAtBirth(Altered):
    """R7 without waiting for the gate of the process before."""

    instead = (
        (
            serving,
            "gave_up",
            lambda state: serving.must_not_serve(state) and state.serving.gates.all_shut(state.now_ms),
        ),
    )


_make_status, _lead_change = sender._make_status, changes.lead


def _report_vote_at_once(state: State, *args: Any, **rest: bool) -> NodeStatus:
    state.consensus.durable = replace(
        state.consensus.durable, term=state.consensus.election.term, voted_for=state.consensus.election.voted_for
    )
    return _make_status(state, *args, **rest)


class VotesBeforeTheDisk(Altered):
    """E1 without stable storage."""

    instead = ((sender, "_make_status", _report_vote_at_once),)


def _restore_on_demand(state: State, name: str) -> None:
    node = state.membership.config.node(name)
    if node is not None and state.leads and state.revocation.table.revoked(node.number):
        state.revocation.table.restore(node.number)
        state.announce()


class RestoresOnDemand(Altered):
    """R6 without asking whether the node shut its gates."""

    instead = ((revocation, "restore", _restore_on_demand),)


class MovesAtOnce(NodeWatch):
    """M5 without the wait: leases that rest on those who did not accept may still run."""

    def __init__(self, **rest: Any) -> None:
        super().__init__(**rest)
        membership = self.state.membership
        membership.safe_in_ms = lambda now_ms: None if membership.chosen_ms is None else 0


def _choose_alone(state: State) -> None:
    honest, state.needed = state.needed, 1
    _lead_change(state)
    state.needed = honest


class ChosenByOne(Altered):
    """M5 without a majority."""

    instead = ((changes, "lead", _choose_alone),)


class Unsealed(NodeWatch):
    """Without M4: who accepted goes on granting to those who are left behind."""

    def __init__(self, **rest: Any) -> None:
        super().__init__(**rest)
        self.state.membership = _NeverSealed(self.state.membership.config, self.state.me.number, None)


class _NeverSealed(Membership):
    def grants(self, number: int, status: NodeStatus) -> bool:
        return self.counts(status)

    def _accept(self, accepted: Accepted) -> None:
        super()._accept(accepted)
        self.leaving = False


class ForgetsWhatWasAccepted(NodeWatch):
    """M2 without taking up what was accepted under an earlier leader."""

    def __init__(self, **rest: Any) -> None:
        super().__init__(**rest)
        self.state.membership = _TakesUpNothing(self.state.membership.config, self.state.me.number, None)


class _TakesUpNothing(Membership):
    def _to_be_taken_up(self, at_mine: Mapping[int, NodeStatus]) -> tuple[int, bytes] | None:
        return None
