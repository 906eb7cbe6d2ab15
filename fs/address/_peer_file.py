"""Records on the volume which clients are connected."""

from __future__ import annotations

import contextlib
from collections.abc import Collection

from fs import _libc
from fs.address import peers
from fs.address.peers import Seen, TcpPeer
from fs.mount._record import Record


class PeerFile:
    def __init__(self, record: Record, reserved_bytes: int = 0) -> None:
        self._record = record
        self._reserved_bytes = reserved_bytes
        self._last: Seen | None = None

    def load(self) -> Seen:
        try:
            self._last = peers.decode(self._record.read())
        except OSError:
            self._last = Seen()
        return self._last

    def save(self, now: Seen) -> None:
        """Durable before it returns. Writes only changes."""
        if not now.like(self.load() if self._last is None else self._last):
            self._record.write(peers.encode(now, self._reserved_bytes))
            self._last = now


def connected(addresses: Collection[str] = ()) -> frozenset[TcpPeer]:
    """Who is connected in the calling thread's namespace, be it to some addresses only: to nfsd, or to another service
    of the volume."""
    found: frozenset[TcpPeer] = frozenset()
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            found |= peers.connected(_libc.read_text(f"/proc/thread-self/net/{table}"), addresses)
    return found
