"""Records: what was acknowledged against what other clients read, meanwhile and at the end; the client's stall. Pure.

Writer and reader run on one host, so their times compare exactly.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from itertools import accumulate, pairwise

from hwlab.checker.history import Reason, RecordRead, RecordWrite, RunHistory, invalid, unknown
from hwlab.checker.judgement import Judgement


def longest_gap(history: RunHistory) -> tuple[float, float] | None:
    """(start, end) of the client's stall: the longest gap between acknowledgements ending after the fault."""
    gaps = [(before, after) for before, after in pairwise(history.acks_ms) if after > history.fault_ms]
    return max(gaps, key=lambda gap: gap[1] - gap[0], default=None)


def judge_records(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    if history.writes is None:
        yield unknown("the log of the load is missing: what was acknowledged is not known")
        return
    acknowledged = {write.seq for write in history.writes if not write.error}
    failed = [write for write in history.writes if write.error]
    judgement.acknowledged, judgement.unknown_outcome = len(acknowledged), len(failed)
    if not acknowledged:
        yield unknown("the client never had a record acknowledged")
    if failed:
        yield invalid(f"the application saw an error: record {failed[0].seq}: {failed[0].error}")
    if history.found is None:
        yield unknown("the records were never read back")
        return
    judgement.garbled = history.found.count(0)
    if judgement.garbled:
        yield invalid(f"{judgement.garbled} damaged records in the file")
    there = [seq for seq in history.found if seq]
    missing = sorted(acknowledged - set(there))
    judgement.lost, judgement.duplicates = len(missing), len(there) - len(set(there))
    if missing:
        shown = ", ".join(map(str, missing[:5]))
        yield invalid(f"{len(missing)} acknowledged records are lost: {shown}")
    if judgement.duplicates:
        yield invalid(f"{judgement.duplicates} records are in the file twice")
    elif any(after < before for before, after in pairwise(there)):
        yield invalid("records are out of order in the file")
    # One more than the last in the log may be there: it was on its way when the load ended.
    last = max((write.seq for write in history.writes), default=0)
    ghosts = [seq for seq in there if seq > last + 1]
    if ghosts:
        yield invalid(f"record {min(ghosts)} is in the file and was never written")


def judge_reads(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    if not history.reader:
        return
    if history.reads is None or history.writes is None:
        yield unknown("the reader's log is missing")
        return
    answered = [read for read in history.reads if read.done_ms is not None]
    stale = stale_reads(answered, history.writes)
    judgement.reads, judgement.unanswered_reads = len(answered), len(history.reads) - len(answered)
    judgement.stale_reads = len(stale)
    if stale:
        read, promised = stale[0]
        at_ms = read.submit_ms - history.fault_ms
        what = f"one begun {at_ms:+.0f} ms showed {read.value}, {promised} was acknowledged"
        yield invalid(f"{len(stale)} stale reads: {what}")
    if errors := [read for read in answered if read.error]:
        yield invalid(f"the reading application saw an error: {errors[0].error}")
    yield from reader_doubts(history, answered)


def stale_reads(answered: list[RecordRead], writes: tuple[RecordWrite, ...]) -> list[tuple[RecordRead, int]]:
    """Reads that showed less than was acknowledged when they began, each with what was."""
    acked = sorted((write.done_ms, write.seq) for write in writes if not write.error)
    times = [done_ms for done_ms, _ in acked]
    highest = list(accumulate((seq for _, seq in acked), max, initial=0))
    found = []
    for read in answered:
        promised = highest[bisect_left(times, read.submit_ms)]
        if not read.error and read.value < promised:
            found.append((read, promised))
    return found


def reader_doubts(history: RunHistory, answered: list[RecordRead]) -> Iterator[Reason]:
    """The reader proves something only if it tried while a new server acknowledged writes, and read in the end."""
    acks = [ack_ms for ack_ms in history.acks_ms if ack_ms > history.fault_ms]
    good = [read for read in answered if not read.error]
    if not any(read.submit_ms < history.fault_ms for read in good):
        yield unknown("the reader read nothing before the fault")
    elif not acks or not any(read.submit_ms > min(acks) for read in history.reads or ()):
        yield unknown("the reader tried nothing while records were acknowledged after the fault")
    elif not any(read.submit_ms > history.fault_ms for read in good):
        yield unknown("the reader read nothing after the fault")


def judge_contents(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """The mixed load: each file on the server equals its model (scripts/mixed.py)."""
    if not history.mixed:
        return
    turns = history.mixed_turns
    if turns is None:
        yield unknown("the log of the mixed load is missing")
        return
    wrong = [turn for turn in turns if turn.wrong]
    judgement.mixed_operations = dict(sorted(Counter(name for turn in turns for name in turn.operations).items()))
    judgement.mixed_errors = len(wrong)
    if wrong:
        first = f"file {wrong[0].file} at {wrong[0].submit_ms - history.fault_ms:+.0f} ms: {wrong[0].wrong}"
        yield invalid(f"{len(wrong)} wrong results of the mixed load: {first}")
    if not any(turn.operations and turn.submit_ms < history.fault_ms for turn in turns):
        yield unknown("the mixed load changed nothing before the fault")
    if {turn.file for turn in turns} != {turn.file for turn in turns if turn.last}:
        yield unknown("the mixed load did not compare all files at the end")
