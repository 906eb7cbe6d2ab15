"""What every ReservationPort does, as transcripts that run over any of them: the fake in memory, a LIO LUN in a lab.

A case is played on a `Rig`: three nexuses to one device that nobody else uses. `python -m fencing.testing._contract`
plays the cases on real devices. `random_operations` and `outcome` compare two implementations on sequences that nobody
thought of.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from fencing.acquisition.nexus import register_over
from fencing.errors import CONFLICT, OutcomeUnknown, PortError, Refused
from fencing.model import OUR_TYPE, PrType, ReservationState
from fencing.port import ReservationPort

A, B, C = 0xA0000000000A, 0xB0000000000B, 0xFFFFFFFFFFFFFFFE
KEYS = {"0": 0, "A": A, "B": B, "C": C, "ABSENT": 0xDEAD00000000}


@dataclass(frozen=True, slots=True, kw_only=True)
class Rig:
    """Three nexuses to one device, without a registration. `may_write(n)` tries a write through nexus n."""

    ports: Sequence[ReservationPort]
    may_write: Callable[[int], bool]
    nvme: bool = False
    tgt: bool = False
    """The device cannot abort or persist, and lists only keys."""

    def reset(self) -> None:
        """Back to a device that nobody has registered with, whatever a case left."""
        port = self.ports[0]
        if port.read().registrants:
            register_over(port, A)
            port.clear(A)

    def state(self) -> ReservationState:
        """Read through every nexus; they must agree."""
        states = [port.read() for port in self.ports]
        assert states[0] == states[1] == states[2], "nexuses read different states"
        registrants = states[0].registrants
        nexuses = {registrant.nexus for registrant in registrants} - {b""}
        assert self.tgt or len(nexuses) == len(registrants), f"registrants without a nexus of their own: {registrants}"
        return states[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One command through one of three nexuses; `what` is a method of ReservationPort."""

    nexus: int
    what: str
    key: int = 0
    other: int = 0
    type: PrType = OUR_TYPE
    abort: bool = True

    def run(self, port: ReservationPort) -> None:
        arguments = {
            "register": (self.key, self.other),
            "reserve": (self.key, self.type),
            "preempt": (self.key, self.other, self.type, self.abort),
            "release": (self.key, self.type),
            "clear": (self.key,),
        }
        getattr(port, self.what)(*arguments[self.what])


# -- cases ------------------------------------------------------------------------------------------------------

TRANSCRIPTS = """
the generation counts registrations
    1 register 0 A: +1
    1 register A B: +1

registering
    = nobody
    1 register B C: conflict
    1 register 0 A
    = A
    1 register B C: conflict
    1 register 0 B: conflict
    1 register 0 A: conflict (NVMe: done)
    1 register A B
    3 register 0 C
    = B C

unregistering
    1 register 0 0: no change (NVMe: conflict) (tgt: done)
    1 register 0 A
    1 reserve A
    2 register 0 B
    3 register 0 C
    3 register C 0
    = A* B
    1 register A 0
    = B
    2 register B 0
    = nobody

two nexuses with one key
    1 register 0 A
    2 register 0 A
    = A A
    1 reserve A
    = A* A
    3 register 0 C
    3 preempt C A
    = C*

reserving
    1 reserve A: refused
    1 register 0 A
    1 reserve B: conflict (tgt: done)
    1 reserve A
    = A*
    1 reserve A: no change
    1 reserve A WRITE_EXCLUSIVE: conflict
    2 register 0 B
    2 reserve B: conflict
    1 register A C
    = B C*

releasing
    1 register 0 A
    1 reserve A
    2 release B: conflict
    2 register 0 B
    2 release B: no change
    1 release A WRITE_EXCLUSIVE: refused
    1 release A
    = A B

types
    1 register 0 A
    1 reserve A EXCLUSIVE_ACCESS_REGISTRANTS_ONLY
    = A* EXCLUSIVE_ACCESS_REGISTRANTS_ONLY
    1 release A EXCLUSIVE_ACCESS_REGISTRANTS_ONLY
    1 reserve A WRITE_EXCLUSIVE
    = A* WRITE_EXCLUSIVE
    2 register 0 B
    2 preempt B A
    = B*

preempting the holder
    1 register 0 A
    1 reserve A
    2 preempt B A: conflict
    2 register 0 B
    2 preempt C A: conflict
    3 register 0 C
    2 preempt B A
    = B* C
    1 register 0 A
    1 preempt A B without-abort: +1
    = A* C
    2 register 0 B
    2 preempt B A: +1
    = B* C

preempting others
    1 register 0 A
    2 register 0 B
    1 preempt A ABSENT: conflict
    2 preempt B A
    = B
    2 reserve B
    2 preempt B ABSENT: conflict
    1 register 0 A
    1 preempt A ABSENT: conflict
    1 preempt A 0: illegal request
    3 register 0 C
    1 preempt A C
    = A B*
    2 preempt B A
    = B*

preempting all registrants
    1 register 0 A
    1 reserve A WRITE_EXCLUSIVE_ALL_REGISTRANTS
    2 register 0 B
    3 register 0 C
    = A* B* C* WRITE_EXCLUSIVE_ALL_REGISTRANTS
    2 preempt B 0
    = B*

clearing
    1 register 0 A
    1 reserve A
    2 register 0 B
    3 clear C: conflict
    2 clear B
    = nobody

writing
    1 register 0 A
    writing: 1 2 3
    1 reserve A
    writing: 1
    2 register 0 B
    writing: 1 2
    1 preempt A B
    writing: 1
    2 register 0 B
    2 preempt B A
    writing: 2

capabilities
    1 register 0 A
    capable
"""
"""A name, then commands and what must be seen after them. `1 register 0 A` goes through nexus 1. After a colon:

- `+1`: it succeeds, and the generation grows by one; `no change`: it succeeds, and everything stays as it was;
- `conflict`, `illegal request`: refused with that answer, and everything stays as it was; `refused`: with any answer.

`= A* B`: A and B are registered, and A holds a reservation of our type. `writing`: through these nexuses only."""

CASES = dict(re.findall(r"^(\w.*)\n((?: {4}.*\n)+)", TRANSCRIPTS, re.MULTILINE))


def play(rig: Rig, transcript: str) -> None:
    """AssertionError at the first line that does not hold."""
    for line in map(str.strip, transcript.splitlines()):
        command, _, expected = line.partition(": ")
        try:
            if command == "capable":
                _expect_capabilities(rig)
            elif command == "writing":
                writing = [str(nexus + 1) for nexus in range(3) if rig.may_write(nexus)]
                assert writing == expected.split(), f"writes were accepted from {writing}"
            elif command.startswith("="):
                _expect_state(rig, command.split()[1:])
            else:
                _expect_outcome(rig, _parse(command), expected)
        except AssertionError as error:
            raise AssertionError(f"{line}: {error}") from error


def _parse(command: str) -> Operation:
    nexus, what, key, *more = command.split()
    other = KEYS[more.pop(0)] if what in ("register", "preempt") else 0
    abort = "without-abort" not in more
    kind = PrType[more[0]] if more and abort else OUR_TYPE
    return Operation(nexus=int(nexus) - 1, what=what, key=KEYS[key], other=other, type=kind, abort=abort)


def _expect_outcome(rig: Rig, operation: Operation, expected: str) -> None:
    exceptions = dict(re.findall(r" \((\w+): ([^)]+)\)", expected))
    expected = exceptions.get("NVMe" if rig.nvme else "tgt" if rig.tgt else "", expected.partition(" (")[0])
    if rig.tgt and operation.what == "preempt" and operation.abort:
        _expect_answer(rig, operation, "illegal request")
        operation = replace(operation, abort=False)
    _expect_answer(rig, operation, expected)


def _expect_answer(rig: Rig, operation: Operation, expected: str) -> None:
    before, answer = rig.state(), ""
    try:
        operation.run(rig.ports[operation.nexus])
    except Refused as error:
        answer = error.sense
    except OutcomeUnknown:
        answer = "unknown"
    after = rig.state()
    if expected == "refused":
        assert answer != "", "it succeeded"  # devices differ in what they answer, not in what they do
    elif expected in ("conflict", "illegal request"):
        assert answer.endswith(expected), f"the answer was {answer or 'success'}"
    else:
        assert answer == "", f"the answer was {answer}"
    if expected == "+1":
        assert after.generation == before.generation + 1, f"from {before.describe()} to {after.describe()}"
    elif expected not in ("", "done"):
        assert after == before, f"changed from {before.describe()} to {after.describe()}"


def _expect_state(rig: Rig, words: list[str]) -> None:
    state = rig.state()
    kind = PrType[words.pop()] if words[-1] in PrType.__members__ else OUR_TYPE
    keys = [] if words == ["nobody"] else words
    holders = sorted(KEYS[key[:-1]] for key in keys if key.endswith("*"))
    assert sorted(each.key for each in state.registrants) == sorted(KEYS[key.rstrip("*")] for key in keys), str(state)
    assert state.holders == tuple(holders) and state.type is (kind if holders else None), str(state)
    holding = sum(each.holder for each in state.registrants)
    assert rig.tgt or holding == len(holders), f"{holding} nexuses hold"


def _expect_capabilities(rig: Rig) -> None:
    found = rig.ports[0].capabilities()
    assert not found.types or OUR_TYPE in found.types, str(found)
    assert rig.nvme or found.persists == found.persistence_active == (not rig.tgt), str(found)  # nvmet forgets


# -- comparison -------------------------------------------------------------------------------------------------

_OPERATIONS = ("register",) * 6 + ("reserve",) * 3 + ("preempt",) * 5 + ("release",) * 2 + ("clear",)
_KEYS = (0, A, B, C)
_TYPES = (OUR_TYPE,) * 6 + tuple(PrType)

EXPLAINED = {
    # LIO of 6.1 finds no registration of the nexus, and answers LOGICAL UNIT COMMUNICATION FAILURE
    ("reserve", "not ready", CONFLICT): "a stranger's command fails with another sense",
    ("release", "not ready", CONFLICT): "a stranger's command fails with another sense",
    ("clear", "not ready", CONFLICT): "a stranger's command fails with another sense",
    # LIO looks at the key only when there is a reservation to release, and answers a conflict for a wrong type
    ("release", "ok", CONFLICT): "a release of nothing succeeds with any key",
    ("release", CONFLICT, "illegal request"): "a release with a wrong type is a conflict",
}
"""(command, LIO's answer, the fake's answer) that differ while nothing else does; LIO's first, SPC's second. The fake
namespace answers as nvmet does: there, nothing may differ."""


def explanation(operation: Operation, real: tuple[object, ...], fake: tuple[object, ...], nvme: bool) -> str:
    """Why two outcomes may differ, "" if they may not. The state after them may never differ."""
    if real[1:] != fake[1:] or nvme:
        return ""
    return EXPLAINED.get((operation.what, str(real[0]), str(fake[0])), "")


def random_operations(seed: int, count: int) -> Iterator[Operation]:
    """The same sequence for the same seed. Few keys and types, and a usual key for each nexus, so that commands often
    meet their conditions."""
    dice = random.Random(seed)
    for _ in range(count):
        nexus, what = dice.randrange(3), dice.choice(_OPERATIONS)
        usual = _KEYS[nexus + 1]
        yield Operation(
            nexus=nexus,
            what=what,
            key=dice.choice((0 if what == "register" else usual, usual, *_KEYS)),
            other=dice.choice((usual,) * 6 + _KEYS if what == "register" else _KEYS),
            type=dice.choice(_TYPES),
            abort=dice.random() < 0.5,
        )


def outcome(rig: Rig, operation: Operation) -> tuple[object, ...]:
    """What an operation answered, and what is read after it, in terms that all devices share."""
    port = rig.ports[operation.nexus]
    try:
        operation.run(port)
        answer = "ok"
    except PortError as error:
        answer = error.sense
    state = port.read()
    registrants = sorted((registrant.key, registrant.holder) for registrant in state.registrants)
    return answer, state.type, tuple(registrants)
