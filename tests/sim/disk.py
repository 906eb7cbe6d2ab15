"""Shared disks: the reservation rules of `fencing.testing.fake`, behind paths that delay, hang, fail and lose replies.

A command travels to the disk, is executed there at once, and its reply travels back. Meanwhile the path may be cut, the
host frozen or the process killed. A write is checked when it arrives and lands later (SPC-4 5.13.1): PREEMPT AND ABORT
ends those in between. What a frozen host or a cut path has queued arrives late.

A change of reservations or labels may also be executed seconds after its sender was told that it failed (`Path.late`).
Not simulated: torn blocks.
"""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from fencing.errors import NotDelivered, OutcomeUnknown, PortError
from fencing.label import FoundLabel, Label
from fencing.model import Capabilities, PrType, ReservationState
from fencing.port import Lun
from fencing.testing.fake import FakeLabels, FakeLogicalUnit, FakePort, FakeWrite, WriteState

from .loop import block

if TYPE_CHECKING:
    from .checker import Checker
    from .host import Host
    from .world import World

Answer = Callable[[Any], None]
_DATA = struct.Struct(">QQ")
SUPERBLOCK = 1
LATE_MS_MAX = 6000.0
RESERVATION_CHANGES = frozenset({"register", "reserve", "preempt", "release", "clear"})
LATE_CHANGES = RESERVATION_CHANGES | {"write label"}


def pack(number: int, key: int) -> bytes:
    """A block of file system data: its value, and the key of the handle under which it was written."""
    return _DATA.pack(number, key)


def unpack(data: bytes | None) -> tuple[int, int]:
    return _DATA.unpack(data) if data else (0, 0)


class Unit(FakeLogicalUnit):
    """One disk. `opened`: it lost its reservation with its power."""

    def __init__(self, world: World, checker: Checker, name: str, *, persists: bool, aborts: bool = True) -> None:
        super().__init__(name=name, can_persist=persists, can_abort=aborts)
        self.world = world
        self.checker = checker
        self.opened = False
        self.full = ""
        """Which writes it refuses for lack of space: "data", or "all" including the labels."""

    def lose_power(self) -> None:
        self.power_loss()
        self.opened = self.opened or not self.can_persist
        self.checker.unit_restarted(self)


class Command:
    """`answer` is called once, with the result or a PortError."""

    def __init__(self, path: Path, operation: str, changes: bool, execute: Callable[[], Any], answer: Answer) -> None:
        self.path = path
        self.operation = operation
        self.changes = changes
        self._execute = execute
        self._answer: Answer | None = answer
        self._session = path.session
        self.begun = False

    def send(self) -> None:
        path = self.path
        if path.failing:
            path.world.after(1, lambda: self.end(self.error(NotDelivered, "the path is down")))
        else:
            path.world.after(path.delay_ms(), self.arrive)

    def arrive(self) -> None:
        path = self.path
        if self._answer is None or self._session != path.session:
            return
        if path.host.frozen:
            path.host.when_unfrozen(self.arrive)
        elif path.cuts:
            path.hung.append(self)
        elif path.world.chance(path.lose_request):
            path.world.after(path.timeout_ms(), self.lost)
        elif self.operation in LATE_CHANGES and path.owing == path.logins:
            self.end(self.error(NotDelivered, "an earlier command is not answered yet"))
        elif self.operation in LATE_CHANGES and path.world.chance(path.late):
            path.owing = path.logins
            path.world.after(path.timeout_ms(), self.lost)
            logins = path.logins
            path.world.after(path.world.random.uniform(200, LATE_MS_MAX), lambda: self.arrive_late(logins))
        elif self.operation in RESERVATION_CHANGES and path.world.chance(path.blind):
            if path.world.chance(0.5):
                with contextlib.suppress(PortError):
                    self._execute()
            path.world.after(path.timeout_ms(), self.lost)
        else:
            self.begin()

    def arrive_late(self, logins: int) -> None:
        """Its sender has given up, and may even have crashed. A new login ends the commands of the old one."""
        if logins == self.path.logins:
            self.path.owing = -1
            self.path.world.note(self.path.unit.name, f"{self.path.host.name}: {self.operation} arrives late")
            with self.path.unit.checker.late_command(), contextlib.suppress(PortError):
                self._execute()

    def begin(self) -> None:
        self.begun = True
        try:
            result = self._execute()
        except PortError as refused:
            result = refused
        self.reply(result)

    def reply(self, result: Any) -> None:
        path = self.path
        if path.world.chance(path.lose_reply):
            path.world.after(path.timeout_ms(), self.lost)
            return

        def come() -> None:
            if path.cuts and self._session == path.session:
                path.hung.append(self)
            else:
                self.end(result)

        path.world.after(path.delay_ms(), come)

    def lost(self) -> None:
        """No answer came in time."""
        self.end(self.unsure("not answered in time"))

    def healed(self) -> None:
        """The path is back. Sent again if it was not executed; else the outcome stays unknown."""
        if self.begun:
            self.end(self.unsure("the path was lost meanwhile"))
        else:
            self.arrive()

    def end(self, result: Any) -> None:
        answer, self._answer = self._answer, None
        if answer is not None and self._session == self.path.session:
            self.path.answered += self.operation == "write" and not isinstance(result, PortError)  # Only data counts.
            answer(result)

    def unsure(self, why: str) -> PortError:
        return self.error(OutcomeUnknown if self.changes else NotDelivered, why)

    def error(self, kind: type[PortError], why: str) -> PortError:
        return kind(why, device=self.path.unit.name, operation=self.operation)


class Write(Command):
    """Of a file system. The initiator repeats it until it landed, is rejected, or the path fails."""

    def __init__(self, path: Path, block_number: int, data: bytes, answer: Answer) -> None:
        super().__init__(path, "write", True, lambda: None, answer)
        self._block = block_number
        self._data = data

    def begin(self) -> None:
        self.begun = True
        path, unit = self.path, self.path.unit
        write = unit.write(path.nexus, self._block, self._data)
        write.arrive()
        if write.state is WriteState.REFUSED:
            self.reply(self.error(NotDelivered, "reservation conflict"))
            return
        if unit.full:
            write.abort()
            self.reply(path.refuse_for_space("write"))
            return

        def finish() -> None:
            if write.state is WriteState.IN_FLIGHT:
                write.finish()
                unit.checker.landed(unit, path.host, self._block, self._data)
                self.reply(True)
            elif write.state is WriteState.ABORTED:
                self.begun = False
                path.world.after(1, self.arrive)

        draw = path.world.random
        slowest_ms = 60 if unit.can_abort else 2500  # Some writes must outlast a failover that does not wait.
        path.world.after(draw.uniform(5, slowest_ms) if draw.random() < 0.05 else draw.uniform(0.05, 0.5), finish)

    def lost(self) -> None:
        self.healed()

    def healed(self) -> None:
        self.begun = False
        self.arrive()


class Path:
    """From one host to one disk: one I_T nexus, one queue. `cuts` names the faults that cut it."""

    def __init__(self, host: Host, unit: Unit) -> None:
        self.host = host
        self.world = host.world
        self.unit = unit
        self.session = 0
        self.answered = 0
        self.cuts: set[str] = set()
        self.hung: list[Command] = []
        self.failing = False
        """Commands fail at once."""
        self.lose_request = self.lose_reply = 0.0
        self.blind = 0.0
        """Probability that a change of reservations gets no reply, executed or not."""
        self.late = 0.0
        """Probability that a change is executed late, and gets no reply."""
        self.owing = -1
        """The login that has a late command: until it is executed, the path accepts no other change (rule 7 of
        `fencing/devices/multipath.py`)."""
        self.logins = 0
        self.no_space_at = float("-inf")
        self._orphans: list[FakeWrite] = []
        """The writes that were in flight when the host last crashed."""
        self.nexus = f"{host.name}".encode()
        self.port = FakePort(unit, self.nexus)

    def log_in(self, *, new_nexus: bool) -> None:
        """After a boot, or for a new session, perhaps with another port identifier."""
        self.logins += 1
        if new_nexus:
            self.nexus = f"{self.host.name}.{self.logins}".encode()
        self.port = self.unit.connect(self.nexus)
        for write in self._orphans:
            if write.nexus == self.nexus:  # A target ends the tasks of a session before it lets its successor in.
                write.abort()

    def crash(self) -> None:
        self.session += 1
        self.hung.clear()
        self._orphans = [write for write in self.unit.in_flight if write.nexus == self.nexus]

    def refuse_for_space(self, operation: str) -> PortError:
        self.no_space_at = self.world.now
        return OutcomeUnknown("no space left on device", device=self.unit.name, operation=operation)

    def delay_ms(self) -> float:
        draw = self.world.random
        return draw.uniform(5, 50) if draw.random() < 0.02 else draw.uniform(0.05, 0.4)

    def timeout_ms(self) -> float:
        return self.world.random.uniform(200, 1500)

    def cut(self, why: str, give_up_ms: float | None) -> None:
        """Commands hang; after `give_up_ms` they fail, and new ones, too. None: they hang until it heals. No path
        gives up before the time that hactld was told."""
        give_up_ms = give_up_ms and max(give_up_ms, self.host.cluster.queue_s * 1000 / self.host.rate)
        self.cuts.add(why)
        session = self.session

        def give_up() -> None:
            if why not in self.cuts or session != self.session or self.failing:
                return
            self.failing = True
            hung, self.hung = self.hung, []
            for command in hung:
                command.end(command.unsure("the path is down"))

        if give_up_ms is not None:
            self.world.after(give_up_ms, lambda: self.host.when_unfrozen(give_up))

    def heal(self, why: str) -> None:
        self.cuts.discard(why)
        if self.cuts:
            return
        self.failing = False
        hung, self.hung = self.hung, []
        for command in hung:
            self.world.after(self.world.random.uniform(0, 5), command.healed)

    def steady(self) -> None:
        self.lose_request = self.lose_reply = self.blind = self.late = 0.0

    def target_is_back(self) -> None:
        """The first command of a new login gets a UNIT ATTENTION."""
        if self.host.up:
            self.log_in(new_nexus=False)
        self.heal("target")

    def probe(self, answer: Answer) -> None:
        """Answers whether a plain read succeeds. The faults of reservation commands do not affect it."""
        if self.failing or not self.cuts:
            self.world.after(1, lambda: answer(not self.failing))
        else:
            self.world.after(50, lambda: self.probe(answer))

    def run(self, operation: str, changes: bool, execute: Callable[[], Any]) -> Any:
        """In a worker."""

        def begin(answer: Answer) -> None:
            Command(self, operation, changes, execute, answer).send()

        return block(self.world.current, begin)


class SimPort:
    """The ReservationPort of a path."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._registered_as = b""

    @property
    def device(self) -> str:
        return self._path.unit.name

    def read(self) -> ReservationState:
        return self._path.run("read", False, lambda: self._path.port.read())

    def capabilities(self) -> Capabilities:
        return self._path.run("capabilities", False, lambda: self._path.port.capabilities())

    def register(self, old: int, new: int) -> None:
        nexus = self._path.nexus
        self._change("register", lambda port: port.register(old, new))
        self._registered_as = nexus

    def confirm(self, key: int) -> bool:
        """As `SgPort`, it asks only after a new login."""
        nexus = self._path.nexus
        if nexus != self._registered_as and self._path.run("confirm", False, lambda: self._path.port.confirm(key)):
            self._registered_as = nexus
        return nexus == self._registered_as

    def reserve(self, key: int, type: PrType) -> None:
        self._change("reserve", lambda port: port.reserve(key, type))

    def preempt(self, key: int, victim: int, type: PrType, abort: bool = True) -> None:
        self._change("preempt", lambda port: port.preempt(key, victim, type, abort))

    def release(self, key: int, type: PrType) -> None:
        self._change("release", lambda port: port.release(key, type))

    def clear(self, key: int) -> None:
        self._change("clear", lambda port: port.clear(key))

    def close(self) -> None:
        pass

    def _change(self, operation: str, call: Callable[[FakePort], None]) -> None:
        path = self._path

        def execute() -> None:
            try:
                call(path.port)
            finally:
                path.unit.checker.unit_changed(path.unit, f"{path.host.name}: {operation}")

        path.run(operation, True, execute)


class SimLabels:
    """The label blocks, through a path."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def read(self) -> FoundLabel | None:
        return self._path.run("read label", False, lambda: self._labels().read())

    def write(self, label: Label, slot: int) -> None:
        def execute() -> None:
            if self._path.unit.full == "all":
                raise self._path.refuse_for_space("write label")
            self._labels().write(label, slot)
            self._path.unit.checker.label_written(self._path.unit, label)

        self._path.run("write label", True, execute)

    def close(self) -> None:
        pass

    def _labels(self) -> FakeLabels:
        return FakeLabels(self._path.unit, self._path.nexus)


def open_lun(host: Host, device: str) -> Lun:
    path = host.paths[device]
    return Lun(
        wwid=path.unit.name,
        port=SimPort(path),
        labels=SimLabels(path),
        in_use=lambda: host.kernel.in_use(path.unit.name),
    )
