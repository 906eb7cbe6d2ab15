"""A logical unit in memory that behaves as tgt 1.0.85 does, for reservations with one holder.

docs/internals/targets.md lists the differences from SPC-4. Each login to tgt is a new nexus, so a test gives it a new
name.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from fencing.errors import CONFLICT
from fencing.model import PrType, ReservationState
from fencing.testing.fake import FakeLogicalUnit, FakePort


@dataclass(slots=True, kw_only=True)
class FakeTgtUnit(FakeLogicalUnit):
    can_persist: bool = False
    can_abort: bool = False

    def connect(self, nexus: bytes) -> FakeTgtPort:
        return FakeTgtPort(self, nexus)


class FakeTgtPort(FakePort):
    def read(self) -> ReservationState:
        """Without READ FULL STATUS, only the keys are known."""
        state = super().read()
        listed = (replace(each, nexus=b"", holder=each.key in state.holders) for each in state.registrants)
        return replace(state, registrants=tuple(listed))

    def reserve(self, key: int, type: PrType) -> None:
        super().reserve(self._own_key("reserve", key), type)

    def release(self, key: int, type: PrType) -> None:
        super().release(key if self._holds() else self._own_key("release", key), type)

    def preempt(self, key: int, victim: int, type: PrType, abort: bool = True) -> None:
        """The sender always keeps its registration."""
        self._must_know_abort(key, abort)
        self._must_be_registered("preempt", key)
        if victim or self.unit.type is not None:
            super().preempt(key, victim, type, abort)
        self.unit.registrations[self.nexus] = key

    def _own_key(self, operation: str, key: int) -> int:
        """These commands need a registration, but do not compare its key."""
        if self.nexus not in self.unit.registrations:
            raise self._refused(operation, key, CONFLICT)
        return self.unit.registrations[self.nexus]
