"""A simulated cluster: hosts, network, shared disks, clients and checker; and what stands in for the real system in the
shipped code (`seams`)."""

from __future__ import annotations

import contextlib
import logging
import zlib
from collections.abc import Callable, Container, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import replace
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from cryptography.exceptions import InvalidTag

from fencing.acquisition.witness import WITNESS_FS
from fencing.errors import FencingError
from fencing.label import Disk, Label
from fencing.model import Identity
from fencing.testing.fake import own, seed_label
from hactl.cluster.history.store import History
from hactl.cluster.witness import RECORD as WITNESS_RECORD
from hactl.config.settings import Config
from hactl.volume.record import Held, Records
from hactl.volume.steps.activity import ThreadSample
from hactl.volume.steps.turns import Turns
from hactl.volume.storage.fenced_disk import FencedDisk
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.options import RESERVATION
from nodewatch.config.timing import Timing
from nodewatch.consensus.stable import Stable
from nodewatch.core.watch import NodeWatch
from nodewatch.wire.frames import Stamp

from . import files
from .checker import Checker
from .clients import Clients
from .config import UUID, WITNESS_WWID, cluster_config, parsed, toml
from .disk import Path, SimLabels, Unit, open_lun
from .host import FOREIGN_DEVICE, WITNESS_DEVICE, Host
from .kernel import Kernel, SimVolumeService
from .locks import DEAD_OWNER, GRACE_S, LEASE_S, ContendedLock
from .loop import WorkerLock
from .network import Network
from .observers import Observers
from .outages import Outages
from .power import FenceAgents
from .process import CONFIG, KEY, DaemonProcess, SimClient, WatchProcess
from .world import World

if TYPE_CHECKING:
    from .process import Process

FIRST_EPOCH = 3


class Cluster:
    """`make_watch` is a subclass of the core, for tests that break it or look at it. With `together`, n1 had all
    volumes last. With `locks`, each volume has a contended lock, and its clients determine the grace periods."""

    def __init__(
        self,
        world: World,
        *,
        nodes: int = 3,
        non_voters: int = 0,
        links: int = 1,
        volumes: int = 1,
        writers: int = 2,
        persists: bool = True,
        aborts: bool = True,
        queue_s: int = 0,
        timing: Timing | None = None,
        together: bool = False,
        locks: bool = False,
        witness: bool = False,
        levels: tuple[str, ...] = (RESERVATION,),
        distrust: tuple[str, ...] = (),
        make_watch: type[NodeWatch] = NodeWatch,
    ) -> None:
        self.world = world
        self.config = cluster_config(
            nodes, timing, links, non_voters, witness=witness, levels=levels, distrust=distrust
        )
        """As the cluster was created. `config_on` returns what a host has now."""
        self._toml = toml(self.config)
        self.make_watch = make_watch
        self.writers = writers
        self.queue_s = queue_s
        """How long the hosts let I/O wait for lost storage, at least."""
        self._aborts = aborts
        self._risk = ", ".join(name for name, kept in (("persistence", persists), ("abort", aborts)) if not kept)
        self.volumes = [f"v{index}" for index in range(1, volumes + 1)]
        self.renamed: dict[str, str] = {}
        """New name -> the one in `volumes`, by which everything here knows it."""
        self.damaged: set[str] = set()
        """Volumes with damage that no journal replay repairs."""
        self.numbers = {node.name: node.number for node in self.config.nodes}
        self.checker = Checker(self)
        self.observers = Observers()
        self.network = Network(self)
        self.agents = FenceAgents(self)
        self.locks = {volume: ContendedLock(self, volume) for volume in self.volumes if locks}
        self.units = {f"/dev/sd{chr(96 + i)}": self._unit(f"lun{i}", persists) for i in range(1, volumes + 1)}
        self.foreign = self._unit("foreign", True)
        self.checker.add_disk(self.foreign, "", 0)
        self.witness = self._unit(WITNESS_WWID, True) if witness else None
        drift = self.config.timing.drift_percent / 100
        self.hosts = {node.number: self._host(node.number, drift) for node in self.config.nodes}
        for index, volume in enumerate(self.volumes):
            self._format(volume, list(self.units.values())[index], self.hosts[1 if together else index % nodes + 1])
        if self.witness is not None:
            self._format_witness(self.witness)
        self.clients = Clients(self)
        self.outages = Outages(self)

    def _unit(self, name: str, persists: bool) -> Unit:
        return Unit(self.world, self.checker, name, persists=persists, aborts=self._aborts)

    def _host(self, number: int, drift: float) -> Host:
        host = Host(self.world, number, drift)
        host.cluster = self  # type: ignore[attr-defined]
        host.kernel = Kernel(host)
        host.install(self._toml)
        devices = {**self.units, FOREIGN_DEVICE: self.foreign}
        if self.witness is not None:
            devices[WITNESS_DEVICE] = self.witness
        found = reversed(devices.items()) if self.world.chance(0.5) else devices.items()
        host.paths = {device: Path(host, unit) for device, unit in found}
        host.watch = WatchProcess(host)
        host.daemon = DaemonProcess(host)
        return host

    def _format(self, volume: str, unit: Unit, owner: Host) -> None:
        """As it was left by `owner` when the cluster was stopped."""
        seed_label(unit, self._label(volume, unit.name, owner.name))
        key = Identity(cluster_uuid=UUID, node=owner.number, node_name=owner.name).key(FIRST_EPOCH)
        own(unit, owner.paths[self.device_of(unit)].nexus, key.value)
        self.checker.add_disk(unit, volume, FIRST_EPOCH)

    def _format_witness(self, unit: Unit) -> None:
        """As `hactl witness add` on n1 leaves it."""
        seed_label(unit, replace(self._label("witness", unit.name, ""), fstype=WITNESS_FS, address="", risk=""))
        key = Identity(cluster_uuid=UUID, node=1, node_name="n1").key(FIRST_EPOCH)
        own(unit, self.hosts[1].paths[WITNESS_DEVICE].nexus, key.value)
        self.checker.add_disk(unit, "", FIRST_EPOCH)

    def label_foreign(self, volume: str) -> None:
        """Labels the foreign disk as this volume, with a newer epoch."""
        label = self._label(volume, self.foreign.name, "n1")
        seed_label(self.foreign, replace(label, volume_uuid="of another volume", epoch=label.epoch + 1000))

    def _label(self, volume: str, wwid: str, owner: str) -> Label:
        return Label(
            cluster_uuid=UUID,
            cluster_name="sim",
            volume=volume,
            volume_uuid=f"uuid-{volume}",
            epoch=FIRST_EPOCH,
            owner=owner,
            wanted="started",
            wwids=(wwid,),
            fstype="ext4",
            address="10.9.0.1/24",
            lease_s=LEASE_S,
            grace_s=GRACE_S,
            seq=1,
            risk=self._risk,
            records_apart=True,
        )

    def first_name(self, volume: str) -> str:
        return self.renamed.get(volume, volume)

    def device_of(self, unit: Unit) -> str:
        return next(device for device, each in self.units.items() if each is unit)

    def units_of(self, volume: str) -> list[Unit]:
        return [list(self.units.values())[self.volumes.index(volume)]]

    def path_to(self, host: Host, volume: str) -> Path:
        return host.paths[self.device_of(self.units_of(volume)[0])]

    def config_on(self, host: Host) -> ClusterConfig:
        """Returns what the host's hactl.toml says."""
        text = host.files.present[CONFIG]
        return self.config if text == self._toml else parsed(text)

    def newest_toml(self) -> str:
        return max(self.hosts.values(), key=lambda host: self.config_on(host).version).files.present[CONFIG]

    def config_of(self, host: Host) -> Config:
        return Config(cluster=self.config_on(host), me=host.name, number=host.number)

    def make_core(self, host: Host, stored: Stable) -> NodeWatch:
        config = self.config_on(host)
        me = config.nodes[host.number - 1]
        return self.make_watch(
            config=config, me=me, key=KEY, stored=stored, now_ms=host.clock_ms(), exact_gates=host.exact
        )

    def start(self) -> None:
        for host in self.hosts.values():
            self.world.after(self.world.random.uniform(0, 200), host.watch.start)
            self.world.after(self.world.random.uniform(100, 500), host.daemon.start)
        self.clients.start()
        self.outages.start()
        for lock in self.locks.values():
            lock.start()

    def leader(self) -> Host | None:
        """Of several, the one with the newest term."""
        views = [(host, host.watch.core.view(host.clock_ms())) for host in self.hosts.values() if host.watch.alive]
        leaders = [(view.term, host.number, host) for host, view in views if view.role == "leader"]
        return max(leaders)[2] if leaders else None

    def server(self, volume: str) -> Host | None:
        return next((host for host in self.hosts.values() if host.kernel.gate_open(volume)), None)

    def command(self, verb: str, **args: str) -> None:
        """`hactl VERB` on the leader."""
        leader = self.leader()
        assert leader is not None and leader.daemon.node is not None
        process, work = leader.daemon, leader.daemon.command(verb, args)
        process.when_running(lambda: process.spawn(work))

    def is_astray(self, volume: str) -> bool:
        """Whether a host has the floating IP in the wrong VLAN."""
        return any(host.kernel.vlan and host.kernel.gate_open(volume) for host in self.hosts.values())

    def unsettled(self, since: float, excused: Container[str] = ()) -> str | None:
        """None if all nodes but the excused follow one leader, none of them is revoked, and every client was served
        since then; else what is missing. `excused` may also name volumes."""
        hosts = [host for host in self.hosts.values() if host.name not in excused]
        views = [host.watch.core.view(host.clock_ms()) for host in hosts if host.watch.alive]
        leaders = {view.leader for view in views}
        if len(views) < len(hosts) or len(leaders) != 1 or None in leaders:
            return f"leaders {sorted(map(str, leaders))} of {len(views)} nodes"
        seen = [(view.me, name, node) for view in views for name, node in view.nodes.items()]
        revoked = [(me, name) for me, name, node in seen if node.revoked and name not in excused]
        if revoked:
            return f"revoked {revoked}"
        without = [view.me for view in views if not view.lease_left_ms]
        if without:
            return f"no lease: {without}"
        late = self.checker.late_keys(excused)
        if late:
            return f"registered by late commands and not removed: {late}"
        clients = [client for client in self.clients.all if client.volume not in excused]
        waiting = [client.name for client in clients if client.answered_at <= since]
        locks = [lock for volume, lock in self.locks.items() if volume not in excused and lock.undecided(since)]
        if locks and not waiting and all(lock.awaits_a_dead_owner() for lock in locks):
            return DEAD_OWNER
        waiting += [f"the lock of {lock.volume}" for lock in locks]
        return f"not served: {waiting}" if waiting else None

    def bury(self) -> None:
        """The run is over: ends all processes."""
        self.world.over = True
        for host in self.hosts.values():
            host.watch.kill()
            host.daemon.kill()


class FastSeal:
    """Stands in for ChaCha20-Poly1305: authenticates, but does not encrypt."""

    def __init__(self, key: bytes) -> None:
        self._start = zlib.crc32(key)

    def encrypt(self, nonce: bytes, body: bytes, header: bytes) -> bytes:
        return body + self._tag(nonce, body, header)

    def decrypt(self, nonce: bytes, sealed: bytes, header: bytes) -> bytes:
        body = sealed[:-16]
        if sealed[-16:] != self._tag(nonce, body, header):
            raise InvalidTag
        return body

    def _tag(self, nonce: bytes, body: bytes, header: bytes) -> bytes:
        return b"%016x" % zlib.crc32(body, zlib.crc32(header, zlib.crc32(nonce, self._start)))


def fast_stamp(stamp: Stamp, frame: bytes) -> bytes:
    """Stands in for the keyed BLAKE2b."""
    return b"%08x" % zlib.crc32(frame, zlib.crc32(stamp._key))


class SimRecords(Records):
    """Informs the checker."""

    def __init__(self, stable: Any, boot: Any) -> None:
        super().__init__(stable, boot)
        self._host: Host = stable.files.world.current.host

    def intend(self, volume: str, epoch: int) -> None:
        super().intend(volume, epoch)
        if volume == WITNESS_RECORD:
            return
        cluster = self._host.cluster
        cluster.checker.intended(self._host, cluster.first_name(volume), epoch)
        cluster.observers.acquiring(self._host, cluster.first_name(volume))

    def hold(self, volume: str, held: Held) -> None:
        super().hold(volume, held)
        cluster = self._host.cluster
        cluster.checker.acquired(self._host, cluster.first_name(volume), held)

    def forget(self, volume: str) -> None:
        super().forget(volume)
        cluster = self._host.cluster
        cluster.checker.forgotten(self._host, cluster.first_name(volume))

    def free_bytes(self) -> int:
        return 1 << 40


class SimHistory(History):
    """A line is written, and not kept."""

    def _append(self, takeover: dict[str, Any]) -> None:
        files.must_take(self.path)  # type: ignore[arg-type]


class NoApi:
    """Administrators call `DaemonProcess.command` instead."""

    def __init__(self, process: DaemonProcess) -> None:
        self._process = process

    async def listen(self, path: object) -> NoApi:
        self._process.listening = True
        return self

    def close(self) -> None:
        self._process.listening = False


class NoNotices:
    """Only NVMe disks send notices; the simulated ones are SCSI."""

    def __init__(self, runtimes: object) -> None:
        pass

    def open(self) -> None:
        pass

    def close(self) -> None:
        pass


class StoryHandler(logging.Handler):
    """Writes the log of the hactld that runs into the story."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        if (process := self._world.current) is not None:
            self._world.note(process.host.name, f"hactld {record.getMessage()}")
            process.host.daemon.recent_log.handle(record)
        if record.levelno >= logging.CRITICAL:
            self._world.fail(f"{process.host.name}: {record.getMessage()}")


@contextlib.contextmanager
def seams(world: World) -> Iterator[None]:
    """Meanwhile the shipped code uses the simulated host whose process runs."""

    def process() -> Process:
        assert world.current is not None, "shipped code runs outside a process"
        return world.current

    def sample_thread(thread_id: int) -> ThreadSample:
        return ThreadSample(runnable=world.now < process().host.kernel.busy_until)

    def disks() -> list[Disk]:
        return [listed(device, path) for device, path in process().host.paths.items()]

    with contextlib.ExitStack() as stack:
        for target, stand_in in {
            "hactl.daemon.schedule.lock_code": lambda: None,
            "nodewatch.wire.frames.ChaCha20Poly1305": FastSeal,
            "nodewatch.wire.frames.Stamp.of": fast_stamp,
            "hactl.daemon.parts.NodeWatchClient": lambda: SimClient(process()),
            "hactl.node.clock_ms": lambda: process().host.clock_ms(),
            "hactl.volume.steps.gate.clock_ms": lambda: process().host.clock_ms(),
            "hactl.cluster.witness.clock_ms": lambda: process().host.clock_ms(),
            "hactl.cluster.witness.time": SimpleNamespace(monotonic=lambda: process().host.clock() / 1000),
            "hactl.cluster.witness.open_lun": lambda device: open_lun(process().host, device),
            "hactl.cluster._fence_agent._execute": lambda *run: process().host.cluster.agents.execute(*run[:2]),
            "hactl.daemon.service.NvmeNotices": NoNotices,
            "hactl.daemon.schedule.watch_links": lambda changed: process().host.kernel.watch_links(changed),
            "hactl.daemon.parts.make_turns": lambda: Turns(2),
            "hactl.daemon.parts.boot_id": lambda: str(process().host.boots),
            "hactl.daemon.parts.Records": SimRecords,
            "hactl.daemon.parts.History": SimHistory,
            "hactl.daemon.service.Api": lambda verbs, streams: NoApi(process().host.daemon),
            "hactl.volume.record.write_atomic": files.write,
            "nodewatch.consensus._reserved_file.write": files.write_reserved,
            "nodewatch.consensus._reserved_file.reserve": files.reserve,
            "hactl.config.files.write_atomic": files.write,
            "hactl.cluster.releases.write_atomic": files.write,
            "hactl.config.files.ConfigFile.keys": lambda self: (KEY,),
            "hactl.volume.health.helper_check.installation": lambda: process().host.python_error,
            "hactl.volume.health.helper_check.trial": lambda: process().host.python_error,
            "hactl.volume.upkeep.paths.retired": list,
            "hactl.volume.upkeep.paths.path_states": lambda devices: {device: {device: ""} for device in devices},
            "hactl.volume.upkeep.paths.queueing_s": lambda luns: dict.fromkeys(luns, process().host.cluster.queue_s),
            "hactl.volume.steps.batch.run_together": in_turn,
            "hactl.volume.steps.activity.sample_thread": sample_thread,
            "hactl.volume.storage.disks.disks": disks,
            "hactl.volume.storage.disks.device_generation": object,
            "hactl.volume.storage.disks.look_again": lambda old: look_at(old.device, process().host.paths[old.device]),
            "hactl.volume.storage.disks.look_at": lambda device: look_at(device, process().host.paths[device]),
            "hactl.volume.wiring.FencedDisk": lambda **own: FencedDisk(**own, _writing_labels=WorkerLock(process())),
            "hactl.volume.wiring.open_lun": lambda device, labelled: open_lun(process().host, device),
            "hactl.volume.wiring.VolumeService": lambda spec: SimVolumeService(process().host, spec),
            "hactl.volume.storage.interface.partition": lambda device, number: device,
        }.items():
            stack.enter_context(patch(target, stand_in))
        log = logging.getLogger("hactl")
        log.setLevel(logging.INFO)
        stack.enter_context(patch.multiple(log, handlers=[StoryHandler(world)], propagate=False))
        try:
            yield
        finally:
            world.over = True


def in_turn(calls: Sequence[Callable[[], object]]) -> list[Future[object]]:
    """Stands in for `run_together`. No simulated check waits for anything."""
    futures = [Future[object]() for _ in calls]
    for future, call in zip(futures, calls, strict=True):
        try:
            future.set_result(call())
        except Exception as error:
            future.set_exception(error)
    return futures


def listed(device: str, path: Path) -> Disk:
    return Disk(device=device, wwid=path.unit.name, size_bytes=0, label=None)


def look_at(device: str, path: Path) -> Disk:
    disk = listed(device, path)
    try:
        found = SimLabels(path).read()
    except FencingError as error:
        return replace(disk, label=error)
    return replace(disk, label=found.label, problem=found.damage) if found else disk
