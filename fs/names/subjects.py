"""What can be looked up, and what a lookup returns (pure).

A *subject* is a string, and the *fact* about it is a tuple of strings. An empty fact means that the subject is unknown.
`fs/rules/table.py` describes the subjects about hosts. Those about users and groups have the form `KIND KEY`.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

Fact = tuple[str, ...]
_SHOWN_CHARS_MAX = 120


class IdentityKind(StrEnum):
    """The values are stored in the record of peers."""

    GROUPS = "groups"
    """The IDs of the groups of a user ID."""
    UID = "uid"
    """The ID of a user's NFSv4 name, such as `anna@example.org`."""
    GID = "gid"
    USER = "user"
    """The NFSv4 name of a user ID."""
    GROUP = "group"


_MEANINGS = {
    IdentityKind.GROUPS: "the groups of the user",
    IdentityKind.UID: "the user",
    IdentityKind.GID: "the group",
    IdentityKind.USER: "the name of the user",
    IdentityKind.GROUP: "the name of the group",
}


class LookupResult(NamedTuple):
    fact: Fact = ()
    failure: str = ""
    """Why the lookup failed. The fact then has only what the remaining sources know."""


def about_host(subject: str) -> bool:
    kind, blank, _ = subject.partition(" ")
    return not blank or kind not in _MEANINGS


def describe(subject: str) -> str:
    """A client may have chosen the text, so it is escaped."""
    kind, _, key = subject.partition(" ")
    if not about_host(subject):
        return f"{_MEANINGS[IdentityKind(kind)]} {key[:_SHOWN_CHARS_MAX]!a}"
    if not key:
        return f"the host {kind}"
    return f"the name of {key}" if kind == "*" else f"{key} in the netgroup {kind}"
