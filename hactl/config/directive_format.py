"""The form in which a directive is stored and sent: one flat record, which release 0.5.0 has fixed. Pure.

The record has a field of its own for some fields of values, and the JSON of all others in `details`. A field of a value
class that has one of these names must therefore have the same type and default. Fields with their default are omitted.

Of two directives for one subject, the one with the greater record wins. All nodes must agree on that, so the order of
the fields never changes, and a record survives the conversion unchanged, whether its subject is known or not.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from fs.shared.decode import structure

_DEFAULTS: Mapping[str, Any] = {
    "term": 0, "number": 0, "on": False, "by": "", "until_unix_ms": 0, "power": False, "boot": "", "generation": 0,
    "life": 0, "wanted": "", "source": "", "target": "", "cause": "", "done": False, "label_seq": 0, "unhurried": False,
    "host": 0, "address": "", "network": "", "leg": False, "details": "", "lasts_ms": 0, "spent_ms": 0,
}  # fmt: skip
ENVELOPE = ("term", "number", "on", "by", "done", "until_unix_ms", "lasts_ms", "spent_ms")
VALUE_FIELDS = {name: default for name, default in _DEFAULTS.items() if name not in ENVELOPE}


def rank(record: Mapping[str, Any]) -> tuple[Any, ...]:
    return tuple(record.get(name, default) for name, default in _DEFAULTS.items())


def checked(record: object) -> dict[str, Any]:
    """Returns the known fields of a record that was read or received. Raises DecodeError."""
    fields = structure(dict[str, object], record)
    return {name: structure(type(_DEFAULTS[name]), each) for name, each in fields.items() if name in _DEFAULTS}


def fields_of(value: str) -> dict[str, Any]:
    """Returns the fields of the record that hold this value."""
    rest = json.loads(value or "{}")
    own = {name: rest.pop(name) for name in VALUE_FIELDS if name in rest}
    return {name: each for name, each in ({"details": json.dumps(rest) if rest else ""} | own).items() if each}


def value_of(record: Mapping[str, Any]) -> str:
    """Reverses `fields_of`. Details that would change on the way back stay a text, which no value class reads."""
    fields = {name: record[name] for name in VALUE_FIELDS if record.get(name)}
    with suppress(KeyError, TypeError, ValueError, RecursionError):
        own = dict(fields)
        details = json.loads(own.pop("details"))
        if fields_of(value := json.dumps(own | details)) == fields:
            return value
    return json.dumps(fields) if fields else ""
