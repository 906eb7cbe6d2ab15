"""A LUN whose commands fail on purpose: lost before the device, carried out without an answer, or the last one before
the node crashes.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from enum import Enum
from typing import TypeVar

from fencing.errors import NotDelivered, OutcomeUnknown, PortError
from fencing.label import FoundLabel, Label
from fencing.port import READS, ForwardingPort, LabelStore, Lun, ReservationPort

T = TypeVar("T")


class Crash(BaseException):
    """The node ended. Not an Exception: nothing in the code under test may handle it."""


class Fault(Enum):
    """What becomes of one command."""

    NONE = "none"
    LOST = "lost before the device"
    UNANSWERED = "carried out, answer lost"
    LATE = "not answered, carried out when the test says"
    TWICE = "carried out twice"
    CRASH_BEFORE = "node ends before the command"
    CRASH_AFTER = "node ends after the command"


Chooser = Callable[[str, bool], Fault]
"""(operation, does it change something) -> what becomes of it. Asked once for each command."""


def faulty_lun(lun: Lun, choose: Chooser) -> Lun:
    """The same LUN through which every command first asks `choose`."""
    return replace(lun, port=FaultyPort(lun.port, choose), labels=FaultyLabels(lun.labels, choose, lun.wwid))


class FaultyPort(ForwardingPort):
    """While a command is on its way (Fault.LATE) nothing else gets through, as with a real path
    (`_scsi_paths.BlockPath`)."""

    def __init__(self, port: ReservationPort, choose: Chooser) -> None:
        self.device = port.device
        self._port = port
        self._choose = choose
        self._late: Callable[[], object] | None = None

    def arrive(self) -> None:
        """The command that is on its way is carried out; its sender has long given it up."""
        late, self._late = self._late, None
        if late is not None:
            with suppress(PortError):
                late()

    def close(self) -> None:
        self._port.close()

    def _forward(self, operation: str, command: Callable[[ReservationPort], T]) -> T:
        changes = operation not in READS
        fault = self._choose(operation, changes)
        if self._late is not None:
            raise NotDelivered("an earlier command is not answered yet", device=self.device, operation=operation)
        if fault is Fault.LATE and changes:
            self._late = lambda: command(self._port)
            raise OutcomeUnknown("no answer", device=self.device, operation=operation)
        return run_with(fault, operation, changes, self.device, lambda: command(self._port))


class FaultyLabels:
    """A LabelStore around another one."""

    def __init__(self, labels: LabelStore, choose: Chooser, device: str) -> None:
        self._labels = labels
        self._choose = choose
        self._device = device

    def read(self) -> FoundLabel | None:
        fault = self._choose("read label", False)
        return run_with(fault, "read label", False, self._device, self._labels.read)

    def write(self, label: Label, slot: int) -> None:
        fault = self._choose("write label", True)
        run_with(fault, "write label", True, self._device, lambda: self._labels.write(label, slot))

    def close(self) -> None:
        self._labels.close()


def run_with(fault: Fault, operation: str, changes: bool, device: str, call: Callable[[], T]) -> T:
    """One command with one fault. An answer that is lost on a read is a read that was not delivered."""
    match fault:
        case Fault.CRASH_BEFORE:
            raise Crash(operation)
        case Fault.LOST:
            raise NotDelivered("lost on the way", device=device, operation=operation)
        case Fault.TWICE:
            call()
        case Fault.CRASH_AFTER:
            with suppress(PortError):
                call()
            raise Crash(operation)
    result = call()
    if fault in (Fault.UNANSWERED, Fault.LATE):
        kind = OutcomeUnknown if changes else NotDelivered
        raise kind("no answer", device=device, operation=operation)
    return result
