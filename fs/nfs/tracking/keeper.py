"""One round of the recorder: it answers nfsd's questions, opens barriers and lets clients become dormant (pure).

nfsd's timers also run while the floating IP is blocked, so it expires clients and ends its grace period although no
client is at fault. Those clients are *spared*: they stay on the disk, and may reclaim from the next nfsd. That is safe
only as long as this nfsd gives their locks to no other client. So all barriers are closed, and the spared clients are
dropped as soon as a request arrives at one, or clients are known to get through.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from fs.nfs.tracking import recorded as clients
from fs.nfs.tracking.absentees import RETURN_LOOK_S, Absentees
from fs.nfs.tracking.dormancy import AUDIT_S, LOOK_S, Dormancy
from fs.nfs.tracking.finishers import Finishers
from fs.nfs.tracking.registry import Registry
from fs.nfs.tracking.sessionless import Sessionless
from fs.nfs.tracking.silence import RenewalPort, Renewed, SilentClients
from fs.nfs.tracking.wake_costs import WakeCosts

RETRY_S = 0.5
GIVE_UP_S = 10.0
"""If clients have waited this long for a write, the recorder exits, and hactld's health check reports that."""
_REST_FACTOR = 50
"""The pause between two looks is at least this multiple of the time that one takes."""


class RecorderPort(RenewalPort, Protocol):
    def dormancy_allowed(self) -> bool:
        """False if the volume has `no_dormancy`."""

    def open_barrier(self, request: bytes) -> None:
        """Answers a request of the cache `nfsd.fh`."""

    def close_all_barriers(self) -> None: ...

    def forget_clients(self) -> None: ...


class RecordUnwritable(Exception):
    """Dormant clients cannot be served, because the disk does not take the record."""


class IdleClients(NamedTuple):
    """What the recorder tells hactld. See `dormancy.Survey`; the times are those of the monotonic clock."""

    dormant: frozenset[bytes] = frozenset()
    pinned: Mapping[bytes, float] = {}
    strays: tuple[str, ...] = ()
    broken: bool = False
    renewed: Mapping[bytes, Renewed] = {}

    def encode(self) -> bytes:
        pinned = {name.hex(): since_s for name, since_s in self.pinned.items()}
        renewed = {name.hex(): times for name, times in self.renewed.items()}
        return json.dumps([[name.hex() for name in self.dormant], pinned, self.strays, self.broken, renewed]).encode()

    @staticmethod
    def decode(data: bytes) -> IdleClients:
        dormant, pinned, strays, broken, renewed = json.loads(data)
        since = {bytes.fromhex(name): since_s for name, since_s in pinned.items()}
        renewed = {bytes.fromhex(name): Renewed(*times) for name, times in renewed.items()}
        return IdleClients(frozenset(map(bytes.fromhex, dormant)), since, tuple(strays), broken, renewed)


class Keeper:
    def __init__(
        self,
        registry: Registry,
        nfsd: RecorderPort,
        warn: Callable[[str], None],
        reachable: Callable[[], bool] = lambda: True,
    ) -> None:
        """`reachable` returns whether clients are known to get through to nfsd."""
        self._registry = registry
        self._nfsd = nfsd
        self._warn = warn
        self._reachable = reachable
        nfsd.close_all_barriers()
        self._silence = SilentClients(nfsd)
        self._dormancy = Dormancy(self._silence)
        self._absentees = Absentees(self._silence)
        self._finishers = Finishers()
        self._sessionless = Sessionless(self._silence)
        self._may_return: Mapping[bytes, bytes] = {}
        """Who could reclaim in the grace period that has just ended. nfsd accepts reclaims until it has our reply."""
        self._allowed = nfsd.dormancy_allowed()
        self._held: list[bytes] = []
        self._held_since_s = 0.0
        self._rested_s = nfsd.now_s()
        self._costs = WakeCosts(self._rested_s)
        self._look_s = self._rested_s + LOOK_S
        self._surveyed = IdleClients()

    @property
    def idle_clients(self) -> IdleClients:
        dormant = frozenset(self._registry.recorded.dormant)
        return self._surveyed._replace(dormant=dormant, renewed=self._silence.renewed)

    @property
    def awake(self) -> frozenset[bytes]:
        """The recorded clients that are not dormant."""
        return frozenset({*self._registry.recorded.done, *self._registry.recorded.may_reclaim})

    @property
    def unwritten(self) -> bool:
        """Whether nfsd was told something that the disk does not have yet, or still waits for a reply."""
        return self._registry.wait_s(0) is not None or self._finishers.wait_s(0) is not None

    def wait_s(self) -> float:
        """The time until the next round is due, even without requests."""
        now_s = self._nfsd.now_s()
        retry_s = RETRY_S if self._held or self._registry.spared else None
        look_s = max(min(self._look_s, self._silence.look_s) - now_s, 0)
        times = (self._registry.wait_s(now_s), self._finishers.wait_s(now_s), retry_s, look_s)
        return min(each for each in times if each is not None)

    def answer(self, questions: list[bytes]) -> list[bytes]:
        """Returns the replies to nfsd's questions about its clients. They must be sent before `tend` is called."""
        if any(map(clients.begins_grace, questions)):
            self._nfsd.forget_clients()
            self._silence.forget_clients()
            self._dormancy.forget_clients()
            self._surveyed, self._finishers, self._absentees = IdleClients(), Finishers(), Absentees(self._silence)
            self._sessionless, self._may_return = Sessionless(self._silence), {}
        if questions:
            self._look_soon()
        old, now_s = self._registry.recorded, self._nfsd.now_s()
        returned: Mapping[bytes, bytes] = {}
        if any(map(clients.ends_grace, questions)):
            self._may_return = {name: hashed for name, hashed in (old.before or {}).items() if name not in old.done}
            returned = self._returned()
        replies = self._registry.answer(questions, now_s, returned, self._may_spare)
        replies, together = self._finishers.pass_on(replies, old, self._registry.recorded, now_s)
        if together:  # The grace period ends only after one more write. Their next requests wait for that here.
            self._dormancy.close_for(together)
        return replies

    def _may_spare(self) -> bool:
        return not (self._reachable() or self._held) and self._dormancy.close_all()

    def _returned(self) -> Mapping[bytes, bytes]:
        back = self._sessionless.confirmed() if self._may_return else ()
        return {name: principal for name, principal in self._may_return.items() if name in back}

    def tend(self, requests: list[bytes]) -> None:
        """Takes new requests of the cache `nfsd.fh`, and does what is due. May raise RecordUnwritable."""
        if self._registry.spared and (requests or self._reachable()):
            self._registry.drop_spared()
        if requests or self._held:
            self._open(requests)
        if (allowed := self._nfsd.dormancy_allowed()) != self._allowed:
            self._allowed, self._look_s = allowed, 0
        if self._nfsd.now_s() >= self._look_s:
            self._look()
        if self._nfsd.now_s() >= self._silence.look_s:
            self._silence.look(lambda name: not self._allowed or name in self._registry.recorded.dormant)

    def _open(self, requests: list[bytes]) -> None:
        """Opens the barriers that need no write first, and the others after one write (Z1)."""
        now_s = self._nfsd.now_s()
        if not self._held:
            self._held_since_s = now_s
        dormant, waking = self._registry.recorded.dormant.keys(), set[bytes]()
        pending, self._held = dict.fromkeys([*self._held, *requests]), []
        for request in pending:
            names = self._dormancy.opening(request.split()[0])
            self._costs.seen(names, now_s)
            if behind := dormant & names:
                waking |= behind
                self._held.append(request)
            else:
                self._nfsd.open_barrier(request)
        self._look_soon()
        if not waking:
            return
        self._costs.spend(now_s)
        if self._registry.set_dormant(dormant - waking):
            while self._held:
                self._nfsd.open_barrier(self._held.pop())
            self._costs.woke(waking, now_s, self._nfsd.now_s() - self._held_since_s)
        elif self._nfsd.now_s() > self._held_since_s + GIVE_UP_S:
            raise RecordUnwritable

    def _look_soon(self) -> None:
        self._look_s = min(self._look_s, max(self._nfsd.now_s() + LOOK_S, self._rested_s))

    def _look(self) -> None:
        if returned := self._returned():
            self._registry.answer([], self._nfsd.now_s(), returned)
        began_s, recorded, self._may_return = self._nfsd.now_s(), self._registry.recorded, {}
        idle, gone, again_s = frozenset[bytes](), frozenset[bytes](), AUDIT_S
        if self._held:  # Closing a barrier would release the request that waits at it.
            self._look_s = began_s + LOOK_S
            return
        lapsed_before = self._sessionless.lapsed
        lease_look_s = self._sessionless.look(recorded.done.keys() | recorded.dormant.keys(), recorded.dormant)
        if self._allowed and recorded.before is None:
            lockless = self._absentees.without_locks(recorded.dormant) - lapsed_before - self._sessionless.lapsed
            survey = self._dormancy.look(lockless)
            idle, again_s = survey.idle, survey.again_s
            broken = self._dormancy.broken_by is not None
            if broken and not self._surveyed.broken:
                self._warn(f"client {self._dormancy.broken_by!r} took a lock while it was dormant; dormancy is off")
            gone = self._absentees.look(() if broken else survey.pinned, recorded.dormant)
            pinned = {name: since_s for name, since_s in survey.pinned.items() if name not in gone}
            self._surveyed = IdleClients(frozenset(), pinned, survey.strays, broken)
        now_s = self._nfsd.now_s()
        self._rested_s = now_s + min((now_s - began_s) * _REST_FACTOR, AUDIT_S)
        if (affordable := self._costs.affordable(idle, recorded.dormant, now_s)) != idle:
            idle, again_s = affordable, LOOK_S
        if recorded.dormant:  # A starting nfsd has no clients yet, and must not await those of the previous server.
            idle |= recorded.dormant.keys() - {client.name for client in self._nfsd.clients()}
        if not self._registry.set_dormant(idle | gone | self._sessionless.lapsed):
            again_s = RETRY_S
        elif gone:
            again_s = min(again_s, RETURN_LOOK_S)
        self._look_s = min(max(now_s + again_s, self._rested_s), now_s + lease_look_s)
