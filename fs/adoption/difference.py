"""One way in which an adopted volume will differ from the old server (pure)."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple


class AccessChange(StrEnum):
    """The kinds of differences that change what clients can reach, and therefore need the administrator's consent."""

    ADDRESSES = "addresses"
    EXPORTS = "exports"
    GROUPS = "groups"
    LINKS = "links"
    MOUNT_OPTIONS = "mount-options"
    SCOPE = "scope"
    SUBMOUNTS = "submounts"
    TRANSPORTS = "transports"


class Difference(NamedTuple):
    text: str
    change: AccessChange | None = None
