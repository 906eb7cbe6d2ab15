"""Keeps the record correct for clients of NFSv4.0, about which nfsd asks the recorder too little (pure).

nfsd records such a client only when it confirms a new open owner. A client that merely reclaims is never recorded
again, so it would lose its locks in the next failover. The recorder therefore carries it over when grace ends.

nfsd then does not report that client's expiry either, and it could reclaim a lock that another client was given
meanwhile. So a client whose NFS lease has run out leaves the record until it is heard again. While no client is heard,
all stay: the floating IP may be closed, and nobody takes their locks.

Sources: `nfsd4_open_confirm` in Linux fs/nfsd/nfs4state.c, and `nfsd4_cld_remove` in fs/nfsd/nfs4recover.c.
"""

from __future__ import annotations

from collections.abc import Collection

from fs.nfs.tracking.dormancy import AUDIT_S, LOOK_S, NfsdPort

_HEARD_S = 1


class Sessionless:
    """The NFSv4.0 clients of one server."""

    def __init__(self, nfsd: NfsdPort) -> None:
        self._nfsd = nfsd
        self._renewed_s: dict[bytes, float] = {}
        """Clients that have left lapse only with their lease, because a stopping nfsd drops them all."""
        self.lapsed: frozenset[bytes] = frozenset()
        """The clients that must not be able to reclaim."""

    def confirmed(self) -> frozenset[bytes]:
        found = (self._nfsd.info(client.entry) for client in self._nfsd.clients() if client.sessionless)
        return frozenset(info.name for info in found if info is not None and info.status == "confirmed")

    def look(self, recorded: Collection[bytes], dormant: Collection[bytes]) -> float:
        """Updates `lapsed`, and returns how soon the next look is needed. nfsd can expire a client one second later."""
        now_s, clients = self._nfsd.now_s(), self._nfsd.clients()
        for client in clients:
            info = self._nfsd.info(client.entry) if client.sessionless and client.name in recorded else None
            if info is not None and info.status != "unconfirmed":
                self._renewed_s[info.name] = now_s - (info.silent_s or 0)
        self._renewed_s = {name: at_s for name, at_s in self._renewed_s.items() if name in recorded}
        if not self._renewed_s:
            self.lapsed = frozenset()
            return AUDIT_S
        since_s = now_s - self._nfsd.lease_s()
        overdue = {name for name, at_s in self._renewed_s.items() if at_s <= since_s}
        if overdue - set(dormant):
            infos = (self._nfsd.info(client.entry) for client in clients)
            if not any(info is not None and info.silent_s is not None and info.silent_s <= _HEARD_S for info in infos):
                overdue &= set(dormant)
        self.lapsed = frozenset(overdue)
        present = {client.name for client in clients}
        watched = (at_s for name, at_s in self._renewed_s.items() if name in present or name not in overdue)
        # nfsd rounds the silence down to whole seconds.
        return min(max(min(watched, default=now_s) - since_s - 1, LOOK_S), AUDIT_S)
