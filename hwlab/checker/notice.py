"""Did a fenced host learn it from its kernel, and when? docs/testing/drills.md, "Fencing notices". Pure."""

from collections.abc import Iterator

from hwlab.checker.disk import Fenced, departures
from hwlab.checker.history import Reason, RunHistory, invalid, unknown
from hwlab.checker.judgement import Judgement


def judge_notice(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """Counted from the fence, or from the return of the storage network after it: no notice can come before that."""
    why, most_ms, name = history.wanted.told_by, history.wanted.told_ms_max, history.primary
    if not why:
        return
    if history.notices is None:
        yield unknown(f"the journal of hactld on {name} was not read")
        return
    number = next(node for node, each in history.nodes.items() if each == name)
    fence = next((each for each in departures(history.reservations) if each.node == number), None)
    if fence is None:
        yield invalid(f"{name} was never fenced")
        return
    since_ms, at_ms = zero(history, fence)
    after = [each for each in history.notices if each.at_ms >= since_ms - history.uncertainty_ms]
    loss = next((each for each in after if each.lost), None)
    if loss is None:
        yield invalid(f"{name} did not notice that it was fenced")
        return
    low_ms = max(0.0, loss.at_ms - at_ms)
    judgement.told_ms = (low_ms, loss.at_ms - since_ms)
    received = [each for each in after if each.text == why]
    if not received:
        yield invalid(f"no `{why}` reached hactld of {name}")
    elif not loss.prompted:
        yield unknown(f"{name} found its loss by the clock, before the notice could lead to a check")
    elif received[0].at_ms > loss.at_ms:
        yield invalid(f"{name} learned of its fence before `{why}` came")
    elif most_ms is not None and low_ms - history.uncertainty_ms > most_ms:
        yield invalid(f"{name} knew of its loss after {low_ms:.0f} ms, {most_ms:.0f} ms allowed")


def zero(history: RunHistory, fence: Fenced) -> tuple[float, float]:
    """(earliest, latest): the fence itself, or what brought the storage network back after it."""
    back = [
        (mark.at_ms, mark.until_ms or mark.at_ms)
        for mark in history.marks
        if mark.what == f"heal-storage {history.primary}" and mark.at_ms > fence.at_ms
    ]
    return back[0] if back else (fence.since_ms, fence.at_ms)
