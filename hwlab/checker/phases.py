"""Phases of a recovery, from the fault to the client's first acknowledged write. Pure.

The nodes record what they did and when (`hactl history`); this maps it onto the fault and the client's
return, and does not believe it blindly: the fence must lie where the target saw the reservation change, and
the client cannot have been served before the address was there.
"""

from collections.abc import Iterator, Sequence

from hwlab.checker.history import Reason, Recovery, RecoveryPhase, Reservation, RunHistory, key_epoch, unknown
from hwlab.checker.judgement import Judgement

# A step's own time stamps are taken by a daemon that waits for its turn: 100 Hz guests on two cores.
SLACK_MS = 60.0


def phases_of(history: RunHistory) -> tuple[RecoveryPhase, ...]:
    """In the drill's clock."""
    phases: list[RecoveryPhase] = []
    for recovery in history.completed:
        phases += with_detection(recovery, fault_before(history, recovery))
        phases += clients_return(recovery, history.acks_ms)
    return tuple(phases)


def judge_phases(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """Which recorded times cannot be true."""
    judgement.phases = phases_of(history)
    for recovery in history.completed:
        yield from contradictions(history, recovery)


def address_of(recovery: Recovery) -> RecoveryPhase | None:
    """The last time that the recovery opened the address."""
    return next((step for step in reversed(recovery.steps) if step.name == "address"), None)


def clients_return(recovery: Recovery, acks: Sequence[float]) -> list[RecoveryPhase]:
    """From the address of this recovery to the first acknowledgement that can have come through it.

    A stall before, of a fault that nothing moved for, is none of its own.
    """
    address = address_of(recovery)
    first_ms = next((at_ms for at_ms in acks if address and at_ms >= address.start_ms), None)
    if address is None or first_ms is None:
        return []
    start_ms = min(address.end_ms, first_ms)
    return [RecoveryPhase(name="client", start_ms=start_ms, end_ms=first_ms, detail="first acknowledged write")]


def fault_before(history: RunHistory, recovery: Recovery) -> float:
    """The last fault or command before the recovery's first step: what it answers to."""
    begun = max((step.start_ms for step in recovery.steps), default=history.fault_ms)
    causes = [mark.at_ms for mark in history.marks if mark.kind in ("fault", "command") and mark.at_ms <= begun]
    return max([history.fault_ms, *causes])


def with_detection(recovery: Recovery, fault_ms: float) -> list[RecoveryPhase]:
    """The recorded steps; detection begins with the fault, whatever the node thinks when it began."""
    steps = sorted(recovery.steps, key=lambda step: (step.start_ms, step.end_ms))
    if not steps:
        return []
    rest = [step for step in steps if step.name != "detect"]
    detected = [step.end_ms for step in steps if step.name == "detect"]
    end_ms = detected[0] if detected else rest[0].start_ms
    return [RecoveryPhase(name="detect", start_ms=min(fault_ms, end_ms), end_ms=end_ms, detail=recovery.cause), *rest]


def acquisition(history: RunHistory, recovery: Recovery) -> Reservation | None:
    """The first state of the target in which somebody holds the disk with this recovery's epoch."""
    held = [s for s in history.reservations if s.holder is not None and key_epoch(s.holder) == recovery.epoch]
    return min(held, key=lambda state: state.at_ms, default=None)


def witness_disturbed(history: RunHistory, at_ms: float) -> bool:
    """Whether the node with the observed mirror witness had a fault before. Both legs are a majority without it, so it
    may have seen a fence late or never."""
    faults = (mark for mark in history.marks if mark.kind == "fault" and mark.at_ms < at_ms)
    return bool(history.witness_node) and any(mark.node == history.witness_node for mark in faults)


def contradictions(history: RunHistory, recovery: Recovery) -> Iterator[Reason]:
    """Where the record of the nodes and the views of the target and the client cannot all be true."""
    taken, address, epoch = acquisition(history, recovery), address_of(recovery), recovery.epoch
    slack = history.uncertainty_ms + SLACK_MS
    for step in recovery.steps:
        if step.end_ms < step.start_ms:
            yield unknown(f"recorded step {step.name} of epoch {epoch} ends before it starts")
    fences = [step for step in recovery.steps if step.name == "fence"]
    if fences and witness_disturbed(history, fences[-1].end_ms):
        return
    if taken is None:
        if fences:
            yield unknown(f"the target never saw a holder with the recorded epoch {epoch}")
        return
    if fences:
        start, end = min(step.start_ms for step in fences) - slack, max(step.end_ms for step in fences) + slack
        if taken.at_ms < start or taken.since_ms > end:
            off = taken.at_ms - fences[-1].end_ms
            yield unknown(f"the target saw the fence of epoch {epoch} {off:+.0f} ms off the recorded one")
    # Once the target saw the disk taken, nobody can acknowledge before the taker's address is there.
    if address and any(taken.at_ms + slack < at_ms < address.start_ms for at_ms in history.acks_ms):
        yield unknown(f"the client had an acknowledgement before the address of epoch {epoch} that it came through")
