"""Data is taken as declared or refused, and the place of the first error is named."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Literal

import pytest

from fs.shared.decode import DecodeError, structure


class Colour(StrEnum):
    RED = "red"


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    number: int
    share: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Whole:
    parts: tuple[Part, ...]
    named: Mapping[str, Part]
    words: tuple[str, ...] = ()
    on: bool = False
    colour: Colour = Colour.RED
    way: Literal["in", "out"] = "in"


GOOD: dict[str, Any] = {"parts": [{"number": 1}, {"number": 2, "share": 1}], "named": {"a": {"number": 3}}}


def test_what_fits_becomes_the_value() -> None:
    expected = Whole(parts=(Part(number=1), Part(number=2, share=1.0)), named={"a": Part(number=3)})
    assert structure(Whole, GOOD) == expected


@pytest.mark.parametrize(
    ("change", "path", "problem"),
    [
        ({"parts": [{"number": 1}, {"number": "2"}]}, ("parts", "2", "number"), "'2' is not of type int"),
        ({"parts": [{"number": True}]}, ("parts", "1", "number"), "True is not of type int"),
        ({"parts": [{"number": -1}]}, ("parts", "1", "number"), "-1 is negative"),
        ({"parts": [{}]}, ("parts", "1", "number"), "is missing"),
        ({"parts": {"number": 1}}, ("parts",), "{'number': 1} is not of type list"),
        ({"named": {"a": {"number": 1, "size": 1}}}, ("named", "a", "size"), "unknown key"),
        ({"named": [1]}, ("named",), "[1] is not of type dict"),
        ({"words": "text"}, ("words",), "'text' is not of type list"),
        ({"on": 1}, ("on",), "1 is not of type bool"),
        ({"colour": "blue"}, ("colour",), "'blue' is not one of red"),
        ({"way": ["in"]}, ("way",), "['in'] is not one of in, out"),
    ],
)
def test_what_does_not_fit_is_named_with_its_place(change: dict[str, Any], path: tuple[str, ...], problem: str) -> None:
    with pytest.raises(DecodeError) as caught:
        structure(Whole, {**GOOD, **change})
    assert (caught.value.path, caught.value.problem) == (path, problem)


@pytest.mark.parametrize("other", [None, 1, "text", []])
def test_something_else_than_an_object_is_refused(other: object) -> None:
    with pytest.raises(DecodeError, match="is not of type dict"):
        structure(Whole, other)
