"""The JSON output: the fields and types of the dataclasses that commands print, with the meanings in json.toml."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass
from enum import Enum
from pkgutil import resolve_name
from types import NoneType, UnionType
from typing import Any, get_args, get_origin, get_type_hints

import click

from deploy.reference.commands import PROGRAMS, walk
from deploy.reference.text import document, load, require_described, table, wrap
from fencing.preflight.promises import Finding, Verdict
from fencing.settings import ServingSettings
from hactl.cli.changes import JSON_HELP, ChangeResult
from hactl.cli.show.problems import StatusSummary
from hactl.protocol.history import HistoryEntry, TimedStep
from hactl.protocol.placement import Succession
from hactl.protocol.status import WatchedStatus
from hactl.storage_checks.preflight import DeviceReport

SCALARS = {str: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null", object: "any"}
ADDED_FIELDS: Mapping[type, Mapping[str, Any]] = {
    Succession: {"last_takeover": HistoryEntry | None},
    ChangeResult: {"would_change": bool},
    Finding: {"says": str},
    HistoryEntry: {"why": str},
    TimedStep: {"after_ms": int, "took_ms": int},
    WatchedStatus: {"summary": StatusSummary},
}
"""Fields that a command adds to the dataclass before it prints it."""


@dataclass
class PreflightReport:
    """`hactl preflight` builds this object as a dictionary."""

    schema: int
    verdict: Verdict
    devices: Sequence[DeviceReport]


class Objects:
    """Names types, and remembers each dataclass that it meets."""

    def __init__(self, described: Mapping[str, Any]) -> None:
        self._described = described
        self._found: list[type] = []

    def name(self, kind: Any) -> str:
        origin, args = get_origin(kind), get_args(kind)
        if origin is UnionType:
            return " or ".join(map(self.name, args))
        if origin in (tuple, list, Sequence):
            return f"array of {self.name(args[0])}"
        if origin in (Mapping, dict):
            return f"map of {self.name(args[1])}"
        if issubclass(kind, Enum):
            return "string: " + ", ".join(f"`{member.value}`" for member in kind)
        if not is_dataclass(kind):
            return SCALARS[kind]
        assert isinstance(kind, type)
        if kind not in self._found:
            self._found.append(kind)
        title = self._described.get(kind.__name__, {}).get("TITLE", kind.__name__)
        return f"[{title}](#{title.lower().replace(' ', '-')})"

    def sections(self) -> Iterator[str]:
        """Describes all dataclasses that were named, and those that they contain, in the order of json.toml."""
        own = {}
        for kind in self._found:  # The list grows during the loop.
            own[kind.__name__] = {name: self.name(hint) for name, hint in _own_fields(kind).items()}
        require_described("json.toml", own, self._described)
        for name, entry in self._described.items():
            meanings = {key: text for key, text in entry.items() if key not in ("TITLE", "ABOUT") and text}
            require_described(f"json.toml, {name}", own[name], meanings)
            yield f"## {entry['TITLE']}"
            if "ABOUT" in entry:
                yield wrap(entry["ABOUT"])
            rows = [(f"`{field}`", kind, meanings[field]) for field, kind in own[name].items()]
            yield table(["Field", "Type", "Meaning"], rows)


def _own_fields(kind: Any) -> dict[str, Any]:
    """Returns the type of each field by its JSON name, without those that the section of a base class describes."""
    hints = get_type_hints(kind)
    own = {*kind.__annotations__, *(ServingSettings.__annotations__ if issubclass(kind, ServingSettings) else ())}
    names = [field.name for field in fields(kind) if field.name in own]
    return {name.removesuffix("_"): hints[name] for name in names} | dict(ADDED_FIELDS.get(kind, {}))


def _prints_json(command: click.Command, described_as: str = "") -> bool:
    options = (param for param in command.params if isinstance(param, click.Option) and "--json" in param.opts)
    return any(described_as in (option.help or "") for option in options)


def page() -> str:
    described = load("json.toml")
    printing = [path for path, command in walk("hactl", PROGRAMS["hactl"]) if _prints_json(command)]
    changing = [path for path, command in walk("hactl", PROGRAMS["hactl"]) if _prints_json(command, JSON_HELP)]
    described["commands"] |= dict.fromkeys(changing, "hactl.cli.changes:ChangeResult")
    require_described("json.toml, commands", printing, described["commands"])
    objects = Objects(described["objects"])
    rows = []
    for path in printing:
        before, _, kind = described["commands"][path].rpartition(" ")
        rows.append((f"`{path}`", f"{before} {objects.name(resolve_name(kind))}"))
    blocks = [*map(wrap, described["introduction"]), table(["Command", "Output with `--json`"], rows)]
    return document("JSON output", [*blocks, *objects.sections()])
