"""Renews the NFS leases of silent clients, so that they keep their state for as long as on a plain server (pure).

The short NFS lease makes idle clients notice a failover soon. But once it has run out, nfsd gives the client's locks to
any other client, and drops all its state when the host is short of memory. Every lookup by client ID renews a lease, so
the recorder sends a DESTROY_CLIENTID, which nfsd refuses for a client with a session (`nfsd4_destroy_clientid` in Linux
fs/nfsd/nfs4state.c).

nfsd then shows the time since that renewal as the client's silence, so `Renewed` corrects it. A renewal hides a request
of the same moment, which only the client's TCP connections show.

Only clients that hold state which must be reclaimed, and dormant ones, are renewed. For the others, `dormancy.py` still
needs nfsd's own finding that the lease has run out (Z4).
"""

from __future__ import annotations

import math
import struct
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import NamedTuple, Protocol

from fs.nfs.tracking.dormancy import NfsdPort
from fs.nfs.tracking.entries import ClientInfo, Holding
from fs.nfs.v3.wire.rpc import RpcCall, numbers, record

PATIENCE_S = 90
"""A silent client's locks are free after this time, which is the default NFS lease of Linux."""
_MARGIN_S = 2
"""A lease is renewed this long before its end. An idle Linux client renews it after two thirds."""
_ROUNDING_S = 2
"""nfsd counts whole seconds, and executes a renewal a little after it was sent."""
_NEW_CLIENTS_S = 8.0
"""No lease is due for a renewal sooner."""
_REST_S = 0.5
_NFS, _COMPOUND, _MINOR_VERSION, _DESTROY_CLIENTID = 100003, 1, 1, 57


class RenewalPort(NfsdPort, Protocol):
    def renew(self, clients: Collection[ClientInfo]) -> None:
        """Does not wait for nfsd."""

    def received_s(self) -> Mapping[str, float]:
        """Returns when data last arrived from each address that has a connection."""


class Renewed(NamedTuple):
    """When a client last sent a request, and when its lease was last renewed for it."""

    heard_s: float
    at_s: float

    def silent_s(self, shown_s: int | None, now_s: float) -> int | None:
        """Corrects the silence that nfsd shows. Returns None if the client has sent a request since."""
        return None if shown_s is None or now_s - shown_s > self.at_s + _ROUNDING_S else int(now_s - self.heard_s)


class SilentClients:
    """It is nfsd as the other rules see it (`NfsdPort`), with the true silence of each client."""

    def __init__(self, nfsd: RenewalPort) -> None:
        self._nfsd = nfsd
        self._renewed: dict[str, tuple[bytes, Renewed]] = {}
        self._due_s: dict[str, float] = {}
        self.look_s = 0.0
        """When `look` is due."""

    def now_s(self) -> float:
        return self._nfsd.now_s()

    def lease_s(self) -> int:
        return self._nfsd.lease_s()

    def clients(self) -> Collection[ClientInfo]:
        return self._nfsd.clients()

    def holding(self, entry: str) -> Holding:
        return self._nfsd.holding(entry)

    def close_barrier(self, domain: bytes) -> bool:
        return self._nfsd.close_barrier(domain)

    @property
    def renewed(self) -> dict[bytes, Renewed]:
        return dict(self._renewed.values())

    def forget_clients(self) -> None:
        """Must be called when nfsd starts, because it reuses the numbers of its clients."""
        self._renewed, self._due_s = {}, {}

    def info(self, entry: str) -> ClientInfo | None:
        info = self._nfsd.info(entry)
        if info is None or entry not in self._renewed:
            return info
        if (silent_s := self._renewed[entry][1].silent_s(info.silent_s, self.now_s())) is None:
            del self._renewed[entry]
            return info
        return replace(info, silent_s=silent_s)

    def proven_silent(self, clients: Collection[ClientInfo], since_s: float) -> list[ClientInfo]:
        """Returns those of the silent `clients` for which no renewal can hide a request since that time."""
        renewed = {entry for entry, (_, each) in self._renewed.items() if each.at_s + _ROUNDING_S > since_s}
        received_s = self._nfsd.received_s() if any(client.entry in renewed for client in clients) else {}
        return [c for c in clients if c.entry not in renewed or received_s.get(c.address, math.inf) <= since_s]

    def _notice_hidden_requests(self, due: Collection[str], now_s: float) -> None:
        """The data from an address with several clients may be another one's, and must not keep a dead one's locks."""
        entries = {entry for entry in self._renewed.keys() & due if now_s < self._renewed[entry][1].at_s + PATIENCE_S}
        if not entries:
            return
        clients, received_s = self.clients(), self._nfsd.received_s()
        sharing = Counter(client.address for client in clients)
        for client in (each for each in clients if each.entry in entries and sharing[each.address] == 1):
            name, renewed = self._renewed[client.entry]
            if abs((heard_s := received_s.get(client.address, math.inf)) - renewed.at_s) <= _ROUNDING_S:
                self._renewed[client.entry] = name, renewed._replace(heard_s=heard_s)

    def look(self, is_dormant: Callable[[bytes], bool]) -> None:
        """Reads only the clients whose lease may be about to end."""
        now_s, entries = self.now_s(), [client.entry for client in self.clients() if not client.sessionless]
        self._renewed = {entry: self._renewed[entry] for entry in entries if entry in self._renewed}
        self._due_s = {entry: self._due_s.get(entry, now_s) for entry in entries}
        self.look_s = now_s + _NEW_CLIENTS_S
        # The last renewal comes after `last_s` of silence at the latest.
        if not entries or (last_s := PATIENCE_S - self.lease_s() - 3 * _ROUNDING_S) <= _ROUNDING_S:
            return
        every_s, wanted = min(self.lease_s() - _MARGIN_S, last_s - 1), []
        due = [entry for entry, due_s in self._due_s.items() if due_s <= now_s]
        self._notice_hidden_requests(due, now_s)
        for entry in due:
            info = self.info(entry)
            if info is None or info.silent_s is None or info.status == "unconfirmed" or info.silent_s > last_s:
                wait_s = every_s // 2
            elif info.silent_s < every_s:
                wait_s = every_s - info.silent_s
            elif entry in self._renewed or is_dormant(info.name) or self.holding(entry).must_reclaim(info):
                wanted.append(info)
                heard_s = self._renewed[entry][1].heard_s if entry in self._renewed else now_s - info.silent_s
                self._renewed[entry] = info.name, Renewed(heard_s, now_s)
                wait_s = min(every_s, last_s - 1 - info.silent_s)
            else:
                wait_s = 1
            self._due_s[entry] = now_s + max(wait_s, 1)
        if wanted:
            self._nfsd.renew(wanted)
        self.look_s = max(min(self.look_s, *self._due_s.values()), now_s + _REST_S)


def renewal_call(client: ClientInfo) -> bytes:
    """A lone DESTROY_CLIENTID without credentials. nfsd shows the client ID in the byte order of the machine."""
    compound = numbers(0, _MINOR_VERSION, 1, _DESTROY_CLIENTID) + struct.pack("=Q", client.client_id)
    return record(RpcCall(_NFS, 4, _COMPOUND, compound).encode(client.client_id & 0xFFFFFFFF))
