"""Decides which clients are called again after the floating IP was opened, and for how long (pure).

A call is an announcement of the floating IP and a TCP tickle. A client or router that misses the first ones keeps the
old MAC address, and TCP's backoff can then keep the client away for minutes.

- A client for which the grace period waits is called until it is back.
- Any other host that had a connection is called until it has a new one, for at most `CALL_S`. This covers dormant
  clients, NFSv3, and clients that have missed the grace period.
- A connection that this server has is never tickled.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace

from fs.peers import TcpPeer

EVERY_S = 1.0
"""Linux answers at most two tickles a second on one connection (`tcp_invalid_ratelimit`)."""
CALL_S = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Calls:
    missing: frozenset[TcpPeer] = frozenset()
    """The old connections of the clients that are not back."""
    opened_s: float = 0.0
    called_s: float = 0.0
    """When the last wave of the latest call leaves."""

    def due(self, now_s: float) -> bool:
        return now_s >= self.called_s + EVERY_S

    def look(self, connected: Collection[TcpPeer], awaited_hosts: Collection[str], now_s: float) -> Calls:
        """Forgets the clients that are back. Several may share an address, so a connection from one of the
        `awaited_hosts` does not show that."""
        back = {(peer.host, peer.served) for peer in connected}
        recent = now_s < self.opened_s + CALL_S
        missing = frozenset(
            peer
            for peer in self.missing.difference(connected)
            if peer.host in awaited_hosts or (recent and (peer.host, peer.served) not in back)
        )
        return replace(self, missing=missing, called_s=now_s)
