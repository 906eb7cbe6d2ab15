"""What each key of hactl.toml may say, one rule for each. Pure.

Rules that concern several values are with what they make: `cluster.py`, `options.py`.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from typing import Any
from urllib.parse import urlsplit

from nodewatch.config.cluster import BUILTIN, ENGINES, LINK_KINDS, MACVLAN, STORAGE_PAUSE_S
from nodewatch.config.options import LEVELS, OPTION, OURS, RESERVATION, Wrong, parse_window
from nodewatch.config.timing import LIVE_SETTINGS, Timing

DEFAULT_PORT = 7747
NUMBER_MAX = 4095
LINKS_MAX = 4
VERSION_MAX = 0xFFFFFFFF
REQUIRED: Any = object()

_NAME = r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?"
_NAME_WANTED = "1 to 63 of A-Z, a-z, 0-9, - . _, beginning and ending with a letter or digit"
_UUID = r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"
_DIGEST = r"[0-9a-f]{16}"
_WWID = r"[A-Za-z0-9][A-Za-z0-9._:+/ -]{0,127}"
_PATH = r"/[^\0]*"
_ADDRESS = "an IPv4 or IPv6 address, not a host name, and without a prefix length"


@dataclass(frozen=True, slots=True)
class Rule:
    """`read` gives the value that is kept, or raises ValueError or TypeError. `wanted`: what it must be, in words."""

    read: Callable[[Any], Any]
    wanted: str
    default: Any = REQUIRED
    """Without the key. REQUIRED: the key must be there."""


def text(pattern: str, wanted: str, default: Any = REQUIRED) -> Rule:
    return Rule(lambda value: _valid(value, re.fullmatch(pattern, value, re.DOTALL)), wanted, default)


def texts(
    pattern: str, wanted: str, default: Any = REQUIRED, *, least: int = 1, most: int = 1000, unique: bool = True
) -> Rule:
    def read(value: Any) -> Any:
        found = _each(value, lambda one: _valid(one, re.fullmatch(pattern, one)))
        return _valid(found, least <= len(found) <= most and (len(set(found)) == len(found) or not unique))

    return Rule(read, wanted, default)


def number(low: int, high: int, default: Any = REQUIRED) -> Rule:
    wanted = f"a number from {low} to {high}"
    return Rule(lambda value: _valid(value, type(value) is int and low <= value <= high), wanted, default)


def flag(default: bool = False) -> Rule:
    return Rule(lambda value: _valid(value, isinstance(value, bool)), "true or false", default)


def _valid(value: Any, good: object) -> Any:
    if not good:
        raise ValueError(value)
    return value


def _each(value: Any, read: Callable[[Any], Any]) -> tuple[Any, ...]:
    return tuple(read(one) for one in _valid(value, isinstance(value, list)))


def _table(value: Any) -> Any:
    return _valid(value, isinstance(value, dict))


def _address(value: Any) -> str:
    address = ipaddress.ip_address(_valid(value, isinstance(value, str)))
    return str(_valid(address, not (address.is_unspecified or address.is_multicast)))


def _addresses(value: Any) -> tuple[str, ...]:
    found = _each(value, _address)
    return tuple(_valid(found, 1 <= len(found) <= LINKS_MAX))


def split_endpoint(text: str) -> tuple[str | None, int]:
    """Splits `ADDRESS:PORT`, `[ADDRESS]:PORT` or `:PORT`. Raises ValueError."""
    parts = urlsplit(f"//{text}")
    if parts.netloc != text or parts.username is not None or not parts.port:
        raise ValueError(text)
    return parts.hostname, parts.port


def _endpoint(value: Any) -> Any:
    address, _ = split_endpoint(_valid(value, isinstance(value, str)))
    return _valid(value, address is None or ipaddress.ip_address(address))


_AGENT = {
    "agent": text(r"fence_[a-z0-9_]{1,40}", "a program of the fence-agents package, such as fence_ipmilan"),
    "options": Rule(_table, 'a table, such as { ip = "10.0.0.1", lanplus = 1 }', {}),
    "secret_file": text(f"{_PATH}|", "an absolute path", ""),
    "secret_option": text(
        f"(?!({'|'.join(OURS)})$){OPTION.pattern}", "the name of the agent's option, such as password", "password"
    ),
    "timeout_s": number(1, 600, 60),
}
SECTIONS: Mapping[str, Mapping[str, Rule]] = {
    "cluster": {
        "name": text(_NAME, _NAME_WANTED),
        "uuid": text(_UUID, "a uuid in lower case, as `uuidgen` prints it"),
        "key_file": text(_PATH, "an absolute path"),
        "this": text(_NAME, "the name of a [[node]]", None),
        "version": number(1, VERSION_MAX, 1),
        "previous": text(_DIGEST, "16 hex digits, as hactl wrote them", ""),
        "keys": texts(
            _DIGEST, 'one or two ids of 16 hex digits each, as in keys = ["0123456789abcdef"]', (), least=0, most=2
        ),
        "engine": text("|".join(ENGINES), f"one of {', '.join(ENGINES)}", BUILTIN),
        "floating_ip_link": text("|".join(LINK_KINDS), " or ".join(LINK_KINDS), MACVLAN),
        "storage_pause_s": number(0, 3600, STORAGE_PAUSE_S),
    },
    "node": {
        "name": text(_NAME, _NAME_WANTED),
        "number": number(1, NUMBER_MAX),
        "address": Rule(_address, _ADDRESS, None),
        "addresses": Rule(_addresses, f"a list of 1 to {LINKS_MAX}, one for each heartbeat link: {_ADDRESS}", None),
        "votes_only": flag(),
        "voter": flag(True),
        "domain": text(_NAME, _NAME_WANTED, ""),
    },
    "timing": {entry.name: number(0, 10_000_000, entry.default) for entry in fields(Timing)},
    "timing_next": {name: number(0, 10_000_000, None) for name in LIVE_SETTINGS},
    "network": {"port": number(1, 65535, DEFAULT_PORT)},
    "metrics": {"listen": Rule(_endpoint, '":PORT" (the node\'s own address) or "ADDRESS:PORT"', None)},
    "witness": {
        "wwids": texts(_WWID, 'a list of distinct WWIDs, as `hactl check DEVICE` shows them: wwids = ["naa.…"]')
    },
    "watchdog": {"device": text(_PATH, "an absolute path, such as /dev/watchdog0")},
    "fencing": {
        "levels": texts(
            "|".join(LEVELS),
            f"a list of distinct levels from {', '.join(LEVELS)}, in the order in which to try them",
            (RESERVATION,),
        ),
        "agent": Rule(lambda value: value, "written as [[fencing.agent]]", []),
        "client": Rule(lambda value: value, "written as [[fencing.client]]", []),
        "distrust": texts(_NAME, "a list of volume names", (), least=0, unique=False),
    },
    "exercise": {
        "window": Rule(
            parse_window,
            'days and times, such as "Sun 03:00-04:00", "Mon,Thu 22:30-00:30" or "daily 02:00-02:20"',
        ),
        "zone": text(r"[A-Za-z0-9_+-]+(/[A-Za-z0-9_+-]+)*", "a time zone, such as Europe/Berlin or UTC", "UTC"),
        "swap": flag(),
        "read_mb": number(0, 65_536, 64),
        "slow_ms": number(10, 60_000, 5000),
    },
    "fencing.agent": {"node": text(_NAME, "the name of a [[node]]"), **_AGENT},
    "fencing.client": {"address": Rule(_address, _ADDRESS), **_AGENT},
}


def heading(section: str) -> str:
    return f"[[{section}]]" if section in ("node", "fencing.agent", "fencing.client") else f"[{section}]"


def read_table(section: str, table: Any, index: int = 0) -> dict[str, Any]:
    """All values of a section, those that are not in it by default. Raises Wrong for the first that breaks a rule."""
    if not isinstance(table, dict):
        raise Wrong(section, None, "this is not a section", f"write it as {heading(section)}")
    rules = SECTIONS[section]
    for key in table:
        if key not in rules:
            known = f"valid keys in {heading(section)} are {', '.join(rules)}"
            raise Wrong(section, key, "unknown key", known, index=index)
    return {key: _read(section, index, key, rule, table) for key, rule in rules.items()}


def _read(section: str, index: int, key: str, rule: Rule, table: Mapping[str, Any]) -> Any:
    if key not in table:
        if rule.default is REQUIRED:
            raise Wrong(section, key, "is missing", f"set it to {rule.wanted}", index=index)
        return rule.default
    try:
        return rule.read(table[key])
    except (ValueError, TypeError, AttributeError):
        value, action = table[key], f"it must be {rule.wanted}"
        if isinstance(value, str) and rule.wanted.startswith(("a number", "true or false")):
            action += ", without quotes"
        raise Wrong(section, key, f"{value!r:.200} is not valid", action, index=index) from None


def read_tables(section: str, tables: Any) -> list[dict[str, Any]]:
    """The same of a section that may be there several times."""
    if not isinstance(tables, list):
        raise Wrong(section, None, "this is not a section", f"write it as {heading(section)}")
    return [read_table(section, table, index) for index, table in enumerate(tables)]
