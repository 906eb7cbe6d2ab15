"""VolumeService: the steps of serving one volume on this node.

Every method blocks, may be repeated, and is called by the one worker thread of the volume unless it says otherwise. It
looks in the kernel for what is there, so a new hactld goes on with what an earlier one left.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Collection, Iterable
from dataclasses import replace
from functools import partial

from fs._background import BackgroundThread
from fs._tools import run
from fs._units import Units
from fs.address import peers
from fs.address._namespace import Namespace
from fs.address._notices import Notices
from fs.address._peer_file import PeerFile, connected
from fs.address._served import FOREVER, ServedAddress
from fs.address.links._follower import HostFollower
from fs.address.peers import NfsClient, Seen, TcpPeer
from fs.errors import FsError, NotPossible
from fs.health._host_settings import HOST
from fs.health._inspector import Inspector
from fs.health.faults import ServiceCheck
from fs.health.host_settings import LEASES
from fs.model import GateMessages, GraceStatus, Interface, Mounted, Tracking, Usage, VolumeSpec
from fs.mount import superblock
from fs.mount._assemble import Assembly
from fs.mount._device import enable_io_stats, io_done, try_ioctl
from fs.mount._mount import MountPoint
from fs.mount._record import Record
from fs.mount._snapshots import Snapshots
from fs.mount.adoption import _legacy_records
from fs.mount.record import split_room
from fs.nfs._clients import ClientRoster
from fs.nfs._delegations import Delegations
from fs.nfs._groups import GroupResponder
from fs.nfs._kerberos import Kerberos
from fs.nfs._nfsd import Server
from fs.nfs._tls import Tls
from fs.nfs.clients import Client
from fs.nfs.exports import _exportd
from fs.nfs.exports._tree import ExportTree
from fs.nfs.exports.access import MANAGE_GIDS
from fs.nfs.exports.syntax import table_of
from fs.nfs.load._governor import Governor
from fs.nfs.load._requests import Requests
from fs.nfs.load.statistics import NfsLoad
from fs.nfs.tracking._tracker import Tracker
from fs.nfs.tracking.recorded import NOBODY, with_returned
from fs.nfs.v3._choice import nfs3_of
from fs.stack import Stack

# Besides the first time, at once: a lost frame costs the client seconds of TCP backoff, a repeated one nothing.
_ANNOUNCE_AGAIN_MS = (100, 400)
_TICKLE_AGAIN_MS = (150, 500)
_START_ATTEMPTS = 2
_PREPARED_S = 3.0
"""A backup prepares more often than that, so its takeover need not."""
_GROW_WITHIN_S = 600.0
_FITHAW = 0xC0045878

_log = logging.getLogger(__name__)


class VolumeService:
    def __init__(self, spec: VolumeSpec) -> None:
        self.spec = spec
        self._background = BackgroundThread(spec.name)
        self._namespace = Namespace(spec.name, spec.first_name, spec.link, spec.scope)
        self._address = ServedAddress(spec, self._namespace, self._background)
        self._network = HostFollower(spec, self._namespace, self._address.announce)
        self._server = Server(spec)
        self._requests = Requests(spec, self._namespace, self._server)
        self._assembly = Assembly(spec.stack or Stack.of("", spec.name, "", (spec.device,)))
        self._mount = MountPoint(spec, self._server.run)
        self.snapshots = Snapshots(spec, self._assembly.stack)
        tree = ExportTree(spec.name, self._mount, self._server.run)
        self.exports = _exportd.ExportResponder(spec.name, self._background, table_of(spec.clients, spec.exports), tree)
        self._notices = Notices(spec.name, self._background, self.exports.admits)
        self._groups = GroupResponder(spec.name)
        for_peers, for_clients, _ = split_room(spec.room, nfs3=spec.nfs3)
        self._tracker = Tracker(spec.name, self._server.pipefs, self._server.run, for_clients, str(self._mount.export))
        self._peer_file = PeerFile(Record(for_peers), for_peers.reserved)
        self.clients = ClientRoster(self._namespace, self._server, self._tracker, spec.grace_s)
        self._delegations = Delegations(self._mount)
        self._kerberos = Kerberos(spec.name, spec.rules)
        self._tls = Tls(spec.name, spec.rules)
        self._nfs3 = nfs3_of(spec, self._server, self.exports, self._background, self._mount.path)
        self._units = Units(spec.name)
        self._governor = Governor(self._server, self.io_done)
        self._inspector = Inspector(spec, self._server, self._tracker, self._mount, self._disks, self._governor)
        self._peers: frozenset[TcpPeer] = frozenset()
        self._peers_before: frozenset[TcpPeer] = frozenset()
        """One look earlier: the last one may have come after nfsd closed all connections."""
        self._dormant: frozenset[bytes] = frozenset()
        """The clients that were dormant on the previous server. They are woken last."""
        self._prepared_until_s = 0.0
        self._exporting = False
        """From `start_nfsd` to `stop_nfsd`, even without exports."""

    def prepare(self) -> None:
        """Everything that needs neither the disk nor the right to serve."""
        self._prepared_until_s = 0.0
        self._namespace.enter()
        self._namespace.pin()
        self._assembly.prepare()
        self._namespace.make_links(self.spec.interfaces)
        idle = self._address.left_s() is None
        self._network.prepare(idle=idle)
        self._requests.prepare(idle=idle)
        self._server.prepare()
        self._mount.stand_by()
        self._address.open_sockets()
        self._tracker.prepare()
        self._nfs3.prepare()
        self._kerberos.prepare()
        self._tls.prepare()
        self._prepared_until_s = time.monotonic() + _PREPARED_S if idle else 0.0

    def ensure_prepared(self) -> None:
        if time.monotonic() >= self._prepared_until_s:
            self.prepare()

    def allow(self, clients: tuple[str, ...], served: Collection[Interface]) -> None:
        """Before they take the place of the present clients and addresses. NotPossible if this node could not serve
        them."""
        self._namespace.enter()
        for each in served:
            self._namespace.parent(each)
        Kerberos(self.spec.name, clients).prepare()
        Tls(self.spec.name, clients).prepare()

    def change_exports(self, clients: tuple[str, ...], exports: tuple[str, ...]) -> None:
        """Applies them to the running server. The first export of a volume starts one."""
        self._namespace.enter()
        spec = self.spec = replace(self.spec, clients=clients, exports=exports)
        self._kerberos, self._tls = Kerberos(spec.name, spec.rules), Tls(spec.name, spec.rules)
        self._kerberos.prepare()
        self._tls.prepare()
        self._mount.follow_exports(spec)
        if self._exporting:
            self.start_tracking()
        self.exports.change(table_of(clients, exports))
        if self._exporting and not self._server.threads():
            self.start_nfsd()
        elif self._exporting and any(MANAGE_GIDS in rule.options for rule in spec.access):
            self._groups.start()
            _exportd.flush(["auth.unix.gid"])
        self._inspector.exported = spec.exported

    def allow_mount_options(self, options: tuple[str, ...]) -> None:
        self._mount.allow_options(options)

    def io_done(self) -> int:
        """How many reads and writes of the volume's partitions have ended, which shows that a long mount makes
        progress. No disk I/O. Any thread."""
        return io_done(self._disks())

    def _disks(self) -> Iterable[str]:
        return self._assembly.stack.members

    def mount(self, *, expect_clean: bool = False) -> str:
        """The caller holds the reservation of every disk. Replays the journal; returns a note on what was done.

        `expect_clean` skips the preparations for a fast replay. If it is wrong, that only costs time."""
        self._namespace.enter()
        enable_io_stats(self.spec.name, self._assembly.stack.members)
        assembled = self._assembly.assemble()
        enable_io_stats(self.spec.name, [self.spec.device])
        note = "; ".join(filter(None, (assembled, self._mount.mount(expect_clean=expect_clean))))
        self._load_peers()
        return note

    def _load_peers(self) -> None:
        seen = self._peer_file.load()
        self.exports.recall(seen.names)
        self._peers = frozenset(peer for peer in seen.peers if not self.spec.exported or self.exports.admits(peer.host))
        self.clients.previous = seen.clients
        self._dormant = frozenset((self._tracker.read() or NOBODY).dormant)

    def import_legacy_records(self) -> str:
        """Copies the client records of release e040837 from the mounted file system to their place beside the label.

        nfsd must be stopped. The source is not changed, so the import can be repeated. Returns a note on the outcome.
        Unusable records are only reported; an exception means that this node or its disk failed."""
        self.stop_tracking()
        try:
            found = _legacy_records.read_clients(self._mount.path, self._server.run / "import")
        except _legacy_records.UnusableDatabase as error:
            self._tracker.write(NOBODY)
            loss: str | None = f"clients cannot reclaim their locks, because nfsdcld's database is unusable: {error}"
        else:
            if found is None:  # The volume is new, or was imported already.
                if self._tracker.read() is None:
                    self._tracker.write(NOBODY)
                return "nothing to import"
            dropped = len(found) - self._tracker.admit(found)
            loss = f"{dropped} of {len(found)} clients do not fit, and cannot reclaim their locks" if dropped else None
        with contextlib.suppress(OSError):  # The list only serves to wake clients sooner, and may be too long.
            self._peer_file.save(_legacy_records.read_peers(self._mount.path))
        self._load_peers()
        if loss is None:
            return "moved off the file system"
        _log.warning("volume=%s import of the client records: %s", self.spec.name, loss)
        return f"NOT ALL IMPORTED: {loss}"

    def remove_legacy_records(self) -> None:
        """May be called only after the label says that the records were imported."""
        _legacy_records.remove(self._mount.home)

    def nfsd_runs(self) -> bool:
        self._namespace.enter()
        return self._server.threads() > 0

    def grow(self, kept_percent: int | None = None) -> tuple[int, int]:
        """The mounted file system takes all that its disks got since, while it is used, but for what is kept free for
        snapshots. Returns its bytes before and afterwards. It can be repeated if it was interrupted. Any thread."""
        before = self._mount.size_bytes()
        self._assembly.grow(kept_percent)
        run(self.spec.name, superblock.FILE_SYSTEMS[self.spec.fstype].grow, self.spec.device, within_s=_GROW_WITHIN_S)
        return before, self._mount.size_bytes()

    def settle(self) -> str:
        """A part of the way to where the data belong while LUNs join or leave; returns how far that is, "" when it is
        done. What joins without taking another one's place makes the file system larger. Any thread."""
        left = self._assembly.settle()
        if not left and not self._assembly.stack.leaving and self._assembly.stack.lvm:
            self.grow()
        return left

    def damaged(self) -> bool:
        """Whether the mounted file system shut itself down after an error. No disk I/O. Any thread."""
        return self._mount.damaged()

    def check_writes(self) -> None:
        """Makes `damaged` report writes that failed while the disk was away. It waits for the disk. Any thread."""
        self._mount.check_writes()

    def usage(self) -> Usage | None:
        """Of the mounted file system. No disk I/O."""
        return self._mount.usage()

    def nfs_load(self) -> NfsLoad | None:
        """None unless nfsd serves. No disk I/O. Any thread."""
        return self._governor.load()

    def start_tracking(self) -> None:
        """Starts recording clients. Waits for that only if nfsd runs, since `start_nfsd` then does not check it."""
        if not self.spec.exported:
            return
        self._namespace.enter()
        if self._tracker.outdated():
            self._tracker.stop()
        self._tracker.allow_dormancy(not self.spec.nfs3 and all(rule.allows_dormancy for rule in self.spec.access))
        self._tracker.start()
        if self._server.threads():
            self._tracker.wait_ready(Tracking.ATTACHED)

    def restart_tracking(self) -> None:
        """Replaces a client-tracking daemon that died while nfsd runs. The kernel keeps its requests for 30 s."""
        self._namespace.enter()
        self._tracker.resume()
        if self._tracker.pid() is None and (recorded := self._tracker.read()) is not None:
            restored = with_returned(recorded, {client.name for client in self._server.clients() if client.confirmed})
            if restored != recorded:
                self._tracker.write(restored)
        self.start_tracking()
        if self._server.threads():
            self._nfs3.resume()

    def note_admitting(self) -> None:
        """Must be called twice a second while clients are known to get through. It does not block. Any thread."""
        self._tracker.note_admitting()

    def check(self, served: bool) -> ServiceCheck:
        """Checks what clients depend on. Must always be called by the same thread, which is not the worker thread.

        A changed host setting is restored at once. It is not a fault, because a repair or a move would only do harm."""
        HOST.restore()
        return self._inspector.check(self._namespace.links, self._network.routed, self._nfs3.fault, served=served)

    def reset(self) -> bool:
        """Begins a repair, after the gate was closed. Returns whether nfsd still runs; if not, it must be started.

        A running nfsd keeps its state, and opening the gate restores the link, the floating IP and the routes."""
        self._namespace.enter()
        self._prepared_until_s = 0.0
        if self.spec.exported and not (self._server.threads() and self._server.listening()):
            return False
        self.remove_address()
        return True

    def thaw(self) -> None:
        """A frozen file system would keep nfsd from stopping. Any thread."""
        if self._inspector.frozen():
            try_ioctl(self._mount.path, _FITHAW, bytes(4))

    def start_nfsd(self) -> None:
        """Grace begins here, unless the server runs already. Nothing is done for a volume without clients."""
        self._exporting = True
        if not self.spec.exported:
            return
        self._namespace.enter()
        name, running = self.spec.name, self._server.threads()
        if self._mount.mounted() is not Mounted.OURS:
            raise NotPossible(name, "its file system is not mounted", "call mount() first")
        if not running and self._tracker.pid() is None:
            raise NotPossible(
                name, "client tracking is not running, so locks would be lost", "call start_tracking() first"
            )
        self.exports.start([peer.host for peer in self._peers], running=bool(running))
        if any(MANAGE_GIDS in each.options for each in self.spec.access):
            self._groups.start()
        if not running:
            with self._nfs3.starting():
                self._start_threads()
        elif running < self.spec.threads:  # left by `finish_requests`
            self._governor.start_threads(running)
        HOST.watch(LEASES, name)
        self._governor.start(max(running, self.spec.threads))
        self._nfs3.resume()
        self._server.listen()
        self._notices.tell(in_grace=bool(self._server.in_grace()))
        self._notices.open(self._address.family)

    def _start_threads(self) -> None:
        """If the kernel does not find the tracker, it serves all the same, and records nothing: then starts nfsd again.
        That does no harm before the address is there."""
        self._governor.stop()
        self.clients.begin_grace()
        for _ in range(_START_ATTEMPTS):
            self._server.configure()
            self._server.listen()
            with self._tracker.first_in_line():
                self._governor.start_threads(0)
            if self._tracker.state() is Tracking.ATTACHED:
                return
            self._server.set_threads(0)
        raise FsError(
            self.spec.name,
            f"nfsd started {_START_ATTEMPTS} times without its client tracking",
            f"stop_tracking(), start_tracking() and try again; see {self._tracker.log}",
        )

    def answered_elsewhere(self) -> bool:
        """Does another node still answer under the served address?"""
        self.prepare()
        return self._address.answered_elsewhere()

    def gate(self) -> GateMessages:
        """For node watch, which opens the address."""
        self.ensure_prepared()
        self._prepared_until_s = 0.0
        return self._address.gate()

    def wake_clients(self) -> None:
        """When the address was added: announces it, and makes clients reconnect, the previous server's or our own.

        When an address goes, if only for a moment, nfsd closes its connections, and the clients cannot know: one that
        waits for an answer would find out when it renews its lease."""
        self._namespace.enter()
        self._network.open(peer.host for peer in self._peers | self._peers_before)
        self._address.announce()
        for delay_ms in _ANNOUNCE_AGAIN_MS:
            self._background.later(delay_ms, self._address.announce)
        for at_ms, wave in peers.waves(self._peers | self._peers_before, self.clients.previous, self._dormant):
            for again_ms in (0, *_TICKLE_AGAIN_MS):
                self._background.later(at_ms + again_ms, partial(self._address.tickle, wave))
        self._nfs3.opened()

    def start_units(self) -> str:
        """Once the address is open. Returns what was done, "" if there was nothing to do."""
        return self._units.start()

    def stop_units(self, within_s: float) -> str:
        """Before the file system is unmounted; also what reads a snapshot. Returns what was done, "" if there was
        nothing to do."""
        until_s = time.monotonic() + within_s
        stopped = self._units.stop(within_s)
        return "; ".join(filter(None, (stopped, self.snapshots.release(max(0.0, until_s - time.monotonic())))))

    def failed_units(self) -> str:
        """What clients or services lack while the volume is served, and what puts their locks at risk, or ""."""
        lacking = self._units.failed() or self._kerberos.trouble() or self.exports.trouble()
        return "; ".join(filter(None, (lacking, HOST.trouble(self.spec.name), self._delegations.risk)))

    def save_peers(self) -> GraceStatus:
        """Only while the address is there: without it the connections seem gone. During grace the clients of the
        previous server stay in the file, since this one may fail, too."""
        self._namespace.enter()
        enable_io_stats(self.spec.name, self._assembly.stack.members)  # a tuning tool may have switched them off
        in_grace = self._server.in_grace()
        found = self.clients.count(in_grace)
        self._delegations.recall(found)
        if (left_s := self._address.left_s()) is not None and self._mount.mounted() is Mounted.OURS:
            self._network.follow(expiring=left_s != FOREVER)
            peers = connected()
            known = {each.name: NfsClient(each.address, each.opens, each.locks) for each in found if each.confirmed}
            if in_grace:
                before = self._peer_file.load()
                peers, known = peers | before.peers, {**known, **before.clients}
                self.clients.previous = self.clients.previous or before.clients  # hactld was restarted
            self._peer_file.save(Seen(peers, known, self.exports.facts))
            self._peers, self._peers_before = peers, self._peers
        return replace(self._status(in_grace, found), delaying=self.clients.delaying(self._notices.hosts()))

    def clients_of(self, served: Collection[Interface]) -> tuple[str, ...]:
        """Who is connected to some of the volume's addresses."""
        self._namespace.enter()
        own = [str(each.ip) for each in served]
        return tuple(sorted({peer.host for peer in connected(own)})) if own else ()

    def grace_status(self) -> GraceStatus:
        self._namespace.enter()
        in_grace = self._server.in_grace()
        return self._status(in_grace, self.clients.count(in_grace))

    def _status(self, in_grace: bool | None, counted: tuple[Client, ...]) -> GraceStatus:
        self._notices.tell(in_grace=bool(in_grace))
        return replace(self.clients.status(in_grace, counted), locks=self._nfs3.tend_grace())

    def lease_s(self) -> int:
        """That of the clients now. The volume's label may have another one for the next server."""
        return self._server.lease_s()

    def end_grace(self) -> None:
        """Clients that have not reclaimed yet lose their locks: `fs/nfs/grace.py` says when."""
        self._namespace.enter()
        if self._server.in_grace():
            self._server.end_grace()

    def flush(self) -> None:
        """While clients are still served, so that the unmount has little left to write."""
        if not self._assembly.stack.kind:
            self._mount.drop_names()
        self._mount.flush()

    def recall_delegations(self, within_s: float) -> str:
        """Before a planned move, while clients are still served. Returns a note, or "" if there were none."""
        self._namespace.enter()
        HOST.restore()
        return self._delegations.recall_and_wait(self._server.clients, within_s)

    def finish_requests(self, within_s: float) -> None:
        """Before the address is removed: accepts no more requests, and returns when all replies have left. `prepare`
        undoes it. FsError: some may not have left, and their clients repeat the requests."""
        self._namespace.enter()
        self._prepared_until_s = 0.0
        self._governor.stop()
        if self._address.left_s() is not None and self._server.threads():
            self._requests.finish(within_s)

    def remove_address(self) -> None:
        self._namespace.enter()
        self._prepared_until_s = 0.0
        self._background.cancel_delayed()
        self._address.remove()
        self._network.withdraw()

    def stop_nfsd(self) -> None:
        self._namespace.enter()
        self._governor.stop()
        self._nfs3.stopping()
        if self._server.threads() or self._server.listening():
            self._server.set_threads(0)
        self._server.close_listener()
        self._nfs3 = self._nfs3.stopped()
        self._exporting = False
        HOST.release(LEASES, self.spec.name)
        self._delegations.forget()
        self._groups.close()
        self._notices.close()
        self.exports.withdraw()

    def stop_tracking(self) -> None:
        self._namespace.enter()
        self._tracker.stop()
        _exportd.flush()  # The recorder may have written an entry since nfsd stopped.

    def seal(self) -> bool:
        """Returns whether another node may mount the volume before the unmount here. LVM and md have metadata of
        their own, which is settled only when they are taken apart."""
        return not self._assembly.stack.kind and self._mount.seal()

    def unmount(self, force: bool = False) -> None:
        """Afterwards nothing on this node uses the partitions."""
        self._namespace.enter()
        self.snapshots.release(0)
        if self._assembly.assembled() or self._mount.mounted() is not Mounted.NO:
            self._mount.unmount(force)
        self._assembly.disassemble()

    def close(self) -> None:
        """hactld ends: closes its descriptors; everything that serves stays. Any thread."""
        self._tracker.allow_dormancy(False)  # The next hactld may be of a release that opens all barriers.
        self._governor.stop()
        self.exports.close()
        self._groups.close()
        self._notices.close()
        self._nfs3.close()
        self._background.close()
        self._inspector.close()
        self._server.close_listener()
        self._tracker.dismiss_helper()
        self._address.close()
        self._network.close()
        self._namespace.leave()
