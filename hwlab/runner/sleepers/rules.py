"""Judges the system calls of the sleepers and the contender: docs/testing/sleepers.md. Pure.

All times are milliseconds of the drill's clock. The clients share one host, so the order of their calls is exact.
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf

from hwlab.checker.history import Reason, invalid, unknown
from hwlab.runner.sleepers.plan import HOLDER_FAULTS

CONTENDER = "contender"
REFUSED = "EAGAIN"
JUST_BEFORE_MS = 500
EARLIER, JUST_BEFORE, RECOVERY, LATER = "earlier", "just before", "during recovery", "later"


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """`call` is open, lock, write, unlock or close. A write includes fsync, and `seq` is the number of its record."""

    client: str
    file: str
    call: str
    asked_ms: float
    done_ms: float
    error: str = ""
    seq: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class SleepersRound:
    """At `began_ms` the primary listed `dormant`, and by `served_ms` another node served the volume."""

    fault: str
    node: str
    dormant: tuple[str, ...]
    began_ms: float
    fault_ms: float
    served_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class SleepersHistory:
    """`keep_open` names the sleepers that keep their file open. `intact` has each file's records at the end."""

    calls: Sequence[Call]
    rounds: Sequence[SleepersRound]
    keep_open: Collection[str]
    intact: Mapping[str, Collection[int]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Hold:
    """A lock from its acknowledgement until its holder began to release it. `woke_ms` includes opening the file."""

    client: str
    file: str
    woke_ms: float
    granted_ms: float
    released_ms: float = inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Waking:
    """A lock that a sleeper took, and when it did so relative to the fault of its round."""

    fault: str
    dormant: bool
    kept_open: bool
    moment: str


def judge_sleepers(history: SleepersHistory) -> list[Reason]:
    return [*violations(history), *_unproven_locks(history), *_missing_cases(history)]


def violations(history: SleepersHistory) -> Iterator[Reason]:
    """What makes a run invalid, even if it is incomplete."""
    held = _holds(history)
    for call in history.calls:
        if call.error and (call.call, call.error) != ("lock", REFUSED):
            own = (hold for hold in held[call.file] if hold.client == call.client)
            lost = call.error == "EIO" and any(hold.granted_ms <= call.asked_ms <= hold.released_ms for hold in own)
            what = "lost an acknowledged lock" if lost else "got an error"
            yield invalid(f"{call.client} {what}: {call.call} gave {call.error} {_when(history, call.done_ms)}")
    for holds in held.values():
        for index, hold in enumerate(holds):
            if first := next((other for other in holds[:index] if other.released_ms > hold.granted_ms), None):
                when = _when(history, hold.granted_ms)
                yield invalid(f"a lock was granted twice: to {hold.client} while {first.client} held it, {when}")
    for file, intact in history.intact.items():
        written = {call.seq for call in history.calls if (call.file, call.call, call.error) == (file, "write", "")}
        if missing := written - set(intact):
            yield invalid(f"{len(missing)} acknowledged records of {file} are lost, the first is {min(missing)}")


def _holds(history: SleepersHistory) -> dict[str, list[Hold]]:
    """The holds of each file, in the order in which they were granted."""
    found: dict[str, list[Hold]] = defaultdict(list)
    previous: dict[tuple[str, str], Call] = {}
    current: dict[tuple[str, str], int] = {}
    for call in sorted(history.calls, key=lambda call: call.done_ms):
        owner, holds = (call.client, call.file), found[call.file]
        if (call.call, call.error) == ("lock", ""):
            opened = previous.pop(owner, call)
            current[owner] = len(holds)
            holds.append(Hold(client=call.client, file=call.file, woke_ms=opened.asked_ms, granted_ms=call.done_ms))
        elif call.call in ("unlock", "close") and owner in current:
            index = current.pop(owner)
            holds[index] = replace(holds[index], released_ms=call.asked_ms)
        elif call.call == "open" and call.client not in history.keep_open:
            previous[owner] = call
    return found


def _when(history: SleepersHistory, at_ms: float) -> str:
    number = bisect_right([each.began_ms for each in history.rounds], at_ms)
    if not number:
        return "before the first round"
    current = history.rounds[number - 1]
    return f"in round {number}, {at_ms - current.fault_ms:+.0f} ms from the {current.fault} of {current.node}"


def _sleepers_holds(history: SleepersHistory) -> list[Hold]:
    return [hold for holds in _holds(history).values() for hold in holds if hold.client != CONTENDER]


def _unproven_locks(history: SleepersHistory) -> Iterator[Reason]:
    """The last server under which a lock was held must have accepted a write, refused the contender, and granted the
    lock to the contender after its release."""
    by_file: dict[str, list[Call]] = defaultdict(list)
    for call in history.calls:
        by_file[call.file].append(call)
    for hold in _sleepers_holds(history):
        served_ms = max((each.served_ms for each in history.rounds if each.fault_ms < hold.released_ms), default=-inf)
        later = [call for call in by_file[hold.file] if call.asked_ms >= max(served_ms, hold.granted_ms)]
        during = {(call.client, call.call, call.error) for call in later if call.done_ms <= hold.released_ms}
        after = {(call.client, call.call, call.error) for call in later if call.done_ms > hold.released_ms}
        if not {(hold.client, "write", ""), (CONTENDER, "lock", REFUSED)} <= during:
            yield unknown(f"{hold.client} did not prove the lock that it got {_when(history, hold.granted_ms)}")
        elif (CONTENDER, "lock", "") not in after:
            yield unknown(f"the contender never got the lock that {hold.client} got {_when(history, hold.granted_ms)}")
    if unread := by_file.keys() - history.intact.keys():
        yield unknown(f"{len(unread)} files were not read at the end")


def wakings(history: SleepersHistory) -> Iterator[Waking]:
    """The recovery lasts from the fault until the end of the grace period."""
    began_ms = [each.began_ms for each in history.rounds]
    for hold in _sleepers_holds(history):
        if not (number := bisect_right(began_ms, hold.granted_ms)):
            continue
        current, kept_open = history.rounds[number - 1], hold.client in history.keep_open
        if hold.granted_ms <= current.fault_ms:
            moment = JUST_BEFORE if current.fault_ms - hold.granted_ms <= JUST_BEFORE_MS else EARLIER
        else:
            moment = RECOVERY if hold.woke_ms < current.served_ms else LATER
        yield Waking(fault=current.fault, dormant=hold.client in current.dormant, kept_open=kept_open, moment=moment)


def _missing_cases(history: SleepersHistory) -> Iterator[Reason]:
    """A run proves nothing unless dormant clients of both kinds woke up at the dangerous moments."""
    dormant = [waking for waking in wakings(history) if waking.dormant]
    faults = Counter(each.fault for each in history.rounds if each.fault not in HOLDER_FAULTS)
    if not history.rounds:
        yield unknown("no round was completed")
    for kept_open, kind in ((False, "nothing open"), (True, "an open file")):
        if (count := sum(waking.kept_open == kept_open for waking in dormant)) < faults.total() / 2:
            yield unknown(f"only {count} dormant clients with {kind} woke up in {faults.total()} rounds")
    for fault, rounds in faults.items():
        for moment in (JUST_BEFORE, RECOVERY):
            if (count := sum((waking.fault, waking.moment) == (fault, moment) for waking in dormant)) < rounds / 2:
                yield unknown(f"only {count} dormant clients took a lock {moment} in {rounds} rounds with a {fault}")


def summary(history: SleepersHistory) -> str:
    every = list(wakings(history))
    dormant = [waking for waking in every if waking.dormant]
    parts = [f"{len(every)} locks, {len(dormant)} by dormant clients"]
    parts[0] += f" ({sum(waking.kept_open for waking in dormant)} with an open file)"
    for fault, rounds in Counter(each.fault for each in history.rounds).items():
        moments = Counter(waking.moment for waking in dormant if waking.fault == fault)
        counts = ", ".join(f"{moments[moment]} {moment}" for moment in (EARLIER, JUST_BEFORE, RECOVERY, LATER))
        parts.append(f"{rounds} x {fault}" if fault in HOLDER_FAULTS else f"{rounds} {fault}s: {counts}")
    parts.append(f"{sum(map(len, history.intact.values()))} records read back")
    return "; ".join(parts)
