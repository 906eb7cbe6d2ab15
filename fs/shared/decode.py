"""Dataclasses from what JSON or TOML gave: strict, and an error names the place.

cattrs builds them. By itself it converts (to it "12" is an int) and ignores what it does not know; here a value has the
declared type or is refused, and so are a key that no field has (except for `FromAnyRelease`) and a number below zero.
A dataclass with another form in JSON has a class method `from_record`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import is_dataclass
from enum import StrEnum
from functools import cache
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Literal, TypeVar, get_args, get_origin

if TYPE_CHECKING:
    from cattrs import Converter

T = TypeVar("T")
Hook = Callable[[Any, Any], Any]
_PLACE = re.compile(r" @ (attribute|index|key) (?P<place>.*)$")
"""How cattrs notes where an error came up."""


class FromAnyRelease:
    """Base of what nodes send each other: a newer release may send fields that this one does not know. They are
    ignored, and a field that an older release does not send has a default."""

    __slots__ = ()


class DecodeError(ValueError):
    """`path`: the keys, and places in lists (from 1), that lead to what is wrong."""

    def __init__(self, path: tuple[str, ...], problem: str) -> None:
        super().__init__(": ".join([*path, problem]))
        self.path = path
        self.problem = problem


def structure(kind: type[T], plain: object) -> T:
    """Raises DecodeError for the first thing that is wrong."""
    try:
        return converter().structure(plain, kind)
    except Exception as error:
        raise DecodeError(*_first(error)) from None


def _first(error: BaseException) -> tuple[tuple[str, ...], str]:
    """Path and problem of the first error in a tree of them."""
    from cattrs.errors import ForbiddenExtraKeysError

    path: list[str] = []
    while True:
        for note in reversed(getattr(error, "__notes__", ())):
            if found := _PLACE.search(note):
                path.append(str(int(found["place"]) + 1) if found[1] == "index" else found["place"].strip("'"))
        if not isinstance(error, BaseExceptionGroup):
            break
        error = error.exceptions[0]
    if isinstance(error, KeyError):
        return tuple(path), "is missing"
    if isinstance(error, ForbiddenExtraKeysError):
        return (*path, min(error.extra_fields)), "unknown key"
    return tuple(path), str(error)


def _of(kind: type, value: Any) -> Any:
    if type(value) is not kind:
        raise ValueError(f"{value!r} is not of type {kind.__name__}")
    return value


def _number(value: Any, kind: type) -> Any:
    if kind is float and type(value) is int:
        value = float(value)
    if _of(kind, value) < 0:
        raise ValueError(f"{value!r} is negative")
    return value


def _one_of(allowed: tuple[Any, ...], value: Any) -> Any:
    if value not in allowed:
        raise ValueError(f"{value!r} is not one of {', '.join(allowed)}")
    return value


def _sequence(kind: Any) -> Hook:
    item, *others = get_args(kind)
    items: Any = GenericAlias(list, (item,))
    size = None if others == [...] else 1 + len(others)

    def read(value: Any, _: Any) -> Any:
        # A text is a sequence, too, and cattrs would take it for one.
        found = tuple(converter().structure(value if isinstance(value, tuple) else _of(list, value), items))
        if size not in (None, len(found)):
            raise ValueError(f"{value!r} does not have {size} items")
        return found

    return read


def _fields(kind: Any) -> Hook:
    from cattrs.gen import make_dict_structure_fn

    if hasattr(kind, "from_record"):
        return lambda value, _: kind.from_record(value)
    build = make_dict_structure_fn(kind, converter(), _cattrs_forbid_extra_keys=not issubclass(kind, FromAnyRelease))
    return lambda value, _: build(_of(dict, value), kind)


def _entries(kind: Any) -> Hook:
    from cattrs.gen import make_mapping_structure_fn

    build = make_mapping_structure_fn(kind, converter())
    return lambda value, _: build(_of(dict, value), kind)


def _made_of(*origins: object) -> Callable[[Any], bool]:
    """Is it one of these with types in brackets?"""
    return lambda kind: get_origin(kind) in origins


@cache
def converter() -> Converter:
    """Importing cattrs takes half as long as `hactl status`, and many commands use only the names of this module."""
    from cattrs import Converter

    made = Converter()
    made.register_structure_hook_factory(is_dataclass, _fields)
    made.register_structure_hook_factory(_made_of(dict, Mapping), _entries)
    made.register_structure_hook_factory(_made_of(tuple), _sequence)
    made.register_structure_hook_func(_made_of(Literal), lambda value, kind: _one_of(get_args(kind), value))
    made.register_structure_hook_func(lambda kind: kind is object, lambda value, _: value)
    made.register_structure_hook(StrEnum, lambda value, kind: kind(_one_of(tuple(kind), value)))
    made.register_structure_hook(str, lambda value, kind: _of(kind, value))
    made.register_structure_hook(bool, lambda value, kind: _of(kind, value))
    made.register_structure_hook(int, _number)
    made.register_structure_hook(float, _number)
    return made
