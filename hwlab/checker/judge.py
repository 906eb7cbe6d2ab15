"""Judges the history of one run: valid, invalid or unknown, and why. Pure: no I/O, no clock.

What breaks a rule makes the run invalid. What was not observed, or could not have been seen to fail, makes it
unknown: a client that could never have taken the lock proves nothing by not taking it. Never valid by default.
"""

from collections.abc import Iterator
from itertools import pairwise

from hwlab.checker.address import judge_answers
from hwlab.checker.disk import by_device, held, judge_holders, judge_late_writes
from hwlab.checker.history import Reason, Reservation, RunHistory, invalid, key_node, unknown, worst
from hwlab.checker.judgement import Judgement
from hwlab.checker.lock import judge_lock
from hwlab.checker.names import judge_names
from hwlab.checker.notice import judge_notice
from hwlab.checker.phases import judge_phases
from hwlab.checker.records import judge_contents, judge_reads, judge_records, longest_gap
from hwlab.checker.stalls import judge_outages, judge_stalls
from hwlab.checker.timing import judge_timing

SAMPLE_GAP_MS_MAX = 1000.0
UNCERTAINTY_MS_MAX = 250.0


def judge(history: RunHistory) -> Judgement:
    """The verdict on one run. Invalid wins over unknown: a hole in the evidence does not undo a violation."""
    judgement = Judgement()
    if stall := longest_gap(history):
        judgement.stall_start_ms, judgement.first_ack_ms = stall
        judgement.stall_ms = judgement.first_ack_ms - judgement.stall_start_ms
    judgement.reasons = (
        *judge_records(history, judgement),
        *judge_holders(history, judgement),
        *judge_late_writes(history, judgement),
        *judge_answers(history, judgement),
        *judge_reads(history, judgement),
        *judge_names(history, judgement),
        *judge_contents(history, judgement),
        *judge_notice(history, judgement),
        *judge_lock(history, judgement),
        *judge_moves(history, judgement),
        *judge_timing(history, judgement),
        *judge_stalls(history, judgement),
        *judge_outages(history, judgement),
        *judge_target_watch(history, judgement),
        *judge_conditions(history),
        *map(invalid, history.node_failures),
        *judge_end(history),
        *judge_phases(history, judgement),
    )
    judgement.verdict = worst(reason.verdict for reason in judgement.reasons)
    return judgement


def judge_moves(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """How often the disk went from one node to another, as the target saw it."""
    if not history.reservations:
        return
    owners = [map(key_node, keys) for keys in held(history).values()]
    judgement.moves = max(sum(before != after for before, after in pairwise(nodes)) for nodes in owners)
    allowed = history.wanted.moves_max
    if allowed is not None and judgement.moves > allowed:
        yield invalid(f"the volume moved {judgement.moves} times, {allowed} allowed")


def judge_target_watch(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    target_watch = history.target_watch
    if target_watch is None:
        yield unknown("the target was not observed")
        return
    judgement.witness_gap_ms = target_watch.gap_ms_max
    for what in history.lost:
        yield unknown(f"the lab failed: {what}")
    if target_watch.ended_ms is None:
        yield unknown("the observer on the target ended early")
    if target_watch.started_ms > history.fault_ms:
        yield unknown("the observer on the target started after the fault")
    if target_watch.gap_ms_max > SAMPLE_GAP_MS_MAX:
        yield unknown(f"the observer on the target saw nothing for {target_watch.gap_ms_max:.0f} ms")
    if not history.reservations:
        yield unknown("the observer on the target saw no reservation")
    if history.uncertainty_ms > UNCERTAINTY_MS_MAX:
        yield unknown(f"the clocks are only known to {history.uncertainty_ms:.0f} ms")


def judge_conditions(history: RunHistory) -> Iterator[Reason]:
    for condition in history.conditions:
        if not condition.met:
            yield invalid(f"not within {condition.deadline_ms / 1000:.0f} s: {condition.what}")


def judge_end(history: RunHistory) -> Iterator[Reason]:
    """Who serves, who is ready, and whether the disk and the recovery records agree with it."""
    end, recoveries_min = history.end, history.wanted.recoveries_min
    if end is None:
        yield unknown("the cluster's state at the end was not seen")
        return
    if end.server not in history.may_serve:
        yield invalid(f"{end.server or 'nobody'} serves at the end, not {' or '.join(history.may_serve)}")
    for name in history.must_be_ready:
        if name not in end.ready:
            yield invalid(f"{name} is not ready to take over at the end")
    for states in by_device(history.reservations).values():
        yield from end_of_device(history, states[-1], end.server)
    if history.recoveries is None:
        yield unknown("the cluster's own history was not read")
    elif len(history.completed) < recoveries_min:
        yield invalid(f"the cluster recorded {len(history.completed)} of {recoveries_min} recoveries")


def end_of_device(history: RunHistory, state: Reservation, server: str) -> Iterator[Reason]:
    """Only the server may be registered in the end; else somebody else could write."""
    names = sorted(history.nodes.get(node, str(node)) for node in state.nodes())
    if state.holder is None or history.nodes.get(key_node(state.holder)) != server:
        yield invalid(f"{state.device} is not reserved by {server or 'anybody'} at the end")
    elif names != [server]:
        listed = ", ".join(names)
        yield invalid(f"{state.device} has registrations of {listed} at the end; only {server} serves")
