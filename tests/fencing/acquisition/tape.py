"""A node that acquires a disk one command at a time, so that tests can try the commands of several in every order.

An acquisition depends only on the answers that it gets, so a contender is the list of its answers so far. One step runs
`acquire` from its beginning with these answers, lets one more command through to the unit, and stops it there. Tapes
and units can be copied, so a walk over all orders visits each state once.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar

from greenlet import getcurrent, greenlet

from fencing.acquisition.acquire import acquire
from fencing.acquisition.handle import Good, Handle, verify
from fencing.errors import FencingError, PortError
from fencing.model import ReservationState
from fencing.port import READS, Lun, ReservationPort
from fencing.testing.fake import FakeLogicalUnit, fake_lun
from fencing.testing.faulty import Crash, Fault, FaultyLabels, FaultyPort, faulty_lun, run_with
from tests.fencing.conftest import at_once

T = TypeVar("T")
Units = Sequence[FakeLogicalUnit]
Contenders = tuple["Contender", ...]


class Stop(BaseException):
    """The tape has ended and the one new command is done."""


class Tape:
    """Answers of the device so far. Replays them, then takes one answer from the device, then stops."""

    def __init__(self, answers: tuple[object, ...], fault: Fault) -> None:
        self.answers = list(answers)
        self._fault = fault
        self._position = 0
        self._new = False

    def run(self, operation: str, changes: bool, call: Callable[[], T]) -> T:
        if self._position == len(self.answers):
            if self._new:
                raise Stop
            self._new = True
            try:
                self.answers.append(run_with(self._fault, operation, changes, "unit", call))
            except PortError as error:
                self.answers.append(error)
        self._position += 1
        answer = self.answers[self._position - 1]
        if isinstance(answer, BaseException):
            raise answer
        return answer  # type: ignore[return-value]


class TapedPort(FaultyPort):
    def __init__(self, lun: Lun, tape: Tape) -> None:
        super().__init__(lun.port, lambda operation, changes: Fault.NONE)
        self._tape = tape

    def _forward(self, operation: str, command: Callable[[ReservationPort], T]) -> T:
        return self._tape.run(operation, operation not in READS, lambda: command(self._port))


class TapedLabels(FaultyLabels):
    def __init__(self, lun: Lun, tape: Tape) -> None:
        super().__init__(lun.labels, lambda operation, changes: Fault.NONE, lun.wwid)
        self._tape = tape

    def read(self):
        return self._tape.run("read label", False, self._labels.read)

    def write(self, label, slot: int) -> None:
        self._tape.run("write label", True, lambda: self._labels.write(label, slot))


class Contender:
    """A node somewhere in its acquisition. `step` leaves this one as it is and returns the next."""

    def __init__(self, node) -> None:
        self.node = node
        self.answers: tuple[object, ...] = ()
        self.knows: tuple[str, ...] = ()  # all that decides what it will do
        self.handle: Handle | None = None
        self.error: FencingError | None = None
        self.crashed = False
        self.epoch: int | None = None

    @property
    def ended(self) -> bool:
        return self.handle is not None or self.error is not None or self.crashed

    def step(self, units: Units, fault: Fault = Fault.NONE) -> "Contender":
        tape = Tape(self.answers, fault)
        after = type(self)(self.node)
        with suppress(Stop):
            after.run([taped(lun, tape) for lun in self.luns(units)])
        after.answers = tuple(tape.answers)
        after.knows = (*self.knows, *map(known, tape.answers[len(self.answers) :]))
        return after

    def start(self, units: Units) -> Callable[[Fault], None]:
        """Returns a function that lets one command through. It changes this contender and replays nothing, which is
        faster than `step` if only one order is tried."""
        caller = getcurrent()
        running = greenlet(self.run)
        running.switch([faulty_lun(lun, lambda operation, changes: caller.switch()) for lun in self.luns(units)])
        return running.switch

    def luns(self, units: Units) -> tuple[Lun, ...]:
        return tuple(fake_lun(unit, f"n{self.node.number}".encode()) for unit in units)

    def run(self, luns: list[Lun]) -> None:
        try:
            self.contend(luns)
        except Crash:
            self.crashed = True
        except FencingError as error:
            self.error = error

    def contend(self, luns: list[Lun]) -> None:
        self.handle = acquire(
            luns,
            self.node.identity,
            floor=self.node.floor,
            intent=lambda epoch: setattr(self, "epoch", epoch),
            clock=lambda: 0.0,
            settle=at_once,
        )

    def good(self, units: Units) -> bool:
        """Does its handle say so, asked through ports of its own?"""
        if self.handle is None:
            return False
        return isinstance(verify(Handle(key=self.handle.key, luns=self.luns(units), label=None)), Good)


class Moves:
    """The steps of contenders on one unit. A step depends only on the unit and on what its contender knows, so it is
    computed once, however far the other contenders are. The units that it yields are shared and must not be changed."""

    def __init__(self) -> None:
        self._made: dict[object, tuple[FakeLogicalUnit, Contender]] = {}

    def following(self, unit: FakeLogicalUnit, contenders: Contenders) -> Iterator[tuple[FakeLogicalUnit, Contenders]]:
        """Yields each state that one more command leads to."""
        for index, contender in enumerate(contenders):
            if not contender.ended:
                key = index, contender.knows, visible(unit)
                if key not in self._made:
                    then = copied(unit)
                    self._made[key] = then, contender.step([then])
                then, moved = self._made[key]
                yield then, (*contenders[:index], moved, *contenders[index + 1 :])


def taped(lun: Lun, tape: Tape) -> Lun:
    return Lun(wwid=lun.wwid, port=TapedPort(lun, tape), labels=TapedLabels(lun, tape), in_use=lun.in_use)


def copied(unit: FakeLogicalUnit) -> FakeLogicalUnit:
    return replace(unit, registrations=dict(unit.registrations), blocks=dict(unit.blocks))


def known(answer: object) -> str:
    """An answer without what no decision depends on: the device's counter, and words."""
    if isinstance(answer, PortError):
        return type(answer).__name__
    if isinstance(answer, ReservationState):
        return repr((answer.registrants, answer.type))
    return repr(answer)


def visible(unit: FakeLogicalUnit) -> tuple[object, ...]:
    registered = tuple(sorted(unit.registrations.items()))
    return registered, unit.holder, unit.type, tuple(sorted(unit.blocks.items()))
