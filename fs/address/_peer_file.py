"""Records on the volume which clients are connected."""

from __future__ import annotations

from collections.abc import Collection

from fs import peers
from fs.kernel._record import Record
from fs.kernel.record import Room, split_room
from fs.peers import Seen, TcpPeer
from fs.shared import _libc

_IPV6_COUNTS = "/proc/thread-self/net/sockstat6"


class PeerFile:
    def __init__(self, room: Room, *, nfs3: bool = False) -> None:
        self._room = split_room(room, nfs3=nfs3).peers
        self._record = Record(self._room)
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
            self._record.write(peers.encode(now, self._room.reserved))
            self._last = now


def connected(addresses: Collection[str] = ()) -> frozenset[TcpPeer]:
    """Who is connected in the calling thread's namespace, be it to some addresses only: to nfsd, or to another service
    of the volume."""
    # Reading a table walks the hash buckets of the whole host, even if it is empty.
    names = ["tcp"] if _libc.try_read_text(_IPV6_COUNTS).startswith("TCP6: inuse 0\n") else ["tcp", "tcp6"]
    tables = (_libc.try_read_text(f"/proc/thread-self/net/{name}") for name in names)
    return frozenset(peer for table in tables for peer in peers.connected(table, addresses))
