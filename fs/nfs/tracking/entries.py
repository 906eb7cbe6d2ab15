"""Reads the files `info` and `states` that nfsd has for each client in `clients/` (pure)."""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import Enum
from urllib.parse import urlsplit

_LINUX = b"Linux NFSv4."
_STATE = re.compile(r"^- \S+: \{ type: (.*)", re.MULTILINE)
_PLAIN_OPEN = re.compile(r"open, access: .., deny: --[,\s]")
_WRITE_OPEN = re.compile(r': \{ type: open, access: .w, deny: --, superblock: "\w+:\w+:([0-9]{1,19})"')


@dataclass(frozen=True)
class ClientInfo:
    """`address` is the one from which the client first introduced itself. `status` is the kernel's word."""

    entry: str
    name: bytes
    address: str
    status: str
    version: str
    silent_s: int | None
    """Whole seconds since the client last had no request running. None if the kernel does not tell."""
    client_id: int = 0

    @property
    def linux(self) -> bool:
        return self.name.startswith(_LINUX)

    @property
    def sessionless(self) -> bool:
        return self.version == "4.0"


def parse_info(entry: str, info: str) -> ClientInfo:
    """Raises ValueError if `info` has no name."""
    fields = {key.strip(): value.strip() for key, _, value in (line.partition(":") for line in info.splitlines())}
    if "name" not in fields:
        raise ValueError(f"a client's info has no name: {info!r}")
    silent_s = fields.get("seconds from last renew", "")
    address = urlsplit("//" + fields.get("address", "").strip('"')).hostname or ""
    return ClientInfo(
        entry=entry,
        name=_unescape(fields["name"]),
        address=address.partition("%")[0],
        status=fields.get("status", ""),
        version=f"4.{fields.get('minor version', '?')}",
        silent_s=int(silent_s) if silent_s.isdecimal() else None,
        client_id=int(fields.get("clientid", "0"), 16),
    )


def _unescape(quoted: str) -> bytes:
    """nfsd writes quotes, backslashes and all bytes that are not printable ASCII as `\\xNN` (seq_quote_mem)."""
    escaped = quoted.removeprefix('"').removesuffix('"').encode()
    return re.sub(rb"\\x([0-9a-fA-F]{2})", lambda found: bytes([int(found[1], 16)]), escaped)


class Holding(Enum):
    NOTHING = "nothing"
    OPENS = "opens"
    """Only open files without a share reservation."""
    UNWRITABLE_OPENS = "opens that cannot be repeated"
    """The same, but a file is open for writing although its mode no longer lets its owner open it so."""
    LOCKS = "locks"
    """A lock, a share reservation, a delegation, or state of an unknown kind."""

    def must_reclaim(self, client: ClientInfo) -> bool:
        """Linux clients with a session open their files again without a grace period."""
        reopens = client.linux and not client.sessionless
        return self is not Holding.NOTHING and not (self is Holding.OPENS and reopens)


def written_inodes(states: str) -> set[int]:
    """Returns the files that are open for writing."""
    return set(map(int, _WRITE_OPEN.findall(states)))


def parse_holding(states: str) -> Holding:
    """File names appear unescaped in `states`. They can add lines but cannot hide one, so they err towards LOCKS."""
    found = _STATE.findall(states)
    if not states.strip():
        return Holding.NOTHING
    return Holding.OPENS if found and all(map(_PLAIN_OPEN.match, found)) else Holding.LOCKS
