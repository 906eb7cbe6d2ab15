"""The base classes of requests and replies, and their JSON form. Pure.

`fs.shared.decode` is not used here, because importing cattrs would add half to the start-up time of `hactl status`.
Replies come from hactld, so their structure is checked and their plain values are not.

A field whose JSON name is a keyword of Python ends with an underscore, as `from_` does.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass, field, fields, is_dataclass
from enum import Enum, auto
from functools import cache
from types import NoneType, UnionType
from typing import Any, ClassVar, Generic, Self, TypeVar, cast, get_args, get_origin, get_type_hints

from hactl.errors import HaError, RefusalCode, RequestRefused

T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)
SAME_VERSION = "check that hactl and hactld have the same version"
_hints: Callable[[type], Mapping[str, Any]] = cache(get_type_hints)


class Payload:
    """A request or a reply. A field that an older release does not send has a default.

    A decoded payload remembers its JSON and is encoded as that again. Nodes and `--json` thus pass on the fields of a
    newer release, and add none to those of an older one. `dataclasses.replace` drops the remembered JSON.
    """

    __slots__ = ("_received",)


class Place(Enum):
    """The node that carries out a request. A command always sends it to its own hactld, which passes it on."""

    HERE = auto()
    NODE = auto()
    """The one in the field `node`."""
    PRIMARY = auto()
    """That of the volume in the field `volume`."""
    LEADER = auto()
    LEADER_OR_HERE = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class DaemonRequest(Payload, Generic[R_co]):
    """The type argument is the type of the reply. On the socket and between nodes, every argument is a string."""

    VERB: ClassVar[str]
    RUNS_ON: ClassVar[Place] = Place.HERE
    WITHIN_S: ClassVar[float] = 10.0

    def time_limit_s(self) -> float:
        """Returns how long the node that carries it out may take."""
        return self.WITHIN_S

    def to_args(self) -> dict[str, str]:
        """Leaves out the fields that have their default value."""
        if hasattr(self, "_received"):
            return dict(self._received)
        values = ((each, getattr(self, each.name)) for each in fields(self))
        return {each.name: to_text(value) for each, value in values if value != each.default}

    @classmethod
    def from_args(cls, args: Mapping[str, str]) -> Self:
        """Raises HaError if an argument is missing or malformed."""
        given = [each.name for each in fields(cls) if each.name in args]
        try:
            return _remember(cls(**{name: from_text(_hints(cls)[name], args[name]) for name in given}), args)
        except (TypeError, ValueError, RecursionError) as error:
            raise HaError(f"{cls.VERB}: {error!r}: {SAME_VERSION}") from error

    def reply_in(self, result: Mapping[str, Any]) -> object:
        """Returns the JSON of the reply from the object that another node has sent."""
        return result

    def parse_reply(self, plain: object) -> R_co:
        """Raises HaError if the reply has another form."""
        (kind,) = get_args(self.__orig_bases__[0])  # type: ignore[attr-defined]
        try:
            reply: R_co = decode(kind, plain)
        except (TypeError, AttributeError) as error:
            raise HaError(f"the reply to {self.VERB} is not understood ({error}): {SAME_VERSION}") from error
        return reply


@dataclass(frozen=True, slots=True, kw_only=True)
class RootRequest(DaemonRequest[R_co]):
    """A request that changes something. Only root may send it."""

    IN_HISTORY: ClassVar[bool] = True
    by: str = field(default="", repr=False)
    """The user who sent it. hactld fills this in."""

    def history_text(self) -> str:
        """Returns the request as the history shows it, such as "move v1 n2", or "" if it is not worth an entry."""
        return command_line(self.VERB, self.shown_args())

    def shown_args(self) -> dict[str, str]:
        """Leaves out the fields with `repr=False`."""
        hidden = {each.name for each in fields(self) if not each.repr}
        return {name: value for name, value in self.to_args().items() if name not in hidden and value != "{}"}


def command_line(verb: str, args: Mapping[str, str]) -> str:
    bare = ("volume", "node", "nodes")
    return " ".join([verb, *(value if name in bare else f"{name}={value}" for name, value in args.items() if value)])


def encode(value: object) -> Any:
    """Returns the JSON form of a reply or of any part of it."""
    if value is None or isinstance(value, str | int | float):
        return value
    if hasattr(value, "_received"):
        return value._received
    if is_dataclass(value):
        return {each.name.removesuffix("_"): encode(getattr(value, each.name)) for each in fields(value)}
    if isinstance(value, Mapping):
        return {key: encode(item) for key, item in value.items()}
    return [encode(item) for item in value] if isinstance(value, list | tuple) else value


def decode(kind: type[T], plain: object) -> T:
    """Ignores unknown fields. Raises TypeError or AttributeError if `plain` does not have the structure of `kind`."""
    return cast(T, _decoder(cast(Hashable, kind))(plain))


def decode_refusal(text: str, code: str | None) -> RequestRefused:
    """A newer release may send a code that this release does not know."""
    return RequestRefused(text, next((known for known in RefusalCode if known == code), RefusalCode.OTHER))


def convert(kind: type[T], source: object, **values: object) -> T:
    """Builds the dataclass `kind` from `values`. Each other field is copied from the attribute of `source`."""
    names = [name for name in _hints(kind) if name not in values]
    return kind(**{name: getattr(source, name) for name in names}, **values)


@cache
def _decoder(kind: Any) -> Callable[[Any], Any]:
    """A type is inspected only once, because a history has thousands of steps."""
    if isinstance(kind, UnionType):
        present = _decoder(_required(kind))
        return lambda plain: None if plain is None else present(plain)
    if isinstance(kind, type) and is_dataclass(kind):
        known = {name.removesuffix("_"): (name, _decoder(hint)) for name, hint in _hints(kind).items()}.items()
        return lambda plain: _remember(
            kind(**{name: read(plain[key]) for key, (name, read) in known if key in plain}), plain
        )
    if get_origin(kind) is Mapping:
        read_value = _decoder(get_args(kind)[1])
        return lambda plain: {key: read_value(item) for key, item in plain.items()}
    if get_origin(kind) is tuple:
        read_item = _decoder(get_args(kind)[0] if get_args(kind)[-1] is ... else object)
        return lambda plain: tuple(map(read_item, plain))
    return (lambda plain: None) if kind is NoneType else (lambda plain: plain)


def _required(kind: Any) -> Any:
    """Returns X for `X | None`."""
    return get_args(kind)[0] if isinstance(kind, UnionType) else kind


def _remember(value: T, plain: object) -> T:
    if isinstance(value, Payload):
        object.__setattr__(value, "_received", plain)
    return value


def to_text(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, Mapping):
        return json.dumps(dict(value))
    return ",".join(value) if isinstance(value, tuple | list) else str(value)


def from_text(kind: Any, text: str) -> Any:
    kind = _required(kind)
    if kind is bool:
        return text == "yes"
    if Mapping in (kind, get_origin(kind)):
        return dict(json.loads(text))
    return tuple(text.split(",")) if tuple in (kind, get_origin(kind)) else kind(text)
