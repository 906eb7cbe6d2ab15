"""The settings of hactl.toml: the schema of nodewatch/config, joined with the descriptions in settings.toml."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

import tomlkit

from deploy.reference.text import load, require_described
from nodewatch.config.rules import REQUIRED, SECTIONS, heading
from nodewatch.config.timing import Timing


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    name: str
    meaning: str
    required: bool
    default: str
    """In TOML. Empty if the setting is required, or has no value unless it is set."""
    example: str
    allowed: str
    must_match: bool
    change: str
    """How a change takes effect."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Constraint:
    formula: str
    reason: str
    applies_to: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Section:
    name: str
    heading: str
    about: str
    required: bool
    settings: tuple[Setting, ...]
    constraints: tuple[Constraint, ...]


def sections() -> list[Section]:
    """In the order of settings.toml."""
    described = load("settings.toml")
    require_described("settings.toml", SECTIONS.keys() - {"timing_next"}, described["sections"])
    return [_section(name, entry, described["changes"]) for name, entry in described["sections"].items()]


def _section(name: str, entry: dict[str, Any], changes: dict[str, str]) -> Section:
    keys = [key for key in SECTIONS[name] if f"{name}.{key}" not in SECTIONS]
    require_described(f"settings.toml, {heading(name)}", keys, entry["settings"])
    return Section(
        name=name,
        heading=heading(name),
        about=entry["about"],
        required=entry.get("required", False),
        settings=tuple(_setting(name, key, entry | entry["settings"][key], changes) for key in keys),
        constraints=tuple(Constraint(**constraint) for constraint in entry.get("constraints", ())),
    )


def _setting(section: str, name: str, entry: dict[str, Any], changes: dict[str, str]) -> Setting:
    rule = SECTIONS[section][name]
    default = "" if rule.default in (REQUIRED, None, "") else _toml(rule.default)
    return Setting(
        name=name,
        meaning=entry["meaning"],
        required=rule.default is REQUIRED,
        default=default,
        example=entry.get("example", default),
        allowed="a number from {} to {}".format(*timing_range(name)) if section == "timing" else rule.wanted,
        must_match=entry["match"],
        change=changes[entry["change"]],
    )


def timing_range(name: str) -> tuple[int, int]:
    """The range is stated only in the message that rejects a value."""
    (message,) = Timing(**{name: -1}).violations()
    low, high = re.findall(r"\d+", message)[-2:]
    return int(low), int(high)


def _toml(value: Any) -> str:
    return "{}" if value == {} else tomlkit.item(list(value) if isinstance(value, tuple) else value).as_string()
