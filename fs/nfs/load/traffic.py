"""What the kernel has counted for each client of one NFS server (pure).

nfsd counts the bytes of each entry in its cache of exports, and hactld gives every client address its own entries. It
counts requests only for the whole server, so the segments of each TCP connection stand in for those of a client.
Sources: `svc_export_show` in fs/nfsd/export.c, and include/uapi/linux/tcp.h, of Linux 6.1 and 6.12.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple

from fs.kernel.words import unquote
from fs.nfs.load.requests import Segments

_ENTRY = re.compile(r"^(\S+)\tclient@(\S+)\t(\d+)\n\tfh_stale: \d+\n\tio_read: (\d+)\n\tio_write: (\d+)", re.MULTILINE)


class ExportBytes(NamedTuple):
    """The file data of one client in one export. A flush of the cache starts a new entry."""

    export: str
    """It is empty for a directory that only leads to exports."""
    since_s: int
    """When the entry was made, by the monotonic clock."""
    read: int
    written: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TrafficCounters:
    at_s: float
    """When the reading began, by the monotonic clock."""
    entries: Mapping[tuple[str, str], ExportBytes]
    """By the client's address and the local path."""
    connections: Mapping[bytes, Segments]
    requests: int | None
    """It is None if the kernel counts only for the whole host."""
    disk: Mapping[str, tuple[int, float]]
    """As in `NfsLoad`."""
    names: Mapping[str, str]
    """The host names that NFSv4 clients have sent, by address."""


def parse_entries(text: str, export_at: Callable[[str], str]) -> dict[tuple[str, str], ExportBytes]:
    """Parses `export_stats`. `findall` would keep the event loop waiting until it has scanned the whole text."""
    export = cache(lambda path: export_at(unquote(path)))
    rows = (found.groups() for found in _ENTRY.finditer(text))
    return {(address, path): ExportBytes(export(path), *map(int, numbers)) for path, address, *numbers in rows}
