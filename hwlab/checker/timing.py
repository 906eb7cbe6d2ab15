"""What was seen against what `hactl timing` promises: docs/testing/drills.md, "Timing". Pure.

The table counts from the fault, of a primary that falls silent at one moment. So only drills that begin with such a
fault are compared, and only their first recovery.
"""

from collections.abc import Iterator
from itertools import pairwise

from hwlab.checker.history import Reason, Recovery, RunHistory, invalid, unknown
from hwlab.checker.judgement import Compared, Judgement
from hwlab.checker.phases import SLACK_MS

SILENT_FAULTS = ("kill", "pause", "cut", "cut-out", "cut-from-nodes", "hang-daemon")
"""After these no heartbeat of the primary arrives."""
DETECT, REVOKED, LEASE = "detect", "revocation confirmed", "its lease must have ended"
POWER, RESET = "its power is read back as off", "node without contact has reset itself"
PROOFS = {"power": POWER, "watchdog": RESET}
"""Levels of fencing, and the row that says how long each may take."""
BACK = "is back without it"
"""The end of a cause (hactl/cluster/placement/): nothing of the table says when a node that was reset is up again."""
GATES = {
    "cut-from-nodes": "gate of a cut-off node closes",
    "hang-daemon": "gate of a stopped node watch closes",
    "hang-controller": "gate of a hung daemon closes",
}
"""After these the primary's kernel still receives ARP requests. (The fault hang-daemon stops the node watch too.)"""
SILENCE_MS = 500.0
"""Several questions in a row without an answer."""


def compare(history: RunHistory) -> Iterator[Compared]:
    """All rows of which something was seen, in the table's order."""
    began = fault_interval(history)
    if began is None or history.timing is None:
        return
    kind, first_ms, last_ms = began
    seen = dict(seen_phases(history, kind))
    for row in history.timing:
        if row.phase not in seen:
            continue
        low_ms, high_ms = seen[row.phase][0] - last_ms, seen[row.phase][1] - first_ms
        error_ms = error_of(history) + history.rate_error * row.worst_ms
        early, late = high_ms + error_ms < row.best_ms, low_ms - error_ms > row.worst_ms
        yield Compared(
            phase=row.phase,
            best_ms=row.best_ms,
            worst_ms=row.worst_ms,
            seen_low_ms=low_ms,
            seen_high_ms=high_ms,
            error_ms=error_ms,
            outside="early" if early else "late" if late else "",
        )


def judge_timing(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    judgement.timing, judgement.clients_back_ms = tuple(compare(history)), clients_back(history)
    if fault_interval(history) is not None and history.timing is None:
        yield unknown("the cluster's timing table could not be read")
    for row in judgement.timing:
        if not row.outside or (row.outside == "late" and others_disturbed(history)):
            continue
        table = f"the table says {row.best_ms:.0f} to {row.worst_ms:.0f} ms"
        what = (
            f"{row.phase}: seen {row.seen_low_ms:.0f} to {row.seen_high_ms:.0f} ms (error {row.error_ms:.0f}), {table}"
        )
        broken = row.phase == LEASE and row.outside == "early" and opened_before(history, row.best_ms - row.error_ms)
        yield invalid(what) if broken else unknown(what)


def clients_back(history: RunHistory) -> tuple[float, float] | None:
    began, recovery = fault_interval(history), first_recovery(history)
    if began is None or began[0] not in SILENT_FAULTS or recovery is None:
        return None
    forecast = (row.best_ms for row in history.timing or () if row.phase.startswith("clients of "))
    seen = (step.end_ms - began[1] for step in recovery.steps if step.name == "reclaim")
    return next(zip(forecast, seen, strict=False), None)


def opened_before(history: RunHistory, after_ms: float) -> bool:
    """Did another kernel than the primary's answer for the address so soon after the fault?"""
    began, seen = fault_interval(history), history.answers
    if began is None or seen is None:
        return False
    old = {answer.mac for answer in seen.answers if answer.at_ms < history.fault_ms}
    return any(answer.mac not in old and answer.at_ms - began[1] < after_ms for answer in seen.answers)


def fault_interval(history: RunHistory) -> tuple[str, float, float] | None:
    """(kind, earliest, latest moment) of the fault that the drill counts from, if the table speaks of it."""
    for mark in history.marks:
        if mark.kind == "command" and mark.at_ms == history.fault_ms:
            return None  # Such as `hactl maintenance on`, after which the table does not hold.
        kind, _, host = mark.what.partition(" ")
        if mark.kind != "fault" or mark.at_ms < history.fault_ms - 1 or host != history.primary:
            continue
        if kind in (*SILENT_FAULTS, "hang-controller"):
            return kind, mark.at_ms, mark.at_ms if mark.until_ms is None else mark.until_ms
        return None
    return None


def others_disturbed(history: RunHistory) -> bool:
    """Whether something was done to another host, too, before the disk had a new owner: the table is for one fault. The
    other node may have been needed for the majority, or was to lead."""
    recovery = first_recovery(history)
    taken_ms = min((step.start_ms for step in recovery.steps if step.name == "fence"), default=0.0) if recovery else 0.0
    return any(
        mark.kind == "fault" and mark.at_ms < taken_ms and mark.node != history.primary for mark in history.marks
    )


def error_of(history: RunHistory) -> float:
    asked = history.answers.asked_ms if history.answers else ()
    gaps = sorted(after - before for before, after in pairwise(asked))
    stalled_ms = gaps[-1] - gaps[len(gaps) // 2] if gaps else 0.0
    watched_ms = history.target_watch.gap_ms_max if history.target_watch else 0.0
    return history.uncertainty_ms + SLACK_MS + max(stalled_ms, watched_ms)


def seen_phases(history: RunHistory, kind: str) -> Iterator[tuple[str, tuple[float, float]]]:
    """(row, (earliest, latest moment)): phases that the nodes recorded, gates that were observed to close."""
    # Where the drill wants the primary to serve on, a silence is no end of its gate.
    goes_on = history.may_serve == (history.primary,)
    if kind in GATES and not goes_on and (shut := gate_shut(history)):
        yield GATES[kind], shut
    recovery = first_recovery(history)
    if kind not in SILENT_FAULTS or recovery is None:
        return
    ends = {step.name: step.end_ms for step in reversed(recovery.steps)}
    starts = {step.name: step.start_ms for step in reversed(recovery.steps)}
    if "detect" in ends:
        yield DETECT, (ends["detect"], ends["detect"])
    # Where nobody may take over before the lost node is known to have stopped, the decision waits for that besides: for
    # its power, for its watchdog, or for itself.
    if "decide" in ends and not recovery.cause.endswith(BACK):
        yield PROOFS.get(recovery.fenced, REVOKED), (ends["decide"], ends["decide"])
    if "old-lease" in ends:
        yield LEASE, (ends["old-lease"], ends["old-lease"])
    elif "address" in starts:
        # A taker that was not ready before shows only that the lease was over then.
        yield LEASE, (float("-inf"), starts["address"])


def first_recovery(history: RunHistory) -> Recovery | None:
    """The recovery that answered the fault, if it was the first that came to its end."""
    done = [recovery for recovery in history.recoveries or () if recovery.from_node == history.primary]
    first = min(done, key=lambda recovery: recovery.epoch, default=None)
    return None if first is None or first.failed else first


def gate_shut(history: RunHistory) -> tuple[float, float] | None:
    """Between the last question that the primary's kernel answered and the first one that it did not.

    A single answer may get lost; and the primary may be served again later, after a silence.
    """
    seen = history.answers
    if seen is None:
        return None
    replies = sorted(seen.answers, key=lambda answer: answer.at_ms)
    old = {answer.mac for answer in replies if answer.at_ms < history.fault_ms}
    for answer, following in zip(replies, [*replies[1:], None], strict=True):
        goes_on = following is not None and following.mac in old and following.at_ms - answer.at_ms < SILENCE_MS
        if answer.at_ms >= history.fault_ms and not goes_on:
            later = seen.asked_ms[answer.ask :] if answer.mac in old else ()
            return (answer.at_ms, later[0]) if later else None
    return None
