"""The settings that `hactl config set` changes besides the timing, and their places in hactl.toml. Pure.

A name is SECTION.KEY. A section that occurs several times also needs its host, as in `node.n1.domain`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, NamedTuple

import tomlkit

from hactl.errors import ConfigFileError
from nodewatch.config.rules import SECTIONS
from nodewatch.config.text import BadText, tables

_HOST_KEYS = {"fencing.agent": "node", "fencing.client": "address", "node": "name"}
_AGENT_KEYS = ("", *(key for key in SECTIONS["fencing.agent"] if key != "node"))
EDITABLE = {
    "fencing.agent": _AGENT_KEYS,
    "fencing.client": _AGENT_KEYS,
    "fencing": ("levels", "distrust"),
    "cluster": ("storage_pause_s", "floating_ip_link"),
    "node": ("domain",),
    "metrics": ("", "listen"),
    "exercise": ("", *SECTIONS["exercise"]),
}
"""The empty key stands for the whole section, which can only be removed."""


class SettingPlace(NamedTuple):
    section: str
    host: str
    key: str


def place_of(name: str) -> SettingPlace:
    """Raises ConfigFileError."""
    for section, keys in EDITABLE.items():
        if f"{name}.".startswith(f"{section}."):
            rest = name[len(section) + 1 :]
            host, _, key = rest.rpartition(".")
            place = SettingPlace(section, host, key) if key in SECTIONS[section] else SettingPlace(section, rest, "")
            if place.key in keys and bool(place.host) == (section in _HOST_KEYS):
                return place
    raise ConfigFileError(f"{name!r} cannot be set while the cluster runs; `hactl config set --help` lists what can")


def as_json(name: str, text: str) -> str:
    """Accepts TOML, a string without quotes, and a list without brackets. An empty text removes the setting."""
    section, _, key = place_of(name)
    if not text:
        return "null"
    if not key:
        raise ConfigFileError(f"{name!r} lacks its key; the keys are {', '.join(filter(None, EDITABLE[section]))}")
    try:
        spellings = [value for parsed in [tables(f"value = {text}")] if len(parsed) == 1 for value in parsed.values()]
    except BadText:
        spellings = []
    rule = SECTIONS[section][key]
    for value in (*spellings, text, [word.strip() for word in text.split(",")]) if text.isprintable() else ():
        try:
            rule.read(value)
            return json.dumps(value)
        except (ValueError, TypeError, AttributeError):
            continue
    raise ConfigFileError(f"{name}: {text!r:.200} is not valid; it must be {rule.wanted}")


def edit_settings(document: Any, settings: Mapping[str, str]) -> None:
    """Raises ConfigFileError or ValueError. The parser must check the result."""
    for name, text in settings.items():
        (section, host, key), value = place_of(name), json.loads(text)
        outer, _, inner = section.rpartition(".")
        parent = document.get(outer, {}) if outer else document
        rows = parent.get(inner, []) if host else []
        index = next((index for index, row in enumerate(rows) if row.get(_HOST_KEYS[section]) == host), None)
        table = parent.get(inner) if not host else None if index is None else rows[index]
        if section == "node" and table is None:
            raise ConfigFileError(f"there is no node {host!r}")
        if value is not None:
            (_new_table(document, section, host) if table is None else table)[key] = _item(value)
        elif table is not None and key:
            table.pop(key, None)
        elif index is not None and len(rows) > 1:
            del rows[index]
        elif table is not None:
            del parent[inner]


def _new_table(document: Any, section: str, host: str) -> Any:
    outer, _, inner = section.partition(".")
    if outer not in document:
        document[outer] = tomlkit.table()
    if not host:
        return document[outer]
    if not document[outer].get(inner):
        document[outer][inner] = tomlkit.aot()
    document[outer][inner].append({_HOST_KEYS[section]: host})
    return document[outer][inner][-1]


def _item(value: object) -> object:
    if not isinstance(value, dict):
        return value
    table = tomlkit.inline_table()
    table.update(value)
    return table
