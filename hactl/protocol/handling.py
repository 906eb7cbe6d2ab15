"""Marks the methods of hactld that carry out requests, so that no table has to list them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, get_args, get_type_hints

from hactl.protocol.codec import DaemonRequest

Handler = Callable[[Any], Awaitable[object]]
"""It runs on the event loop, and returns the reply. It raises RequestRefused if nothing was changed, or else another
HaError or an OSError."""
M = TypeVar("M", bound=Callable[..., Awaitable[object]])
_marked: set[object] = set()


def handler(method: M) -> M:
    """The annotation of the parameter `request` says which requests the method carries out."""
    _marked.add(method)
    return method


def handlers_of(*parts: object) -> dict[type[DaemonRequest[object]], Handler]:
    found: dict[type[DaemonRequest[object]], Handler] = {}
    for part in parts:
        for name, method in vars(type(part)).items():
            if callable(method) and method in _marked:
                kind = get_type_hints(method)["request"]
                found |= dict.fromkeys(get_args(kind) or [kind], getattr(part, name))
    return found
