"""Encodes and decodes the messages.

`decode` takes what an authenticated member sent, which may still be faulty or of another version: it returns a whole
value or raises MessageError. Nodes of two releases understand each other: a field that is added later has a default.
"""

from __future__ import annotations

from typing import Any, get_args

from fs.shared.decode import DecodeError, structure
from hactl.cluster.messages.release_0_5 import for_0_5, from_0_5
from hactl.cluster.messages.reports import (
    Assign,
    Report,
    Update,
    UpdateWanted,
)
from hactl.cluster.messages.requests import (
    ChangeDetails,
    ChangeProposal,
    ChangeQuery,
    HistoryQuery,
    NodeReply,
    NodeRequest,
    Rescan,
    TakeoverFinished,
)
from hactl.config.directives import Directive


class MessageError(ValueError):
    """A message that cannot be understood: it is logged and dropped, and nothing changes."""



Message = (
    Report
    | Assign
    | Update
    | UpdateWanted
    | NodeRequest
    | NodeReply
    | Rescan
    | TakeoverFinished
    | HistoryQuery
    | ChangeProposal
    | ChangeDetails
    | ChangeQuery
)
_REQUIRED = {"Report": {"base", "unfit", "volumes"}, "Assign": {"base", "volumes", "fenced"}}
"""Every release sends these fields, and their defaults would be a statement. Other fields with a default may be
missing."""
_KINDS: dict[str, type[Message]] = {kind.__name__: kind for kind in get_args(Message)}


def encode(message: Message, *, is_upgraded: bool = False) -> dict[str, Any]:
    """The JSON object for a message, which `decode` reads. `is_upgraded` says that its receiver has this release."""
    kind, body = type(message).__name__, _plain(message)
    if not is_upgraded:
        kind, body = for_0_5(kind, body)
    return {"kind": kind, **body}


def _plain(value: Any) -> Any:
    """As `dataclasses.asdict`, which copies every string of every volume and takes three times as long. It omits
    each optional field that is None."""
    if isinstance(value, Directive):
        return value.record()
    if (fields := getattr(type(value), "__dataclass_fields__", None)) is not None:
        parts = ((name, getattr(value, name), field.default) for name, field in fields.items())
        return {name: _plain(part) for name, part, default in parts if part is not None or default is not None}
    if isinstance(value, dict):
        return {key: _plain(each) for key, each in value.items()}
    return tuple(map(_plain, value)) if isinstance(value, tuple) else value


def decode(body: object) -> Message:
    """The message in a received JSON object. Raises MessageError for anything else."""
    if not isinstance(body, dict):
        raise MessageError("a message must be an object")
    fields = dict(body)
    name = str(fields.pop("kind", None))
    try:
        name, fields = from_0_5(name, fields)
    except (AttributeError, KeyError, TypeError, ValueError) as wrong:
        raise MessageError(f"{name}: {wrong!r}") from wrong
    kind = _KINDS.get(name)
    if kind is None:
        raise MessageError(f"unknown kind of message {name!r}")
    if missing := _REQUIRED.get(name, set()) - fields.keys():
        raise MessageError(f"{name}: {min(missing)}: is missing")
    try:
        return structure(kind, fields)
    except DecodeError as wrong:
        raise MessageError(f"{name}: {wrong}") from wrong
