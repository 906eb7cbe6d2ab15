"""Runs the recorder's real core against a model of nfsd, with random clients, failing writes, restarts and failovers.

The model goes on working during every call that the core makes, and requests stay in flight for any time. After each
step it checks that a failover at that moment would lose no lock, except that of a client that was off for minutes and
has not used the volume since. `python -m tests.sim.dormancy SEEDS` runs it.
"""

from __future__ import annotations

import random
import struct
from collections import Counter
from dataclasses import dataclass, field, replace

from fs.nfs.exports import channel
from fs.nfs.tracking import recorded
from fs.nfs.tracking.entries import ClientInfo, Holding
from fs.nfs.tracking.keeper import Keeper, RecordUnwritable
from fs.nfs.tracking.recorded import NOBODY, Question
from fs.nfs.tracking.registry import Registry

from .parallel import print_counts

ROUNDS = 400
LEASE_S = 10
LONG_OFF_S = 120
FAULTS = ("recorder", "hactld", "off", "off for minutes", "reboot", "new address", "reused address", "failover")


def question(command: Question, name: bytes = b"") -> bytes:
    return struct.pack("=BBhIH1024sB32s", 2, command, 0, 0, len(name), name, 0, b"")


@dataclass
class Request:
    operation: str
    domain: bytes
    slow: bool
    passed: bool = False
    asked: bool = False


@dataclass
class Host:
    """One client. `first_address` is what nfsd shows, and `address` is where its requests come from."""

    name: bytes
    address: str
    first_address: str = ""
    entry: str | None = None
    complete: bool = False
    """RECLAIM_COMPLETE was answered, so it may open files."""
    opened: bool = False
    locked: bool = False
    off: bool = False
    stamp_s: float = 0.0
    heard_s: float = 0.0
    """The last stamp that the client caused itself."""
    sent_s: float = 0.0
    """When it last sent data. It renews its lease while requests run too, and these may end long after it is off."""
    courtesy: bool = False
    long_off: bool = False
    """It was off for minutes, and no request of it has passed a barrier since."""
    running: list[Request] = field(default_factory=list)

    @property
    def linux(self) -> bool:
        return self.name.startswith(b"Linux")

    @property
    def must_be_recorded(self) -> bool:
        return (self.locked or (self.opened and not self.linux)) and not self.long_off


class World:
    """It is the recorder's disk and its nfsd at once."""

    def __init__(self, seed: int, faults: bool = True) -> None:
        self.dice, self.faults = random.Random(seed), faults
        self.counts: Counter[str] = Counter()
        self.time_s = 100.0
        self.activity = self.dice.choice((0.03, 0.1, 0.3))
        names = [b"Linux NFSv4.2 a", b"Linux NFSv4.2 b", b"Linux NFSv4.2 c", b"Linux NFSv4.1 c", b"other system"]
        self.hosts = [Host(name, f"10.0.0.{number}") for name, number in zip(names, (1, 2, 3, 3, 4), strict=True)]
        self.disk = [NOBODY]
        """What a failover might find. During a write, that is the old or the new record."""
        self.open_barriers: set[bytes] = set()
        self.upcalls: list[bytes] = []
        self.creating: list[Host] = []
        self.allowed = True
        self.numbered = self.addresses = 10
        self.restart_recorder()

    # The ports.

    def read(self) -> bytes:
        return recorded.encode(self.disk[0])

    def write(self, content: bytes) -> None:
        self.disk.append(recorded.decode(content))
        self.work(3)
        failed = self.faults and not self.creating and self.dice.random() < 0.05
        self.disk = [self.dice.choice(self.disk) if failed else self.disk[1]]
        self.counts["writes"] += 1
        if failed:
            raise OSError("no reply")

    def now_s(self) -> float:
        self.work()
        return self.time_s

    def dormancy_allowed(self) -> bool:
        return self.allowed

    def lease_s(self) -> int:
        return LEASE_S

    def renew(self, clients: list[ClientInfo]) -> None:
        """Unlike the end of a request, this stamps a client that has other requests running."""
        self.work()
        for host in self.hosts:
            if host.entry in [client.entry for client in clients]:
                host.stamp_s, host.courtesy = self.time_s, False
                self.counts["renewed"] += 1

    def received_s(self) -> dict[str, float]:
        self.work()
        return {host.address: host.sent_s for host in sorted(self.hosts, key=lambda host: host.sent_s) if host.entry}

    def clients(self) -> list[ClientInfo]:
        self.work()
        return [replace(self._info(host), status="confirmed", silent_s=0) for host in self.hosts if host.entry]

    def info(self, entry: str) -> ClientInfo | None:
        self.work()
        return next((self._info(host) for host in self.hosts if host.entry == entry), None)

    def _info(self, host: Host) -> ClientInfo:
        status = "courtesy" if host.courtesy else "confirmed"
        silent_s = int(self.time_s) - int(host.stamp_s)
        return ClientInfo(host.entry, host.name, host.first_address, status, "4.2", silent_s)

    def holding(self, entry: str) -> Holding:
        self.work()
        host = next((host for host in self.hosts if host.entry == entry), Host(b"", ""))
        return Holding.LOCKS if host.locked else Holding.OPENS if host.opened else Holding.NOTHING

    def open_barrier(self, request: bytes) -> None:
        self.open_barriers.add(request.split()[0])
        self._release(request.split()[0])
        self.work()

    def close_barrier(self, domain: bytes) -> bool:
        """Like the kernel, this lets the requests pass that are waiting for the entry."""
        self.work()
        self.open_barriers.discard(domain)
        self._release(domain)
        return True

    def _release(self, domain: bytes) -> None:
        for host in self.hosts:
            for request in host.running:
                request.passed |= request.asked and request.domain == domain

    def close_all_barriers(self) -> None:
        self.open_barriers.clear()

    def forget_clients(self) -> None:
        """The model keeps no list that could be outdated."""

    # The kernel and its clients.

    def work(self, steps: int = 1) -> None:
        for _ in range(self.dice.randint(0, steps)):
            self.step(0.001)

    def step(self, elapsed_s: float) -> None:
        self.time_s += elapsed_s
        host = self.dice.choice(self.hosts)
        if host.running:
            self._advance(host, self.dice.choice(host.running))
        if not host.off:
            host.sent_s = self.time_s
        if host.off:
            host.courtesy = not host.running and self.time_s > host.stamp_s + LEASE_S
        elif host.entry is None:
            self.numbered += 1
            host.entry, host.first_address, host.stamp_s = str(self.numbered), host.address, self.time_s
            host.heard_s = self.time_s
            self.creating.append(host)
        elif host.complete and self.dice.random() < self.activity:
            self._send(host)
        elif self.time_s > host.heard_s + 3 and not host.running:
            host.stamp_s, host.heard_s, host.courtesy = self.time_s, self.time_s, False
        for each in self.hosts:
            each.long_off |= each.off and self.time_s > min(each.heard_s, each.sent_s) + LONG_OFF_S
            each.long_off &= not any(request.passed for request in each.running) or each.off
            lost = each.must_be_recorded and any(each.name not in record.may_reclaim for record in self.disk)
            assert not lost, f"a failover at {self.time_s:.3f} s would lose the state of {each}"

    def _send(self, host: Host) -> None:
        choices = ["read", "open"] if host.linux else ["read", "open", "open and lock"]
        if host.opened:
            choices = ["read", "lock", "unlock", "close"]
        if not any(request.operation != "read" for request in host.running):
            host.courtesy = False
            domain = channel.domain(host.address).encode()
            host.running.append(Request(self.dice.choice(choices), domain, slow=self.dice.random() < 0.2))

    def _advance(self, host: Host, request: Request) -> None:
        if not request.passed:
            request.passed = request.domain in self.open_barriers
            if not request.passed and not request.asked:
                request.asked = True
                self.upcalls.append(request.domain + b" 1 \\x00000000\n")
        elif not request.slow or self.dice.random() < 0.05:
            host.running.remove(request)
            host.opened = request.operation != "close" and (host.opened or request.operation.startswith("open"))
            if request.operation != "read":
                host.locked = request.operation in ("lock", "open and lock")
                self.counts["locks"] += host.locked
            if not host.running:
                host.stamp_s = host.heard_s = self.time_s

    # The recorder's loop, and what happens to it.

    def restart_recorder(self) -> None:
        """The kernel shows a new reader all requests that have no reply yet."""
        self.keeper = Keeper(Registry(self, lambda _: None), self, lambda _: None)
        waiting = [request for host in self.hosts for request in host.running if request.asked and not request.passed]
        self.upcalls = [request.domain + b" 1 \\x00000000\n" for request in waiting]

    def round(self) -> None:
        for _ in range(5):
            self.step(self.dice.random() * 0.1)
        hosts, before = self.creating[:], self.keeper.idle_clients.dormant
        self.keeper.answer([question(Question.CREATE, host.name) for host in hosts])
        for host in hosts:
            self.creating.remove(host)
            host.complete = True
        upcalls, self.upcalls = self.upcalls, []
        try:
            self.keeper.tend(upcalls)
        except RecordUnwritable:
            self.restart_recorder()
        after = self.keeper.idle_clients.dormant
        self.counts["fell dormant"] += len(after - before)
        self.counts["woke up"] += len(before - after)
        assert not self.keeper.idle_clients.broken

    def strike(self) -> None:
        host = self.dice.choice(self.hosts)
        kind = self.dice.choice(FAULTS)
        alone = [each.address for each in self.hosts].count(host.address) == 1
        if kind == "recorder":
            self.restart_recorder()
        elif kind == "hactld":
            self.allowed = not self.allowed
        elif kind == "off":
            host.off = True
        elif kind == "off for minutes":
            self.switch_off_for(host, self.dice.uniform(100, 200))
            host.off = False
        elif kind == "reboot" and host not in self.creating:
            self.hosts[self.hosts.index(host)] = Host(host.name, host.address)
        elif kind == "new address" and not host.running:
            self.addresses += 1
            host.address = f"10.0.0.{self.addresses}"
        elif kind == "reused address" and alone and host.courtesy and not self._is_open(host.address):
            other = self.dice.choice(self.hosts)
            self.addresses += 1
            other.address, host.address = host.address, f"10.0.0.{self.addresses}"
        elif kind == "failover":
            self.fail_over()
        self.counts[kind] += 1

    def switch_off_for(self, host: Host, seconds: float) -> None:
        host.off, until_s = True, self.time_s + seconds
        while self.time_s < until_s:
            self.time_s += 4
            self.round()
        self.counts["gone with a lock"] += host.locked and host.name not in self.disk[0].may_reclaim

    def _is_open(self, address: str) -> bool:
        return channel.domain(address).encode() in self.open_barriers

    def fail_over(self) -> None:
        """Clients that must reclaim do so at once, and the others come back later."""
        keep = [host.locked and host.name in self.disk[0].may_reclaim for host in self.hosts]
        pairs = zip(self.hosts, keep, strict=True)
        self.hosts = [Host(host.name, host.address, opened=kept, locked=kept) for host, kept in pairs]
        self.creating, self.allowed, faults, self.faults = [], True, self.faults, False
        self.restart_recorder()
        self.keeper.answer([question(Question.GRACE_START)])
        while not all(host.complete for host in self.hosts if host.locked):
            self.round()
        self.keeper.answer([question(Question.GRACE_DONE)])
        self.faults = faults


def run_seed(seed: int) -> Counter[str]:
    """Returns what happened. Raises AssertionError if a lock could have been lost."""
    world = World(seed)
    try:
        for _ in range(ROUNDS):
            world.round()
            if world.dice.random() < 0.02:
                world.strike()
    except AssertionError as broken:
        raise AssertionError(f"seed {seed}: {broken}") from broken
    return world.counts


if __name__ == "__main__":
    print_counts("dormancy", run_seed)
