"""A directive is the present value of one subject, such as the fence of a node, on all nodes. Pure.

Its envelope is the same for all subjects. The owner of a subject declares a `DirectiveValue` for the rest, and only
the owner reads it. `directive_store.py` keeps the directives, and `orders.py` says what those of the core mean.

The wall clocks of the hosts need not agree, and may be set at any time, so a directive that expires has a duration.
Every node counts it on its monotonic clock, and raises `spent_ms` in steps. The highest count spreads like a newer
directive, so it survives restarts. The time in which no hactld runs does not count.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Self

from fs.shared.decode import DecodeError, FromAnyRelease, structure
from hactl.config.directive_format import ENVELOPE, checked, fields_of, rank, value_of

MAINTENANCE = "maintenance"
VOLUME_SUBJECT = "volume "


def drain_of(number: int) -> str:
    """Subjects name a node by its number. A later node may get the same name, but never the same number."""
    return f"drain {number}"


def standby_of(number: int) -> str:
    return f"standby {number}"


def shutdown_of(number: int) -> str:
    return f"shutdown {number}"


def fence_of(number: int) -> str:
    return f"fence {number}"


def power_off_of(number: int) -> str:
    return f"off {number}"


def placement_of(uuid: str) -> str:
    """Subjects name a volume by its UUID, because a volume may get another name, and another volume its name."""
    return VOLUME_SUBJECT + uuid


@dataclass(frozen=True, slots=True, kw_only=True)
class Directive:
    """Of two for one subject, the greater one is newer."""

    term: int = 0
    number: int = 0
    by: str = ""
    on: bool = False
    """It is false for a withdrawal."""
    done: bool = False
    """The order has been carried out. This keeps the number, so it never hides a newer order."""
    lasts_ms: int = 0
    spent_ms: int = 0
    until_unix_ms: int = 0
    """When it expires by the issuer's clock, or 0. It applies only without `lasts_ms`, which release 0.5.0 lacks."""
    value: str = field(default="", repr=False)
    """An encoded `DirectiveValue`, which may contain secrets."""
    decoded: dict[type, Any] = field(default_factory=dict, init=False, repr=False, compare=False)
    """The cache of `DirectiveValue.of`."""

    @classmethod
    def from_record(cls, record: object) -> Directive:
        """Raises DecodeError."""
        fields = checked(record)
        return cls(value=value_of(fields), **{name: fields[name] for name in ENVELOPE if name in fields})

    def record(self) -> dict[str, Any]:
        return {**{name: each for name in ENVELOPE if (each := getattr(self, name))}, **fields_of(self.value)}

    def __gt__(self, other: Directive) -> bool:
        return self != other and rank(self.record()) > rank(other.record())

    @property
    def serial(self) -> tuple[int, int]:
        return self.term, self.number

    def lasting(self, duration_ms: int, now_unix_ms: int) -> Directive:
        return replace(self, lasts_ms=duration_ms, until_unix_ms=now_unix_ms + duration_ms)

    def left_ms(self, now_unix_ms: float) -> int:
        """It is meaningful only for a directive that expires."""
        return self.lasts_ms - self.spent_ms if self.lasts_ms else self.until_unix_ms - int(now_unix_ms)

    def expired(self, now_unix_ms: float) -> bool:
        return bool(self.lasts_ms or self.until_unix_ms) and self.left_ms(now_unix_ms) <= 0

    def in_force(self, now_unix_ms: float) -> bool:
        return self.on and not self.expired(now_unix_ms)


NO_DIRECTIVE = Directive()


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectiveValue(FromAnyRelease):
    """The base of the value classes. Each of their fields has a default, and the defaults order nothing."""

    @classmethod
    def of(cls, directive: Directive) -> Self:
        """A value that is missing or damaged has the defaults."""
        value: Self | None = directive.decoded.get(cls)
        if value is None:
            try:
                value = structure(cls, json.loads(directive.value or "{}"))
            except DecodeError:
                value = cls()
            directive.decoded[cls] = value
        return value

    @property
    def has_ended(self) -> bool:
        return False

    def encode(self) -> str:
        """Returns the text that the other nodes get from the record."""
        return value_of(fields_of(json.dumps({name: each for name, each in asdict(self).items() if each is not None})))

    def stored(self, by: str = "", *, on: bool = True) -> Directive:
        return Directive(by=by, on=on, done=self.has_ended, value=self.encode())


def with_prefix(directives: Mapping[str, Directive], prefix: str) -> dict[str, Directive]:
    """Returns the directives whose subjects begin so, by the rest of their subjects."""
    return {subject.removeprefix(prefix): each for subject, each in directives.items() if subject.startswith(prefix)}
