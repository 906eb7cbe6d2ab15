"""All that a parser can ask of the privileged process that started it (pure).

A parser reads packets of any host, so its questions are not trusted either. Each is a line of JSON with a serial
number, the name of its class and its fields. The answer is a line with that number and, unless it failed, a value.
During an upgrade, hactld may start the hactl-mountd of the next release, so MOUNT's questions must stay compatible.
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from fs.nfs.v3.monitored import COOKIE_BYTES
from fs.nfs.v3.wire.rpc import GROUPS_MAX, TEXT_BYTES_MAX
from fs.rules.access import Credential

LINE_BYTES_MAX = 8 * TEXT_BYTES_MAX
"""JSON needs up to six bytes for each byte of a path."""


class MountPath(NamedTuple):
    """The answer is a `MountAnswer`."""

    path: str
    host: str
    port: int
    user: Credential | None


class MountAnswer(NamedTuple):
    status: int
    handle: str = ""
    """In hexadecimal."""
    flavors: tuple[int, ...] = ()


class ListExports(NamedTuple):
    """The answer has each exported path with its clients."""


class MonitorHost(NamedTuple):
    """The answer is whether the host is on the disk, and the state number for lockd."""

    host: str
    cookie: str
    """In hexadecimal."""


class UnmonitorHost(NamedTuple):
    host: str


class LockdStopped(NamedTuple):
    """lockd has unregistered its ports."""


class FindCookie(NamedTuple):
    """The answer is the host's cookie in hexadecimal, or "" if lockd does not monitor it."""

    host: str


class AwaitNotices(NamedTuple):
    """The answer comes when the hosts that must be told to reclaim have changed, and lists them."""


class NoticeAcknowledged(NamedTuple):
    host: str


_MonitorQuestion = MonitorHost | UnmonitorHost | LockdStopped | FindCookie | AwaitNotices | NoticeAcknowledged
Question = MountPath | ListExports | _MonitorQuestion


class InvalidQuestion(ValueError):
    """The parser is broken, or an attacker controls it."""


def encode(serial: int, question: Question) -> bytes:
    return json.dumps([serial, type(question).__name__, *question]).encode() + b"\n"


def decode(line: bytes, allowed: Iterable[type[Question]]) -> tuple[int, Question]:
    """Returns the serial number and a question of an allowed class, with every field checked."""
    try:
        serial, name, *values = json.loads(line)
        kind = {kind.__name__: kind for kind in allowed}[name]
        fields = (_CHECKS[field](value) for field, value in zip(kind._fields, values, strict=True))
        return _number(serial, 64), kind(*fields)
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise InvalidQuestion(f"invalid question {line[:200]!r}") from error


def _number(value: object, bits: int = 32) -> int:
    if type(value) is not int or not 0 <= value < 1 << bits:
        raise ValueError("not a number in range")
    return value


def _matching(pattern: str, value: object) -> str:
    if not isinstance(value, str) or not re.fullmatch(pattern, value):
        raise ValueError("not a text of the expected form")
    return value


def _host(value: object) -> str:
    """`ipaddress` alone would accept any text as the zone of an IPv6 address."""
    address = _matching(r"[0-9a-f.:]+(%[0-9]{1,10})?", value)
    ipaddress.ip_address(address)
    return address


def _path(value: object) -> str:
    if not isinstance(value, str) or len(value.encode("utf-8", "surrogateescape")) > TEXT_BYTES_MAX:
        raise ValueError("not a path")
    return value


def _user(value: Any) -> Credential | None:
    if value is None:
        return None
    uid, gid, groups = value
    if not isinstance(groups, list) or len(groups) > GROUPS_MAX:
        raise ValueError("not a list of groups")
    return Credential(_number(uid), _number(gid), tuple(map(_number, groups)))


_CHECKS: dict[str, Callable[[object], Any]] = {
    "cookie": lambda value: _matching(f"[0-9a-f]{{{2 * COOKIE_BYTES}}}", value),
    "host": _host,
    "path": _path,
    "port": lambda value: _number(value, 16),
    "user": _user,
}
