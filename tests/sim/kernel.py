"""The kernel of a host: mounts, exports and served addresses, which stay when hactld and node watch end.

It shuts a gate at its deadline, or removes an address when its lifetime since the last renewal is over. A mounted file
system answers reads from its cache: so a node that serves for too long gives outdated answers.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from fencing.errors import PortError
from fencing.testing.fake import FakeLabels
from fs.errors import Busy, NotPossible
from fs.health.faults import ServiceCheck, ServiceFault
from fs.model import GateMessages, GraceStatus, LinkAnswers, Usage, VolumeSpec
from fs.nfs.load.hangs import HUNG_AFTER_S, LOOK_EVERY_S
from tests.hactl.volume.fake_service import FakeService

from .disk import SUPERBLOCK, Path, Write, pack, unpack
from .loop import block, pause

if TYPE_CHECKING:
    from .host import Host

GRACE_MS = 300
"""The length of a grace period in a cluster without locks."""
FIRST_DATA_BLOCK = 100
UNMOUNT_PATIENCE_MS = 2000
DAMAGE_FOUND_MS = 2000
"""This long after each mount, a client touches the damaged part of a file system."""

HUNG_MS = HUNG_AFTER_S * 1000


class Mount:
    """`broken`: a write failed, so it accepts no more."""

    def __init__(self, path: Path, key: int, cache: dict[int, int]) -> None:
        self.path = path
        self.key = key
        self.cache = cache
        self.queued = 0
        self.broken = False
        self.since = path.world.now
        self.frozen = False
        """By `fsfreeze`: writes wait, and reads are answered."""
        self.overloaded = False
        """Other work occupies all threads of nfsd: requests wait while the disk completes I/O."""
        self.hung_at: float | None = None
        """Since when a thread of nfsd hangs in a write. Reads are answered, and keep the disk busy now and then."""
        self._under_way: set[int] = set()
        self._waiting: dict[int, list[Callable[[bool], None]]] = {}

    def write(self, number: int, value: int, done: Callable[[bool], None]) -> None:
        """To the disk. `done(False)`: it failed, or its outcome is unknown. One write per block is on its way; of those
        that wait, only the newest value is sent."""
        self.cache[number] = max(value, self.cache.get(number, 0))
        waiting = self._waiting.setdefault(number, [])
        waiting.append(done)
        if len(waiting) == 1 and number not in self._under_way:
            self._send(number)

    def _send(self, number: int) -> None:
        callbacks, self._waiting[number] = self._waiting[number], []
        self._under_way.add(number)
        self.queued += 1

        def answered(result: Any) -> None:
            self.path.host.when_unfrozen(lambda: self._written(number, result, callbacks))

        Write(self.path, number, pack(self.cache[number], self.key), answered).send()

    def _written(self, number: int, result: Any, callbacks: list[Callable[[bool], None]]) -> None:
        self.queued -= 1
        self._under_way.discard(number)
        self.broken = self.broken or isinstance(result, PortError)
        for done in callbacks:
            done(not isinstance(result, PortError))
        if self._waiting[number] and not self.broken:
            self._send(number)


class Kernel:
    def __init__(self, host: Host) -> None:
        self.host = host
        self.world = host.world
        self.mounts: dict[str, Mount] = {}
        self.dying: list[tuple[str, Mount]] = []
        """Unmounted by force, while writes were queued."""
        self.exported: set[str] = set()
        self.tracked: set[str] = set()
        self.grace_since: dict[str, float] = {}
        self._shut_at: dict[str, float] = {}
        self.given_up: set[str] = set()
        self.refusing: set[str] = set()
        """Their requests are answered, and no new ones accepted."""
        self.connected = True
        self.link_changed: Callable[[], object] = lambda: None
        """The interface to the client network has a carrier. A reboot does not change that."""
        self.vlan = 0
        """The VLAN of that interface. The clients are in VLAN 0."""
        self.without_link: set[str] = set()
        self.without_address: set[str] = set()
        self.service_faults: Counter[str] = Counter()
        """How often a fault has struck the service of each volume."""
        self.slow_ms = 0.0
        """The CPU time that each step of a start needs in addition."""
        self.busy_until = 0.0

    def crash(self) -> None:
        self.mounts, self.dying = {}, []
        self.exported, self.tracked, self.given_up, self.refusing = set(), set(), set(), set()
        self.grace_since, self._shut_at = {}, {}
        self.without_link, self.without_address = set(), set()

    def thawed(self) -> None:
        """The timers that ran out meanwhile come first."""
        for volume in [volume for volume, at in self._shut_at.items() if at <= self.world.now]:
            del self._shut_at[volume]

    def clocks_were_stopped(self, since: float, for_ms: float) -> None:
        for volume, at in self._shut_at.items():
            if at > since:
                self._shut_at[volume] = at + for_ms

    def renew_gate(self, volume: str, until_ms: float) -> None:
        """`until_ms`: on this host's clock."""
        volume = self.host.cluster.first_name(volume)
        was_open = self.gate_open(volume)
        self._shut_at[volume] = self.host.true_time(until_ms)
        self.host.cluster.checker.gate_renewed(self.host, volume, self._shut_at[volume])
        if not was_open and self.gate_open(volume):
            self.host.cluster.observers.opened(self.host, volume)

    def close_gate(self, volume: str) -> None:
        self._shut_at.pop(self.host.cluster.first_name(volume), None)

    def gate_shut_at(self, volume: str) -> float | None:
        """True time; None: it is closed."""
        at = self._shut_at.get(volume)
        return at if at is not None and at > self.world.now else None

    def gate_open(self, volume: str) -> bool:
        return self._shut_at.get(volume, 0.0) > self.world.now

    def serves(self, volume: str) -> bool:
        return self.gate_open(volume) and volume in self.exported and volume in self.mounts

    def admits(self, volume: str) -> bool:
        return self.serves(volume) and volume not in self.refusing

    def unmount(self, volume: str) -> None:
        """Writes that are queued keep the disk in use."""
        mount = self.mounts.pop(volume, None)
        if mount is not None and mount.queued:
            self.dying.append((volume, mount))

    def delete_link(self, volume: str) -> None:
        self.without_link.add(volume)
        self.without_address.add(volume)

    def add_address(self, volume: str) -> bool:
        """Returns False if the link is missing."""
        volume = self.host.cluster.first_name(volume)
        if volume in self.without_link:
            return False
        self.without_address.discard(volume)
        return True

    def reachable(self, volume: str) -> bool:
        """Whether packets pass between the clients and the floating IP."""
        return self.answers_in(0, volume)

    def connect(self, connected: bool) -> None:
        before, self.connected = self.connected, connected
        if before != connected:
            self.link_changed()

    async def watch_links(self, changed: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()
        self.link_changed = lambda: loop.call_soon(changed)
        await asyncio.Event().wait()

    def answers_in(self, vlan: int, volume: str) -> bool:
        return self.connected and self.vlan == vlan and volume not in self.without_address and self.gate_open(volume)

    def _replies(self, volume: str) -> bool:
        return self.admits(volume) and self.reachable(volume) and not self.mounts[volume].overloaded

    def renews_leases(self, volume: str) -> bool:
        """A renewal needs a thread of nfsd, but no disk. An overloaded nfsd frees threads while its disk answers."""
        if self.host.frozen or not (self.admits(volume) and self.reachable(volume)):
            return False
        mount = self.mounts[volume]
        return not (mount.overloaded and mount.path.cuts)

    def takes_reads(self, volume: str) -> bool:
        """Readers stand for new clients, which nfsd accepts only after the client-tracking daemon has recorded them."""
        return self._replies(volume) and volume in self.tracked

    def takes_writes(self, volume: str) -> bool:
        if not self._replies(volume):
            return False
        mount = self.mounts[volume]
        return not (mount.broken or mount.frozen) and mount.hung_at is None

    def read(self, volume: str, number: int) -> int | None:
        return self.mounts[volume].cache.get(number, 0) if self.takes_reads(volume) else None

    def write(self, volume: str, number: int, value: int, done: Callable[[bool], None]) -> None:
        """`done` is called with the outcome, unless the reply cannot leave this host."""
        if not self.takes_writes(volume):
            return
        mount = self.mounts[volume]
        if volume in self.host.cluster.damaged and self.world.now - mount.since >= DAMAGE_FOUND_MS:
            mount.broken = True
            return
        mount.write(number, value, lambda good: done(good) if self.serves(volume) and self.reachable(volume) else None)

    def in_use(self, unit: str) -> str:
        if any(mount.path.unit.name == unit for mount in self.mounts.values()):
            return "a mounted file system"
        if any(mount.path.unit.name == unit and mount.queued for _, mount in self.dying):
            return "writes that wait"
        return ""


class NoSnapshots:
    def watch(self) -> tuple[int, str]:
        return 0, ""


class NoClients:
    """No simulated client has a fence agent, so none can be found dead."""

    def rows(self):
        return []


class SimNeighbours:
    """Stands in for `fs.address.links._neighbours.Neighbours`."""

    CLIENT = "10.9.0.200"

    def __init__(self, host: Host, volume: str, floating: str) -> None:
        self._host, self._volume, self._floating = host, volume, floating
        self._answers: LinkAnswers | None = None

    def candidates(self, clients: object) -> list[str]:
        return [self.CLIENT]

    def ask(self, addresses: list[str]) -> None:
        kernel = self._host.kernel
        macs = {self.CLIENT: "client"} if kernel.connected and not kernel.vlan else {}
        for other in self._host.cluster.hosts.values():
            if kernel.connected and not other.frozen and other.kernel.answers_in(kernel.vlan, self._volume):
                macs[self._floating] = other.name
        found = {address: macs.get(address, "") for address in addresses}
        if self._volume not in kernel.without_link:
            own = f"10.9.0.{100 + self._host.number}"
            self._answers = LinkAnswers(floating=self._floating, interface="eth0", host=own, macs=found)

    def answers(self) -> LinkAnswers | None:
        answers, self._answers = self._answers, None
        return answers


class SimVolumeService(FakeService):
    """Stands in for `fs._service.VolumeService`."""

    def __init__(self, host: Host, spec: VolumeSpec) -> None:
        self._host = host
        self._kernel = host.kernel
        self._path = host.paths[spec.device]
        self._name = host.cluster.first_name(spec.name)
        self._lock = host.cluster.locks.get(self._name)
        self.spec = spec
        self.snapshots = NoSnapshots()
        self.clients = NoClients()
        self.neighbours, self.client_hosts = SimNeighbours(host, self._name, str(spec.interface.ip)), []

    def _work(self, low_ms: float, high_ms: float) -> None:
        draw = self._host.world.random
        slow = 10 if draw.random() < 0.02 else 1
        pause(self._host.world.current, draw.uniform(low_ms, high_ms) * slow)

    def _compute(self) -> None:
        world = self._host.world
        began = world.now
        while world.now < began + self._kernel.slow_ms:
            self._kernel.busy_until = world.now + 100
            pause(world.current, 100)

    def prepare(self) -> None:
        self._kernel.refusing.discard(self._name)
        self._kernel.without_link.discard(self._name)
        if self._lock is not None and (nfsd := self._lock.nfsd_on(self._host)):
            nfsd.withholds = False

    ensure_prepared = prepare

    def allow(self, clients: tuple[str, ...], served: object, parents: object = ()) -> None:
        pass

    def mount(self, *, expect_clean: bool) -> str:
        kernel, path = self._kernel, self._path
        if self._name in kernel.mounts:
            return "was mounted"
        self._compute()
        if kernel.in_use(path.unit.name):
            raise NotPossible(self._name, "the disk is in use", "try again")
        key = kernel.host.cluster.checker.key_of(self._host, self._name)
        blocks = path.run("read", False, lambda: dict(path.unit.blocks))
        cache = {
            number: unpack(data)[0]
            for number, data in blocks.items()
            if FIRST_DATA_BLOCK <= number < FakeLabels.FIRST_BLOCK
        }
        mount = Mount(path, key, cache)

        def replay(answer: Callable[[Any], None]) -> None:
            mount.write(SUPERBLOCK, 1, answer)

        kernel.mounts[self._name] = mount  # from here on the disk is in use
        try:
            good = block(self._host.world.current, replay)
        finally:
            if kernel.mounts.get(self._name) is mount and (mount.broken or mount.queued):
                kernel.unmount(self._name)
        if not good:
            raise NotPossible(self._name, "the journal cannot be replayed", "look at the disk")
        self._work(1, 15)
        return "replay"

    def remove_source(self) -> None:
        pass

    def check_writes(self) -> None:
        """The simulated file system shuts down at a failed write, as XFS does when its log fails."""

    def is_overfull(self) -> bool:
        return False

    def damaged(self) -> bool:
        mount = self._kernel.mounts.get(self._name)
        return mount is not None and mount.broken

    def check(self, served: bool) -> ServiceCheck:
        kernel, name = self._kernel, self._name
        faults = {} if kernel.connected else {ServiceFault.NETWORK: "the interface to the client network is down"}
        if not served:
            return self._with_hang(ServiceCheck(faults=faults))
        mount = kernel.mounts.get(name)
        if name in kernel.without_link:
            faults[ServiceFault.LINK] = "the link is missing or down"
        elif name in kernel.without_address or not (self._host.exact or kernel.gate_open(name)):
            faults[ServiceFault.ADDRESS] = "the floating IP is missing"
        if name not in kernel.tracked:
            faults[ServiceFault.TRACKER] = "the client-tracking daemon is not running"
        if name not in kernel.exported:
            faults[ServiceFault.NFSD] = "nfsd is stopped"
        elif mount is not None and mount.overloaded:
            faults[ServiceFault.NO_REPLY] = "nfsd does not reply"
        if mount is None:
            faults[ServiceFault.MOUNT] = "the file system is no longer mounted"
        elif mount.frozen:
            faults[ServiceFault.FROZEN] = "the file system is frozen, and writes wait"
        waits = ServiceFault.NO_REPLY in faults
        check = ServiceCheck(faults=faults, io_done=self.io_done() if waits else 0, no_free_thread=waits)
        if (check := self._with_hang(check)).hung_ms:
            faults.setdefault(ServiceFault.NO_REPLY, "a request hangs in the kernel")
        return check

    def _with_hang(self, check: ServiceCheck) -> ServiceCheck:
        world, mount = self._host.world, self._kernel.mounts.get(self._name)
        if (
            mount is None
            or mount.hung_at is None
            or (hung_ms := world.now - mount.hung_at - LOOK_EVERY_S * 1000) < HUNG_MS
        ):
            return check
        unexplained = not (mount.overloaded or mount.queued) and world.random.random() < 0.5
        return replace(check, io_done=self.io_done(), hung_ms=round(hung_ms), unexplained=unexplained)

    def since_refusal_s(self) -> float:
        return (self._host.world.now - self._path.no_space_at) / 1000

    def reset(self) -> bool:
        if self._name not in self._kernel.exported:
            return False
        self.remove_address()
        return True

    def thaw(self) -> None:
        if mount := self._kernel.mounts.get(self._name):
            mount.frozen = False

    def io_done(self) -> int:
        mount = self._kernel.mounts.get(self._name)
        busy = mount is not None and (mount.overloaded or mount.hung_at is not None) and not self._path.cuts
        return self._path.answered + (int(self._host.world.now) if busy else 0)

    def note_admitting(self) -> None:
        pass

    def restart_tracking(self) -> None:
        self.start_tracking()

    def start_tracking(self) -> None:
        self._compute()
        self._must_be_mounted()
        self._work(1, 10)
        if self._host.python_error and self._name not in self._kernel.tracked:
            raise NotPossible(self._name, "the recorder exited immediately", "see its log")
        self._kernel.tracked.add(self._name)

    def start_nfsd(self) -> bool:
        self._compute()
        adopted = self.nfsd_runs()
        self._must_be_mounted()
        if self._name not in self._kernel.tracked | self._kernel.exported:
            raise NotPossible(self._name, "nobody tracks the clients", "start the tracking")
        self._work(1, 10)
        if self._name not in self._kernel.exported:
            self._kernel.exported.add(self._name)
            self._kernel.grace_since[self._name] = self._host.world.now
            if self._lock is not None:
                self._lock.nfsd_started(self._host)
            self._kernel.host.cluster.checker.exported(self._host, self._name)
        return not adopted

    def nfsd_runs(self) -> bool:
        return self._name in self._kernel.exported

    def _must_be_mounted(self) -> None:
        if self._name not in self._kernel.mounts:
            raise NotPossible(self._name, "it is not mounted", "mount it")

    def answered_elsewhere(self) -> bool:
        self.prepare()
        pause(self._host.world.current, 80)
        return self._kernel.connected and any(
            other.kernel.answers_in(self._kernel.vlan, self._name) and not other.frozen
            for other in self._host.cluster.hosts.values()
            if other is not self._host
        )

    def wake_clients(self) -> None:
        if self._kernel.connected and not self._kernel.vlan:
            self._host.cluster.clients.announced(self._host, self._name)
            if self._lock is not None:
                self._lock.called()
                self._host.world.after(1, self._lock.send_requests)

    def call_clients(self, awaited: frozenset[bytes]) -> None:
        if awaited and self._lock is not None and self._kernel.connected and not self._kernel.vlan:
            self._lock.called()

    def gate(self) -> GateMessages:
        self.prepare()
        return GateMessages(fd=0, renew=b"", close=b"", refuse=b"", admit=b"", attach=b"", stay=b"")

    def start(self) -> str:
        return ""

    def stop_units(self, within_s: float) -> str:
        return ""

    def flush(self) -> None:
        self._outwait_hang()

    def _outwait_hang(self) -> None:
        while (mount := self._kernel.mounts.get(self._name)) and mount.hung_at is not None:
            pause(self._host.world.current, 50)

    def trouble(self) -> str:
        return ""

    def needs_daemon(self) -> bool:
        return False

    def load(self) -> None:
        return None

    def traffic(self) -> None:
        return None

    def usage(self) -> Usage:
        return Usage(size_bytes=1 << 30, free_bytes=1 << 29, files_free=1 << 20, errors=0, mirror=(0, 0))

    def after_grace(self) -> None:
        """The simulation has no snapshot pool."""

    def save_peers(self) -> GraceStatus:
        return self.grace_status()

    def grace_status(self) -> GraceStatus:
        if self._lock is not None and (nfsd := self._lock.nfsd_on(self._host)):
            return nfsd.status()
        since = self._kernel.grace_since.get(self._name)
        over = since is None or self._host.world.now - since > GRACE_MS
        active = None if self._name not in self._kernel.exported else not over
        return GraceStatus(active=active, known=1, returned=int(over), reclaimed=int(over), states=0)

    def end_grace(self) -> None:
        self._kernel.grace_since.pop(self._name, None)
        if self._lock is not None and (nfsd := self._lock.nfsd_on(self._host)):
            nfsd.end_grace()

    def recall_delegations(self, within_s: float) -> str:
        """The simulated nfsd grants none."""
        return ""

    def unreached(self, earlier: object) -> set[str]:
        """The simulated clients have no connections."""
        return set()

    def awaited_by_move(self) -> tuple[str, ...]:
        nfsd = self._lock.nfsd_on(self._host) if self._lock is not None else None
        return nfsd.awaited() if nfsd else ()

    def lease_s(self) -> int:
        return self.spec.lease_s

    def withhold_renewals(self) -> None:
        if nfsd := self._lock.nfsd_on(self._host):
            nfsd.withholds = True

    def write_back(self) -> None:
        pass

    def finish_requests(self, within_s: float) -> None:
        pass

    def remove_address(self) -> None:
        self._kernel.close_gate(self._name)

    def stop_nfsd(self) -> None:
        self._outwait_hang()
        while (mount := self._kernel.mounts.get(self._name)) and mount.frozen and self._name in self._kernel.exported:
            pause(self._host.world.current, 50)  # Its threads wait for write access.
        self._work(1, 10)
        self._kernel.exported.discard(self._name)

    can_seal = True

    def stop_tracking(self, *, keep_idle: bool = False) -> None:
        if not keep_idle:
            self._kernel.tracked.discard(self._name)

    def seal(self) -> bool:
        """Sometimes it fails, as it always does for LVM."""
        mount = self._kernel.mounts.get(self._name)
        if mount is None or mount.queued or mount.broken or self._host.world.random.random() < 0.3:
            return False
        mount.broken = True
        return True

    def deactivate(self, force: bool = False) -> None:
        kernel = self._kernel
        mount = kernel.mounts.get(self._name)
        if mount is None:
            return
        if self._name in kernel.exported:
            raise Busy(self._name, "nfsd still uses it", "stop nfsd")
        if self._name in kernel.tracked:
            raise Busy(self._name, "the recorder still has its disk open", "stop the recorder")
        waited = 0.0
        while mount.queued and not mount.broken and not force:
            if waited >= UNMOUNT_PATIENCE_MS:
                raise Busy(self._name, "writes still wait", "try again")
            pause(self._host.world.current, 50)
            waited += 50
        self._work(1, 80 if force else 5)  # After a seal, the next primary may be faster than this.
        kernel.unmount(self._name)

    def close(self) -> None:
        pass
