"""Records on the volume which clients are connected."""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from typing import Protocol

from fs import _libc
from fs.address import peers
from fs.address.peers import Seen, TcpPeer


class Stored(Protocol):
    """Where that is: `Record` or `PrivateFile` of `fs/mount`. OSError if it fails."""

    def read(self) -> bytes: ...

    def write(self, content: bytes) -> None: ...


class PeerFile:
    def __init__(self, stored: Stored) -> None:
        self._stored = stored
        self._last: Seen | None = None

    def load(self) -> Seen:
        try:
            self._last = peers.decode(self._stored.read())
        except OSError:
            self._last = Seen()
        return self._last

    def save(self, now: Seen) -> None:
        """Durable before it returns. Writes only changes."""
        if not now.like(self.load() if self._last is None else self._last):
            self._stored.write(peers.encode(now))
            self._last = now


def connected(addresses: Collection[str] = ()) -> frozenset[TcpPeer]:
    """Who is connected in the calling thread's namespace, be it to some addresses only: to nfsd, or to another service
    of the volume."""
    found: frozenset[TcpPeer] = frozenset()
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            found |= peers.connected(_libc.read_text(f"/proc/thread-self/net/{table}"), addresses)
    return found
