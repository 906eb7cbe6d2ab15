"""Shortcuts with which the shipped code computes the same results in less CPU time.

A frozen dataclass calls `object.__setattr__` for each field, and `dataclasses.replace` examines each field at each
call. Together they cost a fifth of a simulation. The classes need not be frozen here, because mypy checks that nobody
assigns to them.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import sys
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any

from nodewatch.wire.heartbeat import decode_status

PACKAGES = ("fencing.", "nodewatch.", "fs.", "hactl.", "tests.sim.")


@contextlib.contextmanager
def shortcuts() -> Iterator[None]:
    """Applies to the modules that are already imported."""
    modules = [module for name, module in list(sys.modules.items()) if name.startswith(PACKAGES) and name != __name__]
    changes = [change for module in modules for change in _changes(module)]
    originals = [(owner, name, vars(owner)[name]) for owner, name, _ in changes]
    for change in changes:
        setattr(*change)
    try:
        yield
    finally:
        for original in originals:
            setattr(*original)


@functools.cache
def _changes(module: ModuleType) -> list[tuple[object, str, object]]:
    changes: list[tuple[object, str, object]] = []
    for name, value in vars(module).items():
        changes += [(module, name, stand_in) for shipped, stand_in in _STAND_INS if value is shipped]
        if isinstance(value, type) and value.__module__ == module.__name__ and _is_frozen(value):
            changes.append((value, "__init__", _plain_init(value)))
            changes += [(value, method, getattr(object, method)) for method in ("__setattr__", "__delattr__")]
    return changes


def _is_frozen(kind: type) -> bool:
    options = vars(kind).get("__dataclass_params__")
    return options is not None and options.frozen and options.init


def _plain_init(kind: type) -> Callable[..., None]:
    """Returns the `__init__` that the class would have if it were not frozen."""
    options = ("default", "default_factory", "init", "kw_only")
    fields = [
        (field.name, Any, dataclasses.field(**{option: getattr(field, option) for option in options}))
        for field in dataclasses.fields(kind)
    ]
    namespace = {"__doc__": "Twin", **({"__post_init__": None} if hasattr(kind, "__post_init__") else {})}
    return dataclasses.make_dataclass("Twin", fields, namespace=namespace, slots=True, eq=False, repr=False).__init__


def replace(value: Any, /, **changes: Any) -> Any:
    return _replacer(type(value))(value, changes)


@functools.cache
def _replacer(kind: type) -> Callable[[Any, dict[str, Any]], Any]:
    """Generates code that copies the slots. A class with other state is left to `dataclasses.replace`."""
    fields = dataclasses.fields(kind)
    if kind.__dictoffset__ or kind.__setattr__ is not object.__setattr__ or not all(field.init for field in fields):
        return lambda value, changes: dataclasses.replace(value, **changes)
    lines = [
        "def replace(value, changes):",
        "copy = new(kind)",
        *(f"copy.{field.name} = value.{field.name}" for field in fields),
        "for name in changes: setattr(copy, name, changes[name])",
        "copy.__post_init__()" if hasattr(kind, "__post_init__") else "",
        "return copy",
    ]
    scope = {"new": object.__new__, "kind": kind}
    exec("\n    ".join(lines), scope)
    return scope["replace"]


_STAND_INS = (
    (dataclasses.replace, replace),
    # The checker and every receiver decode the same heartbeat, and the result is immutable.
    (decode_status, functools.lru_cache(maxsize=64)(decode_status)),
)
