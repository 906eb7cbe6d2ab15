"""The verdict of the drill. It compares what the programs did with what they do on a local disk without faults.

The only excuse is for a false EEXIST or ENOENT of a system call that was in flight during a crash. The workload has
checked the effect of such a call, and the program has continued as after a success. Its result must therefore be right.
"""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, TypeVar

from hwlab.checker.history import Reason, invalid, unknown

REFERENCE = "reference"
"""The name of the client in the run without faults."""
FALSE_ERRORS = dict.fromkeys(("mkdir", "link", "symlink", "open"), "EEXIST") | dict.fromkeys(
    ("rename", "unlink", "rmdir"), "ENOENT"
)
SHARED = ("sqlite", "maildir")
CLOCK_SKEW = re.compile(r"^make: [Ww]arning: .*(modification time .* in the future|Clock skew detected).*\n", re.M)
"""The clocks of the lab's hosts differ."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    client: str
    program: str
    at_ns: int

    def __str__(self) -> str:
        return f"{self.program} on {self.client}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Exit(Observation):
    status: int
    output: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Tree(Observation):
    entries: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Error(Observation):
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class FalseError(Observation):
    call: str
    error: str
    asked_ns: int
    done_ns: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Tenure(Observation):
    """A client had the lock file or the lock directory for at least this time."""

    from_ns: int
    until_ns: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored(Observation):
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Found(Observation):
    names: Sequence[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class LateWrite(Observation):
    """A client wrote through a lock that another client had got in its absence. `error` is "" for a success."""

    error: str


KINDS: dict[str, type[Observation]] = {
    "exit": Exit,
    "tree": Tree,
    "error": Error,
    "false": FalseError,
    "tenure": Tenure,
    "stored": Stored,
    "found": Found,
    "late": LateWrite,
}
Kind = TypeVar("Kind", bound=Observation)


def observations(events: Sequence[Mapping[str, Any]]) -> list[Observation]:
    known = ((KINDS[event["t"]], event) for event in events if event["t"] in KINDS)
    return [kind(**{field.name: event[field.name] for field in fields(kind)}) for kind, event in known]


@dataclass(frozen=True, slots=True, kw_only=True)
class Injection:
    """A fault began between `from_ns` and `until_ns`, on the clock of the clients."""

    title: str
    is_crash: bool
    condition: str
    from_ns: int
    until_ns: int


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    seen: Sequence[Observation]
    faults: Sequence[Injection]

    def all(self, kind: type[Kind]) -> list[Kind]:
        return [each for each in self.seen if isinstance(each, kind)]

    def crash_during(self, call: FalseError) -> Injection | None:
        crashes = (fault for fault in self.faults if fault.is_crash)
        return next((each for each in crashes if call.asked_ns <= each.until_ns and each.from_ns <= call.done_ns), None)

    def blame(self, what: Observation, problem: str) -> Reason:
        titles = [fault.title for fault in self.faults if fault.from_ns <= what.at_ns]
        return invalid(f"{what} {problem}; last fault: {titles[-1] if titles else 'none'}")


def violations(history: History, *, strict: bool = False) -> Iterator[Reason]:
    """These rules hold at any moment of a run. With `strict`, nothing is excused."""
    for error in history.all(Error):
        yield history.blame(error, f"failed: {error.text.strip()}")
    yield from _differences(history)
    for call in history.all(FalseError):
        if strict or FALSE_ERRORS.get(call.call) != call.error or not history.crash_during(call):
            yield history.blame(call, f"repeated an operation: {call.call} gave a false {call.error}")
    latest: Tenure | None = None
    for tenure in sorted(history.all(Tenure), key=lambda each: each.from_ns):
        if latest and tenure.from_ns < latest.until_ns:
            yield history.blame(tenure, f"got the lock while {latest.client} had it")
        latest = max(latest or tenure, tenure, key=lambda each: each.until_ns)
    for write in history.all(LateWrite):
        if write.error != "EIO":
            yield history.blame(write, f"got {write.error or 'no error'} instead of EIO for a lock that it had lost")


def _differences(history: History) -> Iterator[Reason]:
    outputs = {each.program: each.output for each in history.all(Exit) if each.client == REFERENCE}
    for ended in history.all(Exit):
        if ended.status or CLOCK_SKEW.sub("", ended.output) != outputs.get(ended.program):
            yield history.blame(ended, f"exited with {ended.status}: {ended.output.strip()[-400:]}")
    trees = {each.program: each.entries for each in history.all(Tree) if each.client == REFERENCE}
    for tree in history.all(Tree):
        wanted = trees.get(tree.program, {})
        if names := sorted(name for name in {*wanted, *tree.entries} if wanted.get(name) != tree.entries.get(name)):
            found, expected = (entries.get(names[0], "nothing") for entries in (tree.entries, wanted))
            yield history.blame(tree, f"left {len(names)} wrong entries: {names[0]} is {found} instead of {expected}")


def final_reasons(history: History) -> Iterator[Reason]:
    """These rules hold once the workload has finished."""
    for program in SHARED:
        stored = Counter(each.name for each in history.all(Stored) if each.program == program)
        found = Counter(name for each in history.all(Found) if each.program == program for name in each.names)
        for problem, names in (("lost", stored - found), ("has unexpected or repeated", found - stored)):
            if names:
                yield invalid(f"{program} {problem} records: {sorted(names)[:5]}")
    for program in sorted(unexercised(history)):
        yield unknown(f"{program} never completed on the volume")
    if len(history.all(Tree)) != len(history.all(Exit)):
        yield unknown("not every tree was read")


def unexercised(history: History) -> set[str]:
    """Returns the programs that have no result on the volume yet."""
    results = [each for each in history.seen if isinstance(each, (Exit, Stored, Tenure))]
    wanted = {"lock", *SHARED, *(each.program for each in results)}
    return wanted - {each.program for each in results if each.client != REFERENCE}


def figures(history: History) -> dict[str, Any]:
    excused = [(call, crash) for call in history.all(FalseError) if (crash := history.crash_during(call))]
    return {
        "faults": len(history.faults),
        "crashes": sum(fault.is_crash for fault in history.faults),
        "jobs": sum(each.client != REFERENCE for each in history.all(Exit)),
        "records": len(history.all(Stored)),
        "locks": len(history.all(Tenure)),
        "false_errors": dict(Counter(f"{call.program} {call.call}" for call, _ in excused)),
        "crashes_by_condition": dict(Counter(fault.condition for fault in history.faults if fault.is_crash)),
        "false_errors_by_condition": dict(Counter(crash.condition for _, crash in excused)),
        "crashes_with_false_errors": len({crash for _, crash in excused}),
    }


def summary(history: History) -> str:
    seen = figures(history)
    text = "{faults} faults, {jobs} jobs, {records} records and messages, {locks} locks".format(**seen)
    if seen["crashes"]:
        count = sum(seen["false_errors"].values())
        text += f"; {count} false errors in {seen['crashes_with_false_errors']} of {seen['crashes']} crashes"
        text += f" ({count / seen['crashes']:.2f} per crash)"
    for condition, crashes in sorted(seen["crashes_by_condition"].items()):
        text += f", {seen['false_errors_by_condition'].get(condition, 0)} in {crashes} {condition}"
    return text
