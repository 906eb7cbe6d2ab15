"""NfsServer, the entrance of this package: nfsd with its exports, client records, NFSv3, Kerberos, TLS and load."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterable
from dataclasses import replace

from fs.errors import FsError, NotPossible
from fs.kernel._host_settings import HOST
from fs.kernel.host_settings import LEASES, LOCALIO
from fs.kernel.record import split_room
from fs.kernel.threads._background import BackgroundThread
from fs.model import Exportable, GraceStatus, Mounted, Tracking, VolumeSpec
from fs.names._resolver import Resolver
from fs.nfs import _kerberos, _tls
from fs.nfs._clients import ClientRoster
from fs.nfs._delegations import Delegations
from fs.nfs._nfsd import RUN, Nfsd
from fs.nfs._notices import Notices
from fs.nfs.clients import Client, short_name
from fs.nfs.exports import _exportd, identities
from fs.nfs.exports._identities import IdentityResponder
from fs.nfs.exports._tree import ExportTree
from fs.nfs.exports._views import SnapshotSource, SnapshotViews
from fs.nfs.exports.handles import root_number
from fs.nfs.load import renewals, requests
from fs.nfs.load._export_stats import dropping_entries
from fs.nfs.load._governor import Governor
from fs.nfs.load._requests import Requests
from fs.nfs.load.traffic import TrafficCounters
from fs.nfs.relay._routing import keep_replies_local
from fs.nfs.relay.hosts import Returning
from fs.nfs.tracking._tracker import Tracker
from fs.nfs.tracking.recorded import NOBODY, with_returned
from fs.nfs.v3._absent import REPORT, NoNfs3
from fs.nfs.v3._nfs3 import Nfs3
from fs.peers import NfsClient, Seen
from fs.rules.access import INSECURE, MANAGE_GIDS
from fs.rules.syntax import table_of

__all__ = ["RUN", "NfsServer", "require_security"]

_log = logging.getLogger(__name__)

_START_ATTEMPTS = 2
_DORMANT_KEPT_S = 60.0
"""Dormant clients return one by one, and the relay must know the address of one that does so just before a crash."""
_STALLED_S = 0.5
"""A single lost packet is no reason to record a host as stalled."""


def require_security(volume: str, rules: Collection[str]) -> None:
    """Raises NotPossible if these client rules need Kerberos or TLS, and this node cannot provide it."""
    _kerberos.require(volume, rules)
    _tls.require(volume, rules)


class NfsServer:
    def __init__(
        self, spec: VolumeSpec, files: Exportable, background: BackgroundThread, snapshots: SnapshotSource | None
    ) -> None:
        name, run = spec.name, RUN / spec.name
        self._spec, self._files = spec, files
        self.nfsd = Nfsd(spec)
        self.requests = Requests(spec, self.nfsd)
        self.governor = Governor(self.nfsd, files.io_done)
        table, tree = table_of(spec.clients, spec.exports), ExportTree(name, files, run, spec.handle_generation)
        self.names = Resolver(name, background)
        self.views = SnapshotViews(name, files.export, run, snapshots, background, spec.nfs3) if snapshots else None
        self.exports = _exportd.ExportResponder(name, background, table, tree, self.names, self.views)
        room = split_room(spec.room).clients
        export, mount = str(files.export), f"{spec.fstype}:{files.path}"
        has_views, root = bool(snapshots), root_number(spec.handle_generation)
        self.tracker = Tracker(name, self.nfsd.pipefs, run, room, export, has_views=has_views, mount=mount, root=root)
        self.clients = ClientRoster(self.nfsd, self.tracker, spec.grace_s)
        self.delegations = Delegations(files)
        self.dormant: frozenset[bytes] = frozenset()
        """The clients that were dormant on the previous server."""
        self._seen = Seen()
        """What the previous server, or this one, last knew about its clients."""
        self._recalled_s = 0.0
        self._can_relay: bool | None = None
        self._notices = Notices(name, background, self.exports.admits)
        self._groups = IdentityResponder((identities.GROUPS,), background, self.names)
        self._owners = IdentityResponder(identities.OWNERS, background, self.names)
        self._kerberos, self._tls = _kerberos.Kerberos(name, spec.rules), _tls.Tls(name, spec.rules)
        self._started = False
        """True from `start` to `stop_nfsd`, even without exports."""
        self.nfs3 = NoNfs3()
        # If NFSv3 was switched off just before hactld restarted, its services still run until nfsd stops.
        if spec.nfs3 or (run / REPORT).exists():
            self.nfs3 = Nfs3(spec, self.nfsd, self.exports, background, files)

    def prepare(self) -> None:
        for part in (self.nfsd, self._owners, self.tracker, self.nfs3, self._kerberos, self._tls):
            part.prepare()
        if self._can_relay is None:
            self._can_relay = self._prepare_relay()

    def _prepare_relay(self) -> bool:
        try:
            keep_replies_local(self.nfsd.family)
        except OSError as error:
            what = "clients may get errors in a failover, because their relay needs policy routing"
            _log.warning("volume=%s %s: %s", self._spec.name, what, error)
            return False
        return True

    def allow(self, rules: tuple[str, ...]) -> None:
        """Raises NotPossible if this node could not serve these clients."""
        _kerberos.Kerberos(self._spec.name, rules).prepare()
        _tls.Tls(self._spec.name, rules).prepare()

    def prepare_exports(self, spec: VolumeSpec) -> None:
        """Starts what the new exports of `spec` need. `apply_exports` must follow."""
        self._spec = spec
        self._kerberos, self._tls = _kerberos.Kerberos(spec.name, spec.rules), _tls.Tls(spec.name, spec.rules)
        self._kerberos.prepare()
        self._tls.prepare()

    def apply_exports(self, hosts: Iterable[str]) -> None:
        if self._started:
            self.start_tracking()
        self.exports.change(table_of(self._spec.clients, self._spec.exports))
        if self._started and not self.nfsd_runs():
            self.start(hosts)
        elif self._started and self._manages_groups:
            self._groups.prepare()
            _exportd.flush(["auth.unix.gid"])

    @property
    def _manages_groups(self) -> bool:
        return any(MANAGE_GIDS in rule.options for rule in self._spec.access)

    def recall(self, seen: Seen) -> None:
        """Takes over what the previous server knew about its clients."""
        if not self._started:
            self.names.recall(seen.names)
            self.names.forget_hosts(self.exports.table.may_need)
        self.clients.previous, self._seen, self._recalled_s = seen.clients, seen, time.monotonic()
        self.dormant = frozenset((self.tracker.read() or NOBODY).dormant)

    def start_tracking(self) -> None:
        """Starts recording clients. Waits for that only if nfsd runs, since `start` then does not check it."""
        if not self._spec.exported:
            return
        if self.tracker.outdated():
            self.tracker.stop()
        self.tracker.allow_dormancy(self._spec.allows_dormancy)
        self.tracker.start()
        if self.nfsd_runs():
            self.tracker.wait_ready(Tracking.ATTACHED)

    def restart_tracking(self) -> None:
        """Replaces a client-tracking daemon that died while nfsd runs. The kernel keeps its requests for 30 s."""
        self.tracker.resume()
        if self.tracker.pid() is None and (recorded := self.tracker.read()) is not None:
            restored = with_returned(recorded, {client.name for client in self.nfsd.clients() if client.confirmed})
            if restored != recorded:
                self.tracker.write(restored)
        self.start_tracking()
        if self.nfsd_runs():
            self.nfs3.resume()

    def nfsd_runs(self) -> bool:
        return self.nfsd.threads() > 0

    def start(self, hosts: Iterable[str]) -> None:
        """Begins the grace period, unless nfsd runs already. `hosts` are expected to connect. A volume without exports
        gets no nfsd."""
        self._started = True
        if not self._spec.exported:
            return
        name, running = self._spec.name, self.nfsd.threads()
        if self._files.mounted() is not Mounted.OURS:
            raise NotPossible(name, "its file system is not mounted", "call mount() first")
        if not running and self.tracker.pid() is None:
            what = "client tracking is not running, so locks would be lost"
            raise NotPossible(name, what, "call start_tracking() first")
        self.exports.start(hosts, running=bool(running))
        self._owners.prepare()  # A restarted hactld may not have prepared the volume.
        if self._manages_groups:
            self._groups.prepare()
        if not running:
            with self.nfs3.starting():
                self._start_threads()
        elif running < self._spec.threads:  # `Requests.finish` leaves one thread.
            self.governor.start_threads(running)
        HOST.watch(LEASES, name)
        HOST.watch(LOCALIO, name)
        self.governor.start(max(running, self._spec.threads))
        self.nfs3.resume()
        self.nfsd.listen()
        self._notices.tell(in_grace=bool(self.nfsd.in_grace()))
        self._notices.open(self.nfsd.family)

    def _start_threads(self) -> None:
        """If the kernel does not find the tracker, nfsd runs but records nothing, so it is started again. That does no
        harm before the floating IP is there."""
        self.governor.stop()
        self.clients.begin_grace()
        for _ in range(_START_ATTEMPTS):
            self.nfsd.configure()
            self.nfsd.listen()
            self.tracker.expect(self._returning())
            with self.tracker.first_in_line():
                self.governor.start_threads(0)
            if self.tracker.state() is Tracking.ATTACHED:
                return
            self.nfsd.set_threads(0)
        what = f"nfsd started {_START_ATTEMPTS} times without its client tracking"
        raise FsError(self._spec.name, what, f"stop_tracking(), start_tracking() and try again; see {self.tracker.log}")

    @property
    def _is_protected(self) -> bool:
        """Whether some requests may be signed or encrypted, so that hactl can neither read nor answer them."""
        return any(rule.kerberos or rule.tls for rule in self._spec.access)

    def _returning(self) -> Returning | None:
        if not self._can_relay or self._is_protected:
            return None
        any_port = any(INSECURE in rule.options for rule in self._spec.access)
        seen = self._seen
        return Returning(self._spec.interface.version, any_port, seen.clients, seen.stalled, seen.clock_ms)

    def count_clients(self) -> tuple[bool | None, tuple[Client, ...]]:
        """Returns whether nfsd is in its grace period, and its clients. Their delegations are recalled."""
        in_grace = self.nfsd.in_grace()
        counted = self.clients.count(in_grace)
        self.delegations.recall(counted)
        return in_grace, counted

    def for_next_server(self, counted: Iterable[Client], earlier: Seen | None) -> Seen:
        """During a grace period, the `earlier` clients stay on the record, because this server may fail too."""
        known = {one.name: NfsClient(one.address, one.opens, one.locks) for one in counted if one.confirmed}
        found = requests.stalled(self._connections()) if known else {}
        stalled = {host: time.time() - silent_s for host, silent_s in found.items() if silent_s >= _STALLED_S}
        if earlier is not None:
            returned = {client.address for client in known.values()}
            stalled |= {host: heard_s for host, heard_s in earlier.stalled.items() if host not in returned}
            known |= earlier.clients
            self.clients.previous = self.clients.previous or earlier.clients  # hactld was restarted.
        if time.monotonic() < self._recalled_s + _DORMANT_KEPT_S:
            known = {name: each for name, each in self.clients.previous.items() if name in self.dormant} | known
        clock_ms = self.nfsd.clock_ms() if known else None
        self._seen = Seen(clients=known, names=self.names.answers(), stalled=stalled, clock_ms=clock_ms)
        return self._seen

    def _connections(self) -> list[requests.ClientConnection]:
        try:
            return self.requests.connections()
        except OSError:  # The kernel lacks `tcp_diag`, which `Requests.rehearse` has reported.
            return []

    def unreached(self, earlier: Collection[str] | None) -> set[str]:
        return requests.unreached(self._connections(), earlier)

    def traffic(self) -> TrafficCounters | None:
        """Returns None while the server is not started. Any thread of the pool may call it."""
        names = {client.address: short_name(name) for name, client in self._seen.clients.items()}
        return self.governor.traffic(self.exports.export_at, names) if self._started else None

    def grace_status(self) -> GraceStatus:
        in_grace = self.nfsd.in_grace()
        return self.status(in_grace, self.clients.count(in_grace))

    def status(self, in_grace: bool | None, counted: tuple[Client, ...]) -> GraceStatus:
        self._notices.tell(in_grace=bool(in_grace))
        return replace(self.clients.status(in_grace, counted), locks=self.nfs3.tend_grace())

    def delaying(self) -> tuple[str, ...]:
        return self.clients.delaying(self._notices.hosts())

    def awaited_by_move(self) -> tuple[str, ...]:
        """Names the idle lock holders that do not wait for a withheld reply yet. The filter cannot recognize a reply
        that is signed or encrypted."""
        idle = self.clients.idle_holders(self._notices.hosts())
        if not idle or self._is_protected:
            return ()
        awaited = renewals.awaited(idle, self.requests.connections(), self.nfsd.lease_s())
        return tuple(sorted(client.title for client in awaited))

    def end_grace(self) -> None:
        """Clients that have not reclaimed yet lose their locks. `grace.py` decides when."""
        if self.nfsd.in_grace():
            self.nfsd.end_grace()

    def trouble(self) -> str:
        return self._kerberos.trouble() or self.exports.trouble() or self.names.trouble() or self._tls.trouble()

    def recall_delegations(self, within_s: float) -> str:
        """Precedes a planned move, while clients are still served. Returns a note, or "" if there were none."""
        HOST.restore()
        return self.delegations.recall_and_wait(self.nfsd.clients, within_s)

    def stop_nfsd(self) -> None:
        self.governor.stop()
        self.nfs3.stopping()
        if self.nfsd_runs() or self.nfsd.listening():
            self.governor.outwait_hang()
            with dropping_entries():
                self.nfsd.set_threads(0)
        self.nfsd.close_listener()
        self.nfs3 = self.nfs3.stopped()
        self._started = False
        HOST.release(LEASES, self._spec.name)
        HOST.release(LOCALIO, self._spec.name)
        self.delegations.forget()
        self._groups.close()
        self._notices.close()
        self.exports.withdraw()

    def stop_tracking(self, *, keep_idle: bool = False) -> None:
        """With `keep_idle`, a recorder that writes nothing more may stay, and the call must be repeated without it."""
        if not (keep_idle and self.tracker.is_idle()):
            self.tracker.stop()
        _exportd.flush()  # The recorder may have written an entry since nfsd stopped.

    def close(self) -> None:
        """Closes the descriptors of this process, while nfsd keeps serving. May be called by any thread."""
        self.governor.stop()
        for part in (self.exports, self._groups, self._owners, self._notices, self.nfs3):
            part.close()
        self.nfsd.close_listener()
        self.tracker.standby.dismiss()
