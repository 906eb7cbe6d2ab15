"""VolumeService: the order of the steps that concern more than one part of a served volume.

The parts are `file_system`, `nfs`, `address` and `units`. A step that concerns only one of them is called on that part.

Here and in the parts, every method blocks and may be repeated. It looks in the kernel for what is there, so a new
hactld continues with what an earlier one left. Unless a method says otherwise, only the volume's worker thread may call
it, after `namespace.enter()`.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace

from fs._units import Units
from fs.address._floating_ip import FloatingAddress, Namespace
from fs.adoption._legacy_import import LegacyImport
from fs.errors import FsError
from fs.health._inspector import Inspector
from fs.health._local_users import end_local_users
from fs.health._space import SpaceWatch
from fs.health.faults import ServiceCheck
from fs.kernel._host_settings import HOST
from fs.kernel.threads._background import BackgroundThread
from fs.model import GateMessages, GraceStatus, Interface, Mounted, VolumeSpec
from fs.mount._file_system import FileSystem, Served, ThinSnapshots
from fs.nfs._server import RUN, NfsServer
from fs.nfs._writers import bytes_written

__all__ = ["SpaceWatch", "VolumeService"]

_PREPARED_S = 3.0
"""A backup node prepares more often than that, so its failover need not."""
_FIRST_RECORD_S = 0.1
"""The record has the previous server's clock until it is written again. That must not delay the first reclaims."""


class VolumeService:
    def __init__(self, spec: VolumeSpec) -> None:
        self.spec = spec
        self._background = BackgroundThread(spec.name)
        self.namespace = Namespace(spec.name, spec.first_name, spec.link, spec.scope, spec.parents)
        self.address = FloatingAddress(spec, self.namespace, self._background)
        self.file_system = FileSystem(spec, RUN / spec.name)
        self._thin = snapshots if isinstance(snapshots := self.file_system.snapshots, ThinSnapshots) else None
        self.nfs = NfsServer(spec, self.file_system, self._background, self._thin)
        self.cut_off: Callable[[], None] = lambda: None
        self.announce: Callable[[], None] = lambda: None
        """The owner of the gate replaces both; see `Served.cut_off` and `SnapshotViews.announce`."""
        if self.nfs.views is not None:
            self.nfs.views.announce = lambda: self.announce()
        served = Served(
            self.file_system.path,
            refuse_writes=self.nfs.exports.refuse_writes,
            written=lambda: bytes_written(self.nfs.nfsd.control),
            limit_requests=self.nfs.governor.limit_requests,
            write_through=self.file_system.write_through,
            cut_off=lambda: self.cut_off(),
        )
        self.file_system.layer.on_shortage(served)
        self.units = Units(spec.name)
        self.legacy_records = LegacyImport(self.file_system, self.nfs, self.address)
        self._inspector = Inspector(spec, self.file_system, self.nfs, self.address)
        self.space = SpaceWatch((*self.file_system.stack.members, *spec.room.partitions))
        self._prepared_until_s = 0.0
        self._record_at_s = math.inf
        self._first_gate: tuple[GateMessages, float] | None = None
        """The gate that was prepared for a new nfsd, and until when it may be used."""

    def prepare(self) -> None:
        """Does everything that needs neither the disk nor the right to serve."""
        self._prepared_until_s, self._first_gate = 0.0, None
        self.namespace.enter()  # New settings may have replaced the service since the thread last entered it.
        self.namespace.pin()
        self.file_system.prepare()
        idle = self.address.prepare()
        if idle and self.nfs.requests.rehearse(self.address.refuse_requests):
            self.address.admit_requests()
        # Where the volume is mounted, the link has served clients, and a repair must not fail for the host's address.
        if (error := self.address.network.no_parent) and self.file_system.mounted() is not Mounted.OURS:
            raise error.with_traceback(None)
        self.nfs.prepare()
        self._prepared_until_s = time.monotonic() + _PREPARED_S if idle else 0.0

    def ensure_prepared(self) -> None:
        if time.monotonic() >= self._prepared_until_s:
            self.prepare()

    def allow(self, clients: tuple[str, ...], served: Collection[Interface], parents: Collection[str] = ()) -> None:
        """Raises NotPossible if this node could not serve these clients at these addresses, on one of `parents`."""
        for interface in served:
            self.namespace.parent(interface, parents)
        self.nfs.allow(clients)

    def change_exports(self, clients: tuple[str, ...], exports: tuple[str, ...]) -> None:
        """Applies them to the running server. The first export of a volume starts one."""
        spec = self.spec = replace(self.spec, clients=clients, exports=exports)
        self.nfs.prepare_exports(spec)
        self.file_system.follow_exports(spec)
        self.nfs.apply_exports(self.address.client_hosts)
        self._inspector.exported = spec.exported

    def apply_quotas(self) -> bool:
        """Returns whether that is finished. Any one thread at a time may call it."""
        return self.file_system.quotas.step(self.nfs.exports.table.quotas)

    def mount(self, *, expect_clean: bool = False) -> str:
        """Mounts the file system, and reads who used the previous server. Returns a note on what was done."""
        note = self.file_system.activate(expect_clean=expect_clean)
        self._load_clients()
        return note

    def import_legacy_records(self) -> str:
        note = self.legacy_records.copy()
        self._load_clients()
        return note

    def _load_clients(self) -> None:
        seen = self.address.peer_file.load()
        self.nfs.recall(seen)
        self.address.recall(peer for peer in seen.peers if not self.spec.exported or self.nfs.exports.admits(peer.host))

    def start_nfsd(self) -> bool:
        """Returns whether a grace period has begun, which is not so if an earlier hactld left nfsd running."""
        adopted = self.nfs.nfsd_runs()
        # The gate must open soon after the grace period has begun, so a slow host cannot prepare it then.
        gate = None if adopted else self.gate()
        self.nfs.start(self.address.client_hosts)
        self._first_gate = (gate, time.monotonic() + _PREPARED_S) if gate else None
        return not adopted

    def answered_elsewhere(self) -> bool:
        """Returns whether another node still answers for the floating IP."""
        self.prepare()
        return self.address.answered_elsewhere()

    def gate(self) -> GateMessages:
        """Returns the messages with which node watch opens the floating IP."""
        first, self._first_gate = self._first_gate, None
        if first and time.monotonic() < first[1]:
            return first[0]
        self.ensure_prepared()
        self._prepared_until_s = 0.0
        return self.address.gate()

    def wake_clients(self) -> None:
        """Must be called whenever the floating IP was added."""
        self.address.wake_clients(self.nfs.clients.previous, self.nfs.dormant)
        self.nfs.nfs3.opened()
        self._record_at_s = time.monotonic() + _FIRST_RECORD_S

    def call_clients(self, awaited: Collection[bytes]) -> None:
        """Must be called regularly, and only while the gate is open. The grace period waits for the `awaited` ones."""
        self.address.call_again(self.nfs.clients.previous, self.nfs.dormant, awaited)
        if time.monotonic() >= self._record_at_s:
            with suppress(OSError):  # The periodic record reports that.
                self.save_peers()

    def after_grace(self) -> None:
        """Does no disk I/O."""
        self.file_system.layer.after_grace()

    def save_peers(self) -> GraceStatus:
        """Records the clients for the next server. Without the floating IP, their connections would seem gone."""
        self._record_at_s = math.inf
        self.file_system.count_io()  # A tuning tool may have switched the statistics off.
        in_grace, counted = self.nfs.count_clients()
        if (left_s := self.address.left_s()) is not None and self.file_system.mounted() is Mounted.OURS:
            earlier = self.address.peer_file.load() if in_grace else None
            self.address.record(self.nfs.for_next_server(counted, earlier), earlier, left_s)
        return replace(self.nfs.status(in_grace, counted), delaying=self.nfs.delaying())

    def check(self, served: bool) -> ServiceCheck:
        """Checks what clients depend on. One thread of the pool at a time may call it.

        A changed host setting is restored at once. It is not a fault, because a repair or a move would only do harm."""
        HOST.restore_for(self.spec.name)
        return self._inspector.check(served=served)

    def trouble(self) -> str:
        """Describes what clients or services lack, and what puts their locks or data at risk, or returns ""."""
        lacking = self.units.failed() or self.nfs.trouble()
        risks = HOST.trouble(self.spec.name), self.nfs.delegations.risk, self.file_system.risk
        return "; ".join(filter(None, (lacking, *risks)))

    def needs_daemon(self) -> bool:
        """Returns whether serving without hactld could cost snapshots. Does no I/O, so any thread may call it."""
        is_shown = self.spec.exported and self.nfs.views is not None and self.nfs.views.is_shown
        return self._thin is not None and self._thin.needs_guard(is_shown=is_shown)

    def reset(self) -> bool:
        """Begins a repair, after the gate was closed. Returns whether nfsd still runs; if not, it must be started.

        A running nfsd keeps its state, and opening the gate restores the link, the floating IP and the routes."""
        self._prepared_until_s, self._first_gate = 0.0, None
        if self.spec.exported and not self.nfs.nfsd.serving():
            return False
        self.remove_address()
        return True

    def thaw(self) -> None:
        """A frozen file system would keep nfsd from stopping. May be called by any thread."""
        with suppress(OSError, FsError):  # The volume must leave in any case.
            self.file_system.layer.continue_io()
        if self._inspector.frozen():
            self.file_system.thaw()

    def stop_units(self, within_s: float) -> str:
        """Ends the administrator's services, and then all other local users of the volume and its snapshots. Returns
        which services and readers of a snapshot were ended, or ""."""
        until_s = time.monotonic() + within_s
        stopped = self.units.stop(within_s)
        release = self._thin.release_unused if self._thin else self.file_system.snapshots.release
        released = release(max(0.0, until_s - time.monotonic()))
        if self.file_system.mounted() is Mounted.OURS:
            end_local_users(self.spec.name, self.file_system.path, until_s - time.monotonic())
        return "; ".join(filter(None, (stopped, released)))

    def finish_requests(self, within_s: float) -> None:
        """Accepts no more requests, and returns when all replies have left. `prepare` undoes it.

        After an FsError, some replies may not have left, and their clients repeat the requests."""
        self._prepared_until_s = 0.0
        self.nfs.governor.stop()
        if self.address.left_s() is not None and self.nfs.nfsd_runs():
            refuse, hangs = self.address.refuse_requests, self.nfs.governor.hangs
            self.nfs.requests.finish(within_s, refuse, withholding=self.address.withholds, hangs=hangs)

    def remove_address(self) -> None:
        self._prepared_until_s, self._first_gate = 0.0, None
        self._background.cancel_delayed()
        self.address.remove()

    def close(self) -> None:
        """Closes the descriptors of this process, and leaves the volume in service. May be called by any thread."""
        self.nfs.close()
        self._background.close()
        self._inspector.close()
        self.address.close()
        self.namespace.leave()
