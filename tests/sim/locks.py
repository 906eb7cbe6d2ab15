"""NFS leases, grace periods and one contended lock per volume, with the invariant that a lock keeps its owner.

The server follows knfsd (fs/nfsd/nfs4state.c):

- Its state is in memory, so each start of nfsd forgets all clients and begins a grace period.
- During the grace period it grants no new lock, and the clients in the record on the disk may reclaim theirs. The
  period ends when all of them are back, when hactld ends it, or by the kernel's timer. The others leave the record.
- NFS leases and that timer run on the host's clock, whether the gate is open or not.
- A client whose NFS lease has expired keeps its lock until another client asks for it (a courtesy client).
- Before a planned move it may execute a renewal and withhold the reply. The client then sends no further renewal.

The clients follow Linux. One holds the lock, and the other polls for it, as with F_SETLK. When both are waiting for the
server, the contender's request arrives first. The owner may lose the lock in one case only, as on any NFS server: its
NFS lease or the grace period runs out on a server from which a wrong VLAN has cut it off.

Sometimes the owner misses the first announcements of a new primary, and stays away until it hears a later one.
Sometimes it connects to the first new primary, and then stalls for longer than `grace_s` before it reclaims.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import TYPE_CHECKING

from fs.model import GraceStatus
from fs.nfs.grace import longest_s

if TYPE_CHECKING:
    from .cluster import Cluster
    from .host import Host

LEASE_S = GRACE_S = 10
LEASE_MS = LEASE_S * 1000
DEAD_OWNER = "a grace period awaits the dead owner of a lock"
POLL_MS = 200
IDLE_MS = 3000
DEAF_MS = 2000
STALL_MS = 12_000
RENEW_AGAIN_MS = 5000
"""The shortest time of a Linux client's renewal timer (nfs4_schedule_state_renewal)."""


@dataclass(eq=False)
class LockClient:
    name: str
    holds: bool = False
    """Its application believes that it has the lock."""
    heard_at: float = 0.0
    """When the server last replied."""
    timer_at: float = 0.0
    waits: bool = True
    """It has a request that the server has not answered."""
    worked_at: float = 0.0
    """When it last sent more than a renewal."""
    withheld_by: Nfsd | None = None
    deaf_until: float | None = None
    """It sends to the old primary's MAC address until it is called after this time."""


class Nfsd:
    """One run of a volume's nfsd on one host."""

    def __init__(self, host: Host, lock: ContendedLock) -> None:
        self.host = host
        self._lock = lock
        self._started_ms = host.clock_ms()
        self._may_reclaim = frozenset(lock.recorded)
        self._in_grace = bool(self._may_reclaim)
        self.awaits_the_dead_until = host.world.now + (GRACE_S + 1) * 1000 * bool(lock.recorded - set(lock.clients))
        self._renewed_ms: dict[LockClient, int] = {}
        self._owner: LockClient | None = None
        self._stalled: LockClient | None = None
        self.withholds = False
        self.was_astray = False
        """It has been in the wrong VLAN since it last heard the lock's owner."""

    @property
    def in_grace(self) -> bool:
        if self._in_grace and self.host.clock_ms() - self._started_ms > longest_s(GRACE_S) * 1000:
            self.end_grace()
        return self._in_grace

    def end_grace(self) -> None:
        if self._in_grace:
            self._in_grace = False
            if self._lock.owner not in self._renewed_ms or self._stalled:
                self._lock.forfeit(self)
            self._lock.record(self, set(self._renewed_ms))

    def status(self) -> GraceStatus:
        awaited = sorted(client.name for client in self._may_reclaim - self._renewed_ms.keys() if self.in_grace)
        known, back = len(self._may_reclaim), len(self._may_reclaim) - len(awaited)
        states = int(self._owner is not None)
        return GraceStatus(
            active=self.in_grace,
            known=known,
            returned=back,
            reclaimed=back - bool(self._stalled),
            unfinished=(self._stalled.name,) if self._stalled and self.in_grace else (),
            states=states,
            connected=len(self._renewed_ms),
            awaited=tuple(awaited),
            awaited_ids=frozenset(name.encode() for name in awaited),
            connected_ids=frozenset(client.name.encode() for client in self._renewed_ms),
        )

    def awaited(self) -> tuple[str, ...]:
        owner, now = self._owner, self.host.world.now
        idle = owner in self._lock.clients and now - owner.worked_at >= IDLE_MS and not self.in_grace
        return (owner.name,) if idle and owner.withheld_by is not self else ()

    def renew(self, client: LockClient) -> bool:
        """Every request renews the NFS lease. Returns False if the client waits for the recorder, or stalls."""
        if client not in self._renewed_ms:
            if self._lock.volume not in self.host.kernel.tracked:
                return False
            if client.holds and self.in_grace and client in self._may_reclaim:
                self._stalled = client
            self._lock.record(self, self._lock.recorded | {client})
        if client is self._stalled and self.in_grace and not self._lock.is_stalling():
            self._owner, self._stalled = client, None
            self._lock.reclaims += 1
        self._renewed_ms[client] = self.host.clock_ms()
        self.was_astray = self.was_astray and client is not self._owner
        if self._in_grace and not self._stalled and self._may_reclaim <= self._renewed_ms.keys():
            self.end_grace()
        return client is not self._stalled or not self._in_grace

    def try_lock(self, client: LockClient) -> str | None:
        """Outside the grace period: returns why the lock was free, or None if it is refused."""
        owner, reason = self._owner, "nobody reclaimed it in the grace period"
        if owner is not None:
            silent_ms = self.host.clock_ms() - self._renewed_ms[owner]
            if silent_ms <= LEASE_MS:
                return None
            del self._renewed_ms[owner]
            self._lock.forfeit(self)
            self._lock.record(self, self._lock.recorded - {owner})
            reason = f"nfsd has not heard its owner for {silent_ms} ms, and began no grace period"
        self._owner = client
        return reason


class ContendedLock:
    """The lock of one volume, its two clients, and the record of clients on the volume's disk."""

    def __init__(self, cluster: Cluster, volume: str) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._dice = random.Random(f"lock {volume} {cluster.world.seed}")
        self.volume = volume
        self.clients = [LockClient(f"l1@{volume}"), LockClient(f"l2@{volume}")]
        self.recorded: set[LockClient] = set()
        self.grants = self.reclaims = self.forfeits = self.withheld = 0
        self._servers: dict[Host, Nfsd] = {}
        self._newest: Nfsd | None = None
        self._decided_at = 0.0
        self._busy = self._dice.choice((0.0, 0.02, 0.5, 0.5))
        """The probability that the owner does I/O in one interval of `POLL_MS`."""
        self.misses_announcements = random.Random(f"deaf {volume} {cluster.world.seed}").random() < 0.2
        self.stalls = False
        self._stalls_until = 0.0

    def is_stalling(self) -> bool:
        if self.stalls:
            self.stalls, self._stalls_until = False, self._world.now + STALL_MS
        return self._world.now < self._stalls_until

    def start(self) -> None:
        self._world.after(self._dice.uniform(0, POLL_MS), self._turn)

    def nfsd_started(self, host: Host) -> None:
        if self.misses_announcements and self.owner in self.recorded and self._newest.host is not host:
            self.owner.deaf_until = self._world.now + DEAF_MS
        self._newest = self._servers[host] = Nfsd(host, self)

    def called(self) -> None:
        for client in self.clients:
            if client.deaf_until is not None and self._world.now >= client.deaf_until:
                client.deaf_until = None

    def nfsd_on(self, host: Host) -> Nfsd | None:
        return self._servers.get(host) if self.volume in host.kernel.exported else None

    def record(self, writer: Nfsd, clients: set[LockClient]) -> None:
        """The disk refuses the writes of an earlier primary."""
        if writer is self._newest:
            self.recorded = clients

    @property
    def owner(self) -> LockClient | None:
        return next((client for client in self.clients if client.holds), None)

    def undecided(self, since: float) -> bool:
        """Returns True until the server has answered the contender after that time, outside a grace period. Only then
        is it known that the owner has kept the lock."""
        return self._decided_at <= since

    def awaits_a_dead_owner(self) -> bool:
        """Such a grace period takes all of `grace_s`, however quickly the volume was recovered."""
        return self._newest is not None and self._world.now < self._newest.awaits_the_dead_until

    def kill_owner(self) -> None:
        """Its host is switched off, and another client begins to poll. The server is not told."""
        if (owner := self.owner) is not None:
            self.clients.remove(owner)
            self.clients.append(LockClient(f"l{self.grants + 2}@{self.volume}"))

    def forfeit(self, server: Nfsd) -> None:
        """The server gives up on the owner. One that was cut off gets an error, and knows that its lock is lost."""
        if server.was_astray and server is self._newest and (owner := self.owner) is not None:
            self._world.note(server.host.name, f"{owner.name} was cut off for too long, and loses the lock")
            owner.holds = False
            self.forfeits += 1

    def _turn(self) -> None:
        self._world.after(POLL_MS, self._turn)
        for host, nfsd in self._servers.items():
            nfsd.was_astray = nfsd.was_astray or bool(host.kernel.vlan and host.kernel.gate_open(self.volume))
        for client in self.clients:
            if not client.holds or (not client.waits and self._dice.random() < self._busy):
                client.waits, client.worked_at, client.withheld_by = True, self._world.now, None
            client.waits = client.waits or self._timer(client)
        self.send_requests()

    def _timer(self, client: LockClient) -> bool:
        """Returns whether a renewal is due. None is for a third of the NFS lease after a reply (nfs4_renew_state)."""
        now = self._world.now
        if now < client.timer_at:
            return False
        client.timer_at = now + RENEW_AGAIN_MS
        return now - client.heard_at >= LEASE_MS / 3

    def send_requests(self) -> None:
        """Clients repeat what was not answered. They also do so at once when a server wakes them."""
        hosts = [host for host in self._servers if host.kernel.renews_leases(self.volume)]
        if not hosts:
            return
        nfsd = self._servers[self._newest.host if self._newest.host in hosts else hosts[0]]
        for client in sorted(self.clients, key=lambda client: client.holds):
            if client.deaf_until is not None:
                continue
            now, late = self._world.now, client.withheld_by is nfsd
            if not client.waits or (late and nfsd.withholds) or not (late or nfsd.renew(client)):
                continue
            if nfsd.withholds and client.holds and client.worked_at <= client.heard_at:
                client.withheld_by = nfsd
                self.withheld += 1
                continue
            client.withheld_by = None
            if late:
                client.timer_at = now + RENEW_AGAIN_MS
            elif now - client.heard_at >= LEASE_MS / 3:
                client.timer_at = now + LEASE_MS * 2 / 3 - POLL_MS
            client.waits, client.heard_at = False, now
            if not client.holds and not nfsd.in_grace:
                self._decided_at = now
                if reason := nfsd.try_lock(client):
                    self._granted(client, nfsd, reason)

    def _granted(self, client: LockClient, nfsd: Nfsd, reason: str) -> None:
        if (owner := self.owner) is not None:
            self._world.fail(
                f"{nfsd.host.name} grants {client.name} the lock of {owner.name}, which was only waiting: {reason}"
            )
        self._world.note(nfsd.host.name, f"nfsd grants the lock to {client.name}")
        client.holds = True
        self.grants += 1
