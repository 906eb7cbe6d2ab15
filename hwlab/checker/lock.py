"""The lock: kept, lost or stolen, and what is missing before "kept" may be said. Pure."""

from collections.abc import Iterator
from itertools import pairwise

from hwlab.checker.history import LockState, Reason, RunHistory, invalid, unknown
from hwlab.checker.judgement import Judgement

IDLE_MS_MAX = 5000.0
"""The contender may pause for this long between two attempts. An attempt that waits for the server is no pause."""


def judge_lock(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """Kept needs three proofs: the owner's writes, the server's refusals, a contender that could take it."""
    attempts, owner = history.attempts or (), history.owner
    judgement.lock_attempts = len(attempts)
    # Both ran on the client's host: their times compare exactly, whatever the clocks of other machines say.
    # Without the owner's report nobody knows until when it was held: then nothing was stolen, nor kept.
    held_until = owner.releasing_ms if owner else float("-inf")
    thefts = [a for a in attempts if a.outcome == "took" and a.done_ms < held_until]
    if thefts:
        judgement.lock = LockState.STOLEN
        # The first one decides: a lock that may have lapsed is free, and is taken again and again.
        if not lapsed(history, thefts[0].done_ms):
            when = thefts[0].done_ms - history.fault_ms
            yield invalid(f"another client took the lock {when:+.0f} ms from the fault")
    elif owner and owner.trouble:
        judgement.lock = LockState.LOST
        yield invalid(f"the lock's owner could not use it: {owner.trouble}")
    elif history.kernel_complaints:
        judgement.lock = LockState.LOST
        yield invalid(f"the client's kernel says: {history.kernel_complaints[0]}")
    else:
        doubts = list(lock_doubts(history, held_until))
        judgement.lock = LockState.UNKNOWN if doubts else LockState.KEPT
        yield from doubts


def lapsed(history: RunHistory, at_ms: float) -> bool:
    """Does the drill allow a client's lease to lapse, and was nothing acknowledged to it for so long before?

    A server may give away the lock of a client that it could not hear for its whole lease (RFC 8881, 8.3).
    """
    lapse_s = history.wanted.lease_lapse_s
    if lapse_s is None:
        return False
    acks = [ack_ms for ack_ms in history.acks_ms if ack_ms <= at_ms]
    return not acks or at_ms - max(acks) >= lapse_s * 1000


def lock_doubts(history: RunHistory, held_until: float) -> Iterator[Reason]:
    """What is missing before "kept" may be said."""
    attempts = history.attempts
    if history.owner is None:
        yield unknown("the lock's owner did not report at the end")
    elif not history.owner.touches:
        yield unknown("the lock's owner never used its lock")
    if history.kernel_complaints is None:
        yield unknown("the client's kernel log was not read")
    if attempts is None:
        yield unknown("the other client's attempts on the lock are not known")
        return
    if history.distinct_clients is not True:
        yield unknown("the server did not show the other client as one of its own")
    pauses_ms = (after.submit_ms - before.done_ms for before, after in pairwise(attempts))
    if (idle_ms := max(pauses_ms, default=0.0)) > IDLE_MS_MAX:
        yield unknown(f"the other client did not ask for the lock for {idle_ms:.0f} ms")
    # After whatever the client went through: it writes until then, and holds the lock still.
    written_ms = max(history.acks_ms, default=float("inf"))
    if not any(a.outcome == "refused" and a.submit_ms > written_ms for a in attempts):
        yield unknown("no attempt on the lock was refused after the client's last record")
    if not any(a.outcome == "took" and a.done_ms >= held_until for a in attempts):
        yield unknown("the other client did not get the lock even after its release: it proves nothing")
