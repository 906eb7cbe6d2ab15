"""The reservation commands and the label of one device, as the rest of fencing uses them.

Every implementation passes tests/contract/test_reservation_port.py. Calls block; the caller keeps one worker per
device, because a command in the kernel cannot be cancelled.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Protocol, TypeVar

from fencing.errors import Refused
from fencing.label import FoundLabel, Label
from fencing.model import OUR_TYPE, Capabilities, PrType, ReservationState

READS = ("read", "capabilities", "confirm")
"""Operations that change nothing."""
T = TypeVar("T")


class ReservationPort(Protocol):
    """One I_T nexus to one logical unit. Keys are 64-bit ints; key 0 means "none".

    All calls raise NotDelivered, Refused or OutcomeUnknown (`errors`). Success is what the device reported, which
    proves nothing: read() does. A UNIT ATTENTION is not an error; the call repeats itself.
    """

    @property
    def device(self) -> str:
        """Name for messages."""
        ...

    def read(self) -> ReservationState:
        """Registrants, holder, type and generation, of one moment. Garbled if the answer cannot be parsed."""
        ...

    def capabilities(self) -> Capabilities: ...

    def register(self, old: int, new: int) -> None:
        """Register this nexus (old 0), change its key, or remove it (new 0). The registration persists through a power
        loss (APTPL) if the device supports that.

        Refused (conflict) unless `old` is what this nexus has registered. The holder's reservation goes with its
        registration, and stays when only the key changes.
        """
        ...

    def confirm(self, key: int) -> bool:
        """Returns whether this nexus is still registered with the key, which `read` does not show.

        Some targets tie a registration to the session, and a virtual machine may move to another port. The device is
        asked only if something like that may have happened.
        """
        ...

    def reserve(self, key: int, type: PrType) -> None:
        """Take the reservation if nobody has it. By the holder: no change. By others: Refused (conflict)."""
        ...

    def preempt(self, key: int, victim: int, type: PrType, abort: bool = True) -> None:
        """Remove every registration of `victim`; take over the reservation if the victim held it.

        With `abort` the victim's commands in flight end before this returns, or are never carried out. Victim 0 means
        all others, and only while the reservation is of an all-registrants type. Refused (conflict) if this nexus is
        not registered with `key`, or if nobody is with `victim`. Refused (no conflict) if the device cannot abort.
        """
        ...

    def release(self, key: int, type: PrType) -> None:
        """End the reservation, keep the registration. By another registrant: no change."""
        ...

    def clear(self, key: int) -> None:
        """Remove the reservation and every registration, whoever's."""
        ...

    def close(self) -> None: ...


def evict(port: ReservationPort, key: int, victim: int) -> bool:
    """Preempts the victim in the strongest way that the device offers. Returns whether its commands were aborted."""
    try:
        port.preempt(key, victim, OUR_TYPE, abort=True)
    except Refused as error:
        if error.conflict:
            raise
        port.preempt(key, victim, OUR_TYPE, abort=False)
        return False
    return True


class ForwardingPort(ABC):
    """The commands of a ReservationPort, each sent by `_forward` through another one."""

    @abstractmethod
    def _forward(self, operation: str, command: Callable[[ReservationPort], T]) -> T: ...

    def read(self) -> ReservationState:
        return self._forward("read", lambda port: port.read())

    def capabilities(self) -> Capabilities:
        return self._forward("capabilities", lambda port: port.capabilities())

    def register(self, old: int, new: int) -> None:
        self._forward("register", lambda port: port.register(old, new))

    def confirm(self, key: int) -> bool:
        return self._forward("confirm", lambda port: port.confirm(key))

    def reserve(self, key: int, type: PrType) -> None:
        self._forward("reserve", lambda port: port.reserve(key, type))

    def preempt(self, key: int, victim: int, type: PrType, abort: bool = True) -> None:
        self._forward("preempt", lambda port: port.preempt(key, victim, type, abort))

    def release(self, key: int, type: PrType) -> None:
        self._forward("release", lambda port: port.release(key, type))

    def clear(self, key: int) -> None:
        self._forward("clear", lambda port: port.clear(key))


class LabelStore(Protocol):
    """The two copies of the label on one device."""

    def read(self) -> FoundLabel | None:
        """The newest valid copy; None if neither was ever written. LabelError, or NotDelivered if unreadable."""
        ...

    def write(self, label: Label, slot: int) -> None:
        """Write one of the copies (slot 0 or 1), through to the medium. Refused if the device refuses this node's
        writes, else OutcomeUnknown."""
        ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Lun:
    """One logical unit as this node reaches it.

    `in_use` is what on this node has it open ("" = nothing), `size_bytes` how large it is now (0: not known). `nexus`
    is what `read` calls this node's own registration (NVMe: its host identifier), b"" where that is not known. Within
    `quiet` nothing else on this node reads the disk. A LUN that is not `labelled` holds adopted data: it is fenced like
    any other, but hactl reads and writes no label there.
    """

    wwid: str
    port: ReservationPort
    labels: LabelStore
    in_use: Callable[[], str]
    size_bytes: Callable[[], int] = lambda: 0
    nexus: bytes = b""
    quiet: Callable[[], AbstractContextManager[None]] = nullcontext
    labelled: bool = True
    await_rival: Callable[[], None] | None = None
    """Waits for the end of another node's reservation command, on a target that hangs if it is preempted meanwhile."""

    def close(self) -> None:
        self.port.close()
        self.labels.close()
