"""One run as a timeline on a terminal. Pure: text in, text out."""

import math
from collections import Counter
from statistics import median

from hwlab.checker.history import RunHistory, RunVerdict
from hwlab.checker.judgement import Compared, Judgement, Served
from hwlab.report.data import DrillSeries, RunResult

BAR = 44


def of_run(run: RunResult, runs: int) -> str:
    """Phases with their durations, the stall, what the target saw, the verdict with its reasons."""
    history, judgement = run.history, run.judgement
    if history is None:
        return f"run {run.number} of {runs}: unknown\n  {judgement.reasons[0].what}"
    zero = history.fault_ms
    end = history.end.server if history.end else "?"
    epochs = f", epoch {judgement.epochs[0]} -> {judgement.epochs[1]}" if judgement.epochs else ""
    lines = [f"run {run.number} of {runs}: {history.primary} -> {end or 'nobody'}{epochs}"]
    span = max([phase.end_ms - zero for phase in judgement.phases], default=0.0)
    if judgement.phases:
        lines.append(f"  {'phase':10} {'from':>7} {'to':>7} {'ms':>7}")
    for phase in judgement.phases:
        start_ms, end_ms = phase.start_ms - zero, phase.end_ms - zero
        lines.append(
            f"  {phase.name[:10]:10} {start_ms:7.0f} {end_ms:7.0f} {end_ms - start_ms:7.0f} "
            f"|{bar(start_ms, end_ms, span)}| {phase.detail}".rstrip()
        )
    lines += [f"  {line}" for line in facts(history, judgement)]
    lines.append(f"  {judgement.verdict}")
    lines += [f"    {reason.verdict}: {reason.what}" for reason in judgement.reasons]
    return "\n".join(lines)


def bar(start_ms: float, end_ms: float, span_ms: float) -> str:
    """A phase as a bar within the time from the fault to the last phase's end."""
    if span_ms <= 0:
        return " " * BAR
    first = min(BAR - 1, max(0, int(start_ms / span_ms * BAR)))
    last = min(BAR, max(first + 1, round(end_ms / span_ms * BAR)))
    return " " * first + "#" * (last - first) + " " * (BAR - last)


def facts(history: RunHistory, judgement: Judgement) -> list[str]:
    """The numbers behind the verdict, in words."""
    stall = "none seen" if judgement.stall_ms is None else f"{judgement.stall_ms:.0f} ms"
    lines = [
        f"client's stall {stall}; {judgement.acknowledged} records acknowledged, {judgement.lost} lost; "
        f"lock {judgement.lock} ({judgement.lock_attempts} attempts on it)",
        f"disk: at most {judgement.holders_max} holder, {judgement.late_writes} late writes landed, "
        f"{judgement.refused_writes} refused",
    ]
    if judgement.reads is not None:
        stale, unanswered = judgement.stale_reads, judgement.unanswered_reads
        lines.append(f"reader: {judgement.reads} reads, {stale} stale, {unanswered} unanswered")
    if judgement.told_ms is not None:
        low_ms, high_ms = judgement.told_ms
        lines.append(
            f"{history.primary} knew of its fence {low_ms:.0f} to {high_ms:.0f} ms later, by: {history.wanted.told_by}"
        )
    if judgement.served:
        lines.append("address: " + ", ".join(period(served, history.fault_ms) for served in judgement.served))
    excused = judgement.name_errors_excused
    more = f", {excused} done already when their server was lost" if excused else ""
    lines.append(f"names: {judgement.name_operations} operations, {judgement.name_errors} wrong{more}")
    if judgement.mixed_operations is not None:
        counts = ", ".join(f"{count} {name}" for name, count in judgement.mixed_operations.items())
        lines.append(f"mixed load: {counts}; {judgement.mixed_errors} wrong")
    for outage in judgement.outages:
        said = outage.reported or outage.excused or "no node named the volume"
        lines.append(f"outage of {outage.end_ms - outage.start_ms:.0f} ms: {said}")
    if len(judgement.stalls) > 1:
        lines.append("stalls: " + "; ".join(f"{each.cause} {each.stall_ms:.0f} ms" for each in judgement.stalls))
    if judgement.clients_back_ms is not None:
        lines.append("all clients back: forecast {:.0f} ms, seen {:.0f} ms".format(*judgement.clients_back_ms))
    return [*lines, *map(promise, judgement.timing)]


def promise(row: Compared) -> str:
    """One row of `hactl timing` beside what was seen."""
    low_ms, high_ms = row.seen_low_ms, row.seen_high_ms
    seen = f"{high_ms:.0f}" if low_ms == high_ms else f"{low_ms:.0f} to {high_ms:.0f}"
    if not math.isfinite(low_ms):
        seen = f"by {high_ms:.0f}"
    table = f"{row.best_ms:.0f} to {row.worst_ms:.0f}"
    return (
        f"timing: {row.phase}: seen {seen} ms, promised {table} ms, error {row.error_ms:.0f}: {row.outside or 'within'}"
    )


def period(served: Served, zero: float) -> str:
    """Who answered for the served address, from when until when."""
    return f"{served.node or served.mac} {served.first_ms - zero:+.0f} to {served.last_ms - zero:+.0f} ms"


def of_session(session: DrillSeries) -> str:
    """The last line: verdict and median stall of all runs."""
    stalls = session.stalls_ms
    stall = f"; stall median {median(stalls):.0f} ms ({min(stalls):.0f} to {max(stalls):.0f})" if stalls else ""
    counts = Counter(run.judgement.verdict for run in session.runs)
    return (
        f"{session.drill.name}: {session.verdict} ({', '.join(f'{counts[each]} {each}' for each in RunVerdict)}{stall})"
    )
