"""Counts, lists and evicts the clients of a volume's NFS server. `clients.py` interprets what is found."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from dataclasses import replace

from fs.kernel._host_settings import HOST
from fs.model import GraceStatus
from fs.nfs import clients
from fs.nfs._nfsd import Nfsd
from fs.nfs.clients import Client, ClientRow
from fs.nfs.grace import QUIET_S
from fs.nfs.tracking._tracker import Tracker
from fs.nfs.tracking.clones import CloneWatch
from fs.peers import NfsClient

_REST_FACTOR = 20
"""A count is reused for this multiple of the time that it took."""
_CLONE_LEASES = 6
"""Clones are looked for over this many grace periods, each of which lasts at least one NFS lease."""


class ClientRoster:
    """The clients that nfsd has or awaits. Only the volume's worker thread may use it."""

    def __init__(self, server: Nfsd, tracker: Tracker, grace_s: int) -> None:
        self._server = server
        self._tracker = tracker
        self._grace_s = grace_s
        self.previous: Mapping[bytes, NfsClient] = {}
        """The clients as the previous server last recorded them."""
        self._counted: tuple[Client, ...] = ()
        self._counted_under: tuple[bool | None, int] | None = None
        self._counted_s = self._count_again_s = 0.0
        self._grace_since_s = 0.0
        self._evicted_in_grace: set[bytes] = set()
        self._clones = CloneWatch(_CLONE_LEASES * grace_s)

    def begin_grace(self) -> None:
        """Must be called when nfsd starts."""
        self._evicted_in_grace, self._count_again_s, self._grace_since_s = set(), 0.0, time.monotonic()
        self._clones = CloneWatch(_CLONE_LEASES * self._grace_s)

    def count(self, in_grace: bool | None) -> tuple[Client, ...]:
        """Returns nfsd's clients, possibly from an earlier count.

        The kernel lists every open file and lock, which can take long and delays nfsd. Counts are therefore frequent
        only when the end of the grace period depends on them: on the clients' progress (`grace.py`), or on whether an
        evicted client comes back. A restored host setting also causes a count, which finds new delegations."""
        if not in_grace:
            self._evicted_in_grace.clear()
        now_s, conditions = time.monotonic(), (in_grace, HOST.changes)
        if now_s >= self._count_again_s or self._evicted_in_grace or conditions != self._counted_under:
            self._counted, self._counted_under, self._counted_s = self._server.clients(), conditions, now_s
            rest_s = (time.monotonic() - now_s) * _REST_FACTOR
            self._clones.observe({each.name: each.address for each in self._counted if each.confirmed}, now_s)
            if in_grace:
                left_s = self._grace_since_s + self._grace_s - now_s
                rest_s = min(rest_s, max(left_s - 2 * QUIET_S, min(left_s - 1, 1), 0))
            self._count_again_s = now_s + rest_s
        return self._counted

    def status(self, in_grace: bool | None, counted: tuple[Client, ...]) -> GraceStatus:
        recorded = self._tracker.read() if in_grace else None
        status = clients.status(in_grace, recorded, counted, self.previous, self._evicted_in_grace)
        return replace(status, cloned=clients.describe_clones(self._clones.cloned()))

    def rows(self) -> list[ClientRow]:
        """Lists the clients that nfsd has now, and those that it awaits after a failover."""
        in_grace = bool(self._server.in_grace())
        recorded = self._tracker.read() if in_grace else None
        idle = self._tracker.idle_clients()
        counted = clients.with_true_silence(idle, self.count(in_grace), self._counted_s)
        return clients.rows(in_grace, recorded, counted, self.previous, idle.dormant, self._clones.cloned())

    def delaying(self, clerks: Collection[str]) -> tuple[str, ...]:
        """Describes the clients of the last count for which the next grace period would wait."""
        return clients.delaying(self._tracker.idle_clients(), self._counted, clerks, time.monotonic())

    def idle_holders(self, clerks: Collection[str]) -> list[Client]:
        return clients.idle_holders(self._tracker.idle_clients(), self._counted, clerks, time.monotonic())

    def evict(self, name: bytes, silent_s: float) -> bool:
        """Frees the open files and locks of a dead client, and stops waiting for it.

        Does nothing and returns False if the client may have sent something in the last `silent_s` seconds. With 0,
        the client is evicted in any case."""
        named = [client for client in self._server.clients() if client.name == name]
        present = clients.with_true_silence(self._tracker.idle_clients(), named, time.monotonic())
        # The kernel counts whole seconds, so a reported 2 only means more than 1.
        if silent_s and any((client.silent_s or 0) - 1 < silent_s for client in present):
            return False
        for client in present:
            self._server.expire(client)
        if self._server.in_grace():
            self._evicted_in_grace.add(name)
        self._count_again_s = 0.0
        return True
