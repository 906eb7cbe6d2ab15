"""Takes idle clients off the record, so that the grace period after a failover does not wait for them (pure).

nfsd looks up every file handle in its cache `nfsd.fh`, under the client's domain, and each client address has a domain
of its own. An expired entry makes the request wait until the recorder answers. An address has one entry for each export
that it uses. Together they are its *barrier*, which is closed only while all of them have expired. A lease renewal has
no file handle and passes a closed barrier.

Invariant: a client holds a lock, or can get one without the recorder's answer, only while the record on the disk
lets it reclaim. The one exception is a client that has been switched off for minutes (`absentees.py`). These rules keep
the invariant:

  Z1  Only the recorder opens barriers, and only after every dormant client that may be behind one is on the disk again.
  Z2  A client becomes dormant only while its barriers are closed, and if its state was read after they were closed.
  Z3  That state has no lock. Linux clients may have open files, because they reopen them without a grace period,
      unless the mode of a file would make that fail.
  Z4  No request that passed a barrier can still lead to a lock. nfsd shows that by a renewal later than the closing,
      or by an expired NFS lease: it records both only while the client has no request running. A Linux client with
      nothing open needs no such proof, because it sends LOCK only after the reply to OPEN. With NFSv4.0
      a renewal proves nothing, so only such a client becomes dormant.
  Z5  nfsd shows only the address that a client first came from. A request from an address without a live client may
      therefore be anyone's. That barrier counts for all clients, until those that existed at the time are gone.

The rules cannot see a client that moves to the address of another live client, as in a NAT pool. Such a site needs the
export option `no_dormancy`, which `insecure` implies. If a dormant client is ever found with a lock, dormancy ends for
this server.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple, Protocol

from fs.nfs.tracking.entries import ClientInfo, Holding

LOOK_S = 0.3
"""How often active clients are examined. A barrier must also stay closed from one look to the next."""
AUDIT_S = 10.0
"""How often the state of a client behind a closed barrier is read again."""
_PATIENCE_S, _PATIENCE_MAX_S = 0.5, 4.0
"""How long a barrier stays open at least. This doubles while closing it gains nothing: a client that always has a
request running looks silent."""
_ROUNDING_S = 1.1
"""nfsd counts silence in whole seconds of a coarse clock."""
EXPIRED = ("courtesy", "expirable")


class NfsdPort(Protocol):
    """What the recorder may do with nfsd. The kernel continues to work between any two calls."""

    def now_s(self) -> float: ...

    def lease_s(self) -> int: ...

    def clients(self) -> Collection[ClientInfo]:
        """Lists all present clients. Their `status` and `silent_s` may be old."""

    def info(self, entry: str) -> ClientInfo | None:
        """Reads one client now. Returns None if it has left."""

    def holding(self, entry: str) -> Holding:
        """Reads the client's state now. Returns LOCKS if that fails."""

    def close_barrier(self, domain: bytes) -> bool:
        """Returns whether the barrier is closed."""


def address_of(domain: bytes) -> str:
    """The reverse of `channel.domain`."""
    return domain.partition(b"@")[2].decode("ascii", "replace")


class _Barrier:
    def __init__(self) -> None:
        self.open = True
        self.since_s = 0.0
        self.patience_s = _PATIENCE_S
        self.suspects: frozenset[str] = frozenset()
        """The entries of the clients that may have moved here (Z5)."""


class _Reading(NamedTuple):
    """A client's state, read at `at_s` behind barriers that were closed at `closed_s`."""

    closed_s: float
    at_s: float
    settled: bool
    """Z4 was shown before the state was read."""
    holding: Holding


class Survey(NamedTuple):
    """The result of one look."""

    idle: frozenset[bytes]
    """The clients that may be dormant."""
    pinned: dict[bytes, float]
    """The idle clients that must stay on the record because of their state, and since when they are idle."""
    strays: tuple[str, ...]
    """The addresses that keep all clients on the record (Z5)."""
    again_s: float
    """How soon the next look is useful."""


class Dormancy:
    """The barriers of one server. All of them must have been closed before this object is created."""

    def __init__(self, nfsd: NfsdPort) -> None:
        self._nfsd = nfsd
        self._began_s = nfsd.now_s()
        self._barriers: dict[bytes, _Barrier] = {}
        self._readings: dict[str, _Reading] = {}
        self.broken_by: bytes | None = None
        """A client that got a lock while it was dormant."""

    def close_for(self, names: Collection[bytes]) -> None:
        """Makes the next request of these clients wait for the recorder."""
        addresses = {client.address for client in self._nfsd.clients() if client.name in names}
        for domain, barrier in self._barriers.items():
            if barrier.open and address_of(domain) in addresses and self._nfsd.close_barrier(domain):
                barrier.open, barrier.since_s = False, self._nfsd.now_s()

    def close_all(self) -> bool:
        """Makes the next request of every client wait for the recorder. Returns whether that has succeeded."""
        for domain, barrier in self._barriers.items():
            if barrier.open and self._nfsd.close_barrier(domain):
                barrier.open, barrier.since_s = False, self._nfsd.now_s()
        return not any(barrier.open for barrier in self._barriers.values())

    def forget_clients(self) -> None:
        """Must be called when nfsd starts, because it reuses the numbers of its clients."""
        self._readings.clear()
        for barrier in self._barriers.values():
            barrier.suspects = frozenset()

    def opening(self, domain: bytes) -> Collection[bytes]:
        """Must be called before a barrier is opened. Returns the clients that must be on the disk by then (Z1)."""
        barrier = self._barriers.setdefault(domain, _Barrier())
        barrier.open, barrier.since_s = True, self._nfsd.now_s()
        clients, address = self._nfsd.clients(), address_of(domain)
        there = [client for client in clients if client.address == address]
        present = frozenset(client.entry for client in clients)
        if not any(info.status == "confirmed" for info in self._read(there)):
            barrier.suspects = present
        return {client.name for client in (clients if barrier.suspects & present else there)}

    def look(self, dormant: Collection[bytes]) -> Survey:
        """Closes the barriers of silent clients, and examines the clients whose barriers were closed earlier."""
        now_s, clients = self._nfsd.now_s(), self._nfsd.clients()
        present = {client.entry for client in clients}
        self._readings = {entry: each for entry, each in self._readings.items() if entry in present}
        own: dict[str, list[_Barrier]] = {}
        for domain, barrier in self._barriers.items():
            own.setdefault(address_of(domain), []).append(barrier)
        shared = {domain: each for domain, each in self._barriers.items() if each.suspects & present}
        idle, awake, pinned, waiting = set(), set(), {}, False
        for client in clients:
            barriers = [*own.get(client.address, ()), *shared.values()]
            if any(barrier.open for barrier in barriers):
                awake.add(client.name)
                continue
            reading = self._examine(client, max((each.since_s for each in barriers), default=self._began_s), now_s)
            if reading.holding.must_reclaim(client):
                awake.add(client.name)
                pinned[client.name] = reading.closed_s
                if client.name in dormant and reading.holding is Holding.LOCKS:
                    self.broken_by = client.name
            elif client.sessionless and not client.linux:
                awake.add(client.name)
            elif reading.settled or (reading.holding is Holding.NOTHING and client.linux):
                idle.add(client.name)
                for barrier in barriers:
                    barrier.patience_s = _PATIENCE_S
            else:
                awake.add(client.name)
                waiting = True
        strays = tuple(sorted(address_of(domain) for domain, barrier in shared.items() if barrier.open))
        busy = waiting or any(barrier.open for barrier in self._barriers.values())
        self._close_silent(clients, now_s)
        allowed = frozenset(() if self.broken_by is not None else idle - awake)
        return Survey(allowed, pinned, strays, LOOK_S if busy else AUDIT_S)

    def _examine(self, client: ClientInfo, closed_s: float, now_s: float) -> _Reading:
        """The proof of Z4 is read before the state, so that the state includes the result of every earlier request."""
        last = self._readings.get(client.entry)
        if last is not None and last.closed_s != closed_s:
            last = None
        fresh = last is not None and now_s < last.at_s + AUDIT_S
        if last is not None and fresh and (last.settled or last.holding is Holding.LOCKS):
            return last
        if last is not None and fresh and last.holding is Holding.NOTHING and client.linux:
            return last
        settled = (last is not None and last.settled) or self._settled(client, closed_s, now_s)
        if last is None or not fresh or settled:
            last = self._readings[client.entry] = _Reading(closed_s, now_s, settled, self._nfsd.holding(client.entry))
        return last

    def _settled(self, client: ClientInfo, closed_s: float, now_s: float) -> bool:
        info = self._nfsd.info(client.entry)
        if info is None:
            return False
        return info.status in EXPIRED or (info.silent_s is not None and now_s - info.silent_s - _ROUNDING_S > closed_s)

    def _close_silent(self, clients: Iterable[ClientInfo], now_s: float) -> None:
        due = [
            (domain, barrier)
            for domain, barrier in self._barriers.items()
            if barrier.open and now_s >= barrier.since_s + barrier.patience_s
        ]
        addresses = {address_of(domain) for domain, _ in due}
        there = self._read(client for client in clients if client.address in addresses)
        active = {info.address for info in there if info.silent_s == 0}
        for domain, barrier in due:
            if address_of(domain) not in active and self._nfsd.close_barrier(domain):
                barrier.open, barrier.since_s = False, self._nfsd.now_s()
                barrier.patience_s = min(2 * barrier.patience_s, _PATIENCE_MAX_S)

    def _read(self, clients: Iterable[ClientInfo]) -> list[ClientInfo]:
        return [info for client in clients if (info := self._nfsd.info(client.entry)) is not None]
