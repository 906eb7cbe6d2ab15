"""The client's stalls, each with what it answers to: docs/testing/drills.md, "Stalls". Pure."""

import re
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import pairwise

from hwlab.checker.history import Mark, Reason, RunHistory, StatusCheck, StatusLog, invalid, key_node, unknown
from hwlab.checker.judgement import Judgement, Outage, Stall
from hwlab.checker.timing import error_of

DOINGS = ("fault", "command")
UNREPORTED_MS_MAX = 5000.0
HANG_UNREPORTED_MS_MAX = 15_000.0
"""A few hung requests look like slow ones at first."""
NO_ANSWER = (None, 3, 4)
"""The node did not answer `hactl status --check`, or the command failed because hactld did not."""


def stalls_of(history: RunHistory) -> tuple[Stall, ...]:
    """One for each thing that the drill did, in order; a thing with no acknowledgement after it has none."""
    doings = sorted((mark for mark in history.marks if mark.kind in DOINGS), key=lambda mark: mark.at_ms)
    longest: dict[int, Stall] = {}
    for before, after in pairwise(history.acks_ms):
        n = caused_by(doings, before, after)
        if n is not None and (n not in longest or after - before > longest[n].stall_ms):
            limit_ms = stall_limit_ms(doings[n], before)
            longest[n] = Stall(cause=doings[n].what, start_ms=before, stall_ms=after - before, allowed_ms=limit_ms)
    return tuple(longest[n] for n in sorted(longest))


def stall_limit_ms(mark: Mark, start_ms: float) -> float | None:
    """Returns how long a gap that begins at `start_ms` may last, including its wait for the kernel's detection."""
    if mark.detection is None or mark.stall_ms_max is None:
        return mark.stall_ms_max
    detected_ms = mark.at_ms + mark.detection.within_ms if mark.detected_ms is None else mark.detected_ms
    return max(detected_ms - start_ms, 0) + mark.stall_ms_max


def caused_by(doings: list[Mark], before_ms: float, after_ms: float) -> int | None:
    """Which of them a gap belongs to: the first one in it, else the last one before; None: nothing was done yet."""
    n = bisect_right(doings, before_ms, key=lambda mark: mark.at_ms)
    if n < len(doings) and doings[n].at_ms < after_ms:
        return n
    return n - 1 if n else None


def judge_stalls(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """Each step within what the drill allows for it. A step whose price was not seen proves nothing."""
    judgement.stalls = stalls_of(history)
    error_ms = error_of(history)
    for stall in judgement.stalls:
        if stall.allowed_ms is not None and stall.stall_ms - error_ms > stall.allowed_ms:
            what = f"{stall.cause}: the client was stalled for {stall.stall_ms:.0f} ms"
            yield invalid(f"{what} (error {error_ms:.0f}), {stall.allowed_ms:.0f} ms allowed")
    seen = {stall.cause for stall in judgement.stalls}
    for mark in history.marks:
        if mark.stall_ms_max is not None and mark.what not in seen:
            yield unknown(f"{mark.what}: no record was acknowledged after it")
        if mark.detection is None:
            continue
        if mark.detected_ms is None:
            yield unknown(f"{mark.what}: {mark.detection.message!r} was not found in the kernel log")
        elif (took_ms := mark.detected_ms - (mark.until_ms or mark.at_ms)) - error_ms > mark.detection.within_ms:
            what = f"{mark.what}: the kernel detected it after {took_ms:.0f} ms"
            yield invalid(f"{what}, {mark.detection.within_ms:.0f} ms allowed")


def judge_outages(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """A stall of more than 5 s must show in `hactl status --check`: docs/testing/drills.md, "Outages are reported"."""
    log = history.status_log
    if log is None:
        yield unknown("`hactl status --check` was not observed")
        return
    moments = [*(ack_ms for ack_ms in history.acks_ms if ack_ms < log.ended_ms), log.ended_ms]
    for start_ms, end_ms in pairwise(moments):
        if end_ms - start_ms <= UNREPORTED_MS_MAX:
            continue
        asked = [check for check in log.checks if check.submit_ms < end_ms and check.done_ms > start_ms]
        checks = sorted((c for c in asked if start_ms <= c.submit_ms and c.done_ms <= end_ms), key=lambda c: c.done_ms)
        said = next(filter(None, (complaint(check, log.volume) for check in checks)), "")
        excuse = excuse_for(history, log, start_ms, end_ms)
        judgement.outages += (Outage(start_ms=start_ms, end_ms=end_ms, reported=said, excused=excuse),)
        if excuse:
            continue
        what = f"the client waited for {end_ms - start_ms:.0f} ms from {start_ms - history.fault_ms:+.0f} ms"
        if not asked:
            yield unknown(f"{what}, and no node was asked for its status")
        elif check := first_unreported(history, log.volume, checks, start_ms):
            result = f"exited with {check.status} and did not name {log.volume}"
            at_ms = check.submit_ms - history.fault_ms
            yield invalid(f"{what}, but at {at_ms:+.0f} ms `hactl status --check` on {check.node} {result}")


def complaint(check: StatusCheck, volume: str) -> str:
    """The first line below "Wrong:" that names the volume, if the command failed. The table above it does not count."""
    lines = check.output.partition("Wrong:")[2].splitlines() if check.status else []
    named = re.compile(rf"\s*volumes? (\S+, )*{re.escape(volume)}(, \S+)*:")
    return next((line.strip() for line in lines if named.match(line)), "")


def first_unreported(
    history: RunHistory, volume: str, checks: Sequence[StatusCheck], start_ms: float
) -> StatusCheck | None:
    """The first answer of a node that has not reported the volume for too long.

    The time counts from the start of the outage. After a node has reported the volume or could not answer, it counts
    from that node's next answer: a client needs time to notice that the service is back.
    """
    silent_since_ms = dict.fromkeys(history.nodes.values(), start_ms)
    hangs_ms = [mark.until_ms or mark.at_ms for mark in history.marks if mark.what.startswith("hang-files ")]
    for check in checks:
        if any(0 <= check.submit_ms - at_ms <= HANG_UNREPORTED_MS_MAX for at_ms in hangs_ms):
            continue
        if complaint(check, volume) or cannot_know(check):
            silent_since_ms.pop(check.node, None)
        elif check.submit_ms - silent_since_ms.setdefault(check.node, check.done_ms) > UNREPORTED_MS_MAX:
            return check
    return None


def cannot_know(check: StatusCheck) -> bool:
    """Whether the node gave no status, or failed for lack of a quorum."""
    return check.status in NO_ANSWER or bool(check.status and "no quorum" in check.output)


def excuse_for(history: RunHistory, log: StatusLog, start_ms: float, end_ms: float) -> str:
    """Why a stall is no outage of the volume, or ""."""
    if in_effect(history, log.client, "cut", "heal", start_ms, end_ms):
        return "the client was cut off"
    if stopped_by_order(history, log.volume, start_ms, end_ms):
        return "an administrator stopped the volume"
    holders = [state.holder for state in history.reservations if state.holder and state.at_ms <= end_ms]
    server = history.nodes.get(key_node(holders[-1]), "") if holders else ""
    if any(in_effect(history, host, "lossy", "heal", start_ms, end_ms) for host in (server, log.client)):
        return "packet loss delayed the client's TCP connection"
    return ""


def stopped_by_order(history: RunHistory, volume: str, start_ms: float, end_ms: float) -> bool:
    """Whether the drill stopped the volume, and started it again only within the interval."""
    return any(mark.what == f"hactl volume stop {volume}" and mark.at_ms <= end_ms for mark in history.marks) and any(
        mark.what == f"hactl volume start {volume}" and start_ms <= mark.at_ms <= end_ms for mark in history.marks
    )


def in_effect(history: RunHistory, host: str, fault: str, undo: str, start_ms: float, end_ms: float) -> bool:
    """Whether the host had that fault at any time of an interval."""
    since_ms = None
    for mark in sorted(history.marks, key=lambda mark: mark.at_ms):
        if mark.what == f"{fault} {host}" and since_ms is None:
            since_ms = mark.at_ms
        elif mark.what == f"{undo} {host}" and (mark.until_ms or mark.at_ms) < start_ms:
            since_ms = None
    return since_ms is not None and since_ms <= end_ms
