"""Takes lock holders off the record that have been switched off for minutes (pure).

nfsd keeps such a client for a day, and every failover in that time would wait for it. It gives the client's locks to
anyone who asks, so the record protects nothing that the client can count on.

  G1  A client is gone if it has not renewed its NFS lease for `GONE_S` after its end, behind closed barriers, and nfsd
      shows the lease as expired. The time in which the recorder renews it instead (`silence.py`) counts only if the
      client's address has a connection that proves the silence.
  G2  Only the time counts in which another client was reachable, because all clients look dead to a cut-off primary.
  G3  A client that is gone counts as dormant. It is on the record again before any request can use its locks (Z1 of
      `dormancy.py`), and at the next look after a mere renewal.
"""

from __future__ import annotations

from collections.abc import Collection

from fs.nfs.tracking.dormancy import AUDIT_S, EXPIRED
from fs.nfs.tracking.entries import ClientInfo
from fs.nfs.tracking.silence import SilentClients

GONE_S = 120.0
RETURN_LOOK_S = 1.0
"""How often nfsd is asked whether a client that is gone has renewed its NFS lease."""


class Absentees:
    """The absent lock holders of one server."""

    def __init__(self, nfsd: SilentClients) -> None:
        self._nfsd = nfsd
        self._looked_s = nfsd.now_s()
        self._absent_s: dict[bytes, float] = {}
        self._excused: frozenset[bytes] | None = None

    def without_locks(self, dormant: Collection[bytes]) -> frozenset[bytes]:
        """Returns the dormant clients that must not have a lock. An earlier recorder's reasons are not known."""
        return frozenset() if self._excused is None else frozenset(dormant) - self._excused

    def look(self, pinned: Collection[bytes], dormant: Collection[bytes]) -> frozenset[bytes]:
        """Returns the clients that are gone. `pinned` are the holders behind closed barriers."""
        now_s, before_s = self._nfsd.now_s(), self._looked_s
        self._looked_s = now_s
        # A client that has rebooted has two entries for a moment.
        entries = [client.entry for client in self._nfsd.clients() if client.name in pinned] if pinned else []
        infos = [info for info in map(self._nfsd.info, entries) if info is not None]
        absent = {info.name for info in infos} - {info.name for info in infos if not self._has_lapsed(info)}
        witnessed_s = min(now_s - before_s, AUDIT_S) if absent and self._hears_a_client() else 0.0
        self._absent_s = {name: self._absent_s.get(name, -witnessed_s) + witnessed_s for name in absent}
        long_gone = [info for info in infos if info.status in EXPIRED and self._absent_s.get(info.name, 0) >= GONE_S]
        proven = set(self._nfsd.proven_silent(long_gone, now_s - GONE_S))
        gone = frozenset(info.name for info in proven) - {info.name for info in infos if info not in proven}
        self._excused = gone | frozenset(pinned if self._excused is None else self._excused).intersection(dormant)
        return gone

    def _has_lapsed(self, client: ClientInfo) -> bool:
        return client.status in EXPIRED or (client.silent_s or 0) > self._nfsd.lease_s()

    def _hears_a_client(self) -> bool:
        infos = (self._nfsd.info(client.entry) for client in self._nfsd.clients())
        return any(info is not None and info.status == "confirmed" and not self._has_lapsed(info) for info in infos)
