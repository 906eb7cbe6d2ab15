"""Makes this node's targets and sessions agree with the directives. It goes by what the kernel has, so a restarted
hactld continues, and restores what another tool has removed."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from fencing.devices._discover import device_generation
from fencing.devices._disk import in_use
from fencing.label import Label
from fs.address._floating_ip import host_interfaces
from fs.kernel.threads._pool import POOL, CallQueue
from hactl.background import Job, JobOwner, in_pool
from hactl.cluster.messages import Report
from hactl.config.directive_store import Directives
from hactl.config.local_disks import PORT, LocalDisk, local_disks, withdrawn
from hactl.config.settings import Config
from hactl.errors import HaError, RequestRefused
from hactl.local_disks import _initiator, _target, plan
from hactl.local_disks._backing import Backing, DiskNotFound, geometry, label_wwid
from hactl.local_disks._initiator import IscsiSession
from hactl.local_disks._mapping_watch import MappingWatch
from hactl.local_disks.admission import PortAdmission, reported
from hactl.local_disks.plan import DiskTarget, Interface, KeptSecrets, Login, TargetState
from hactl.local_disks.requests import ClaimDisk, ClaimedDisk
from hactl.volume.storage.erasure.rules import NeededDisks
from nodewatch._host import NOTICE
from nodewatch.ipc.view import View

_log = logging.getLogger(__name__)
T = TypeVar("T")

LOOK_S = 2.0
BUSY_LOOK_S = 0.3
"""The interval after a change, since the kernel finds the disk of a new session a moment after the login."""
THOROUGH_EVERY = 30
TARGETS_PER_LOOK = 4
"""Many targets are read less often, because that is expensive. The loss of a leg's target also ends its own session."""
RETRY_S = 5.0
ARRIVAL_S = 30.0
"""How long a node that has just appeared may need to export its disks, and this node to log in to them."""


@dataclass(slots=True, kw_only=True)
class LocalDisks:
    """The public methods run on the event loop. `key` reads the cluster key, and `rescan` has the labels read."""

    config: Callable[[], Config]
    key: Callable[[], bytes]
    directives: Directives
    backing: Callable[[], Backing]
    jobs: JobOwner
    changed: Callable[[], None]
    rescan: Callable[[], None]
    held: Callable[[], Collection[Label]] = tuple
    """Returns the labels of the volumes that this node holds or is taking. Any thread may call it."""
    kept_secrets: KeptSecrets = field(default_factory=dict)
    troubles: dict[str, str] = field(default_factory=dict)
    """Why a disk could not be exported or reached, by WWID."""
    devices: dict[str, str] = field(default_factory=dict)
    """The block device behind each of this node's legs, or the last one if that has left the host."""
    lost: tuple[str, ...] = ()
    """This node's disks for which it finds no device or file."""
    new_addresses: dict[str, str] = field(default_factory=dict)
    """Where this node would offer each disk whose stored address it no longer has."""
    own_addresses: tuple[str, ...] = ()
    """They are reported only if the cluster has local disks."""
    _admission: PortAdmission = field(default_factory=PortAdmission)
    _primaries: frozenset[str] = frozenset()
    _exported: Mapping[str, TargetState] = field(default_factory=dict)
    _rescans: dict[str, Future[None]] = field(default_factory=dict)
    _queue: CallQueue = field(default_factory=CallQueue)
    _job: Job = field(init=False)
    _wait_s: float | None = None
    _alive: frozenset[str] = frozenset()
    _appeared_s: dict[str, float] = field(default_factory=dict)
    _dead: frozenset[str] = frozenset()
    _looked_at: tuple[Mapping[str, LocalDisk], Collection[str]] | None = None
    _applied: dict[str, DiskTarget] = field(default_factory=dict)
    _verified: dict[str, TargetState] = field(default_factory=dict)
    """The state of each target after its last export, when it was known to export the right device."""
    _watch: MappingWatch = field(default_factory=MappingWatch)
    _kept_by_others: Mapping[str, KeptSecrets] = field(default_factory=dict)
    _outdated: Collection[str] = ()
    """The unused sessions that had an old secret at the last look."""
    _addresses: Collection[Interface] = ()
    _settled: object = None
    """The inputs of the last look, if that left nothing to do."""
    _looks: int = 0
    _scanned: dict[str, IscsiSession] = field(default_factory=dict)
    _sessions: Mapping[str, IscsiSession] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._job = Job(self.jobs, "sharing the local disks", self._share, lambda: self._wait_s)

    def known(self) -> dict[str, LocalDisk]:
        return local_disks(self.directives.known, self.config().numbers)

    def is_own(self, wwid: str) -> bool:
        """Any thread may call this."""
        return wwid in self._applied

    def await_closed_sessions(self, wwid: str) -> None:
        """It blocks, and any thread may call it."""
        if self.is_own(wwid):
            _target.await_closed_sessions(wwid)

    def is_arriving(self, wwid: str) -> bool:
        disk = self.known().get(wwid)
        return bool(disk and disk.node in self._alive and time.monotonic() < self._appeared_s[disk.node] + ARRIVAL_S)

    def on_directives(self) -> None:
        """Other orders cause no look, because a planned move needs the CPU."""
        if (self.known(), withdrawn(self.directives.known)) != self._looked_at:
            self.new_addresses = {}  # They would overrule a later order.
            self._job.wake()

    def is_server(self) -> bool:
        return self.config().me in plan.servers(self.known().values())

    def has_outdated_session(self, wwid: str) -> bool:
        """Returns whether this node still reaches the disk at a former address."""
        session, disk = self._sessions.get(wwid), self.known().get(wwid)
        return bool(session and disk and plan.leads_elsewhere(session.address, plan.portal_of(disk, self.config().me)))

    async def check_addresses(self) -> None:
        config = self.config()
        mine = [disk for disk in self.known().values() if disk.node == config.me]
        self._addresses = own = await in_pool(_own_addresses) if self.known() else []
        present = ((disk, plan.present_address(disk, config.cluster.me(config.me).address, own)) for disk in mine)
        new = {disk.wwid: address for disk, address in present if address != disk.address}
        if (new, reported(own)) != (self.new_addresses, self.own_addresses):
            self.new_addresses, self.own_addresses = new, reported(own)
            self.changed()

    async def admit(self, addresses: Collection[str]) -> None:
        self._admission.expect(addresses)
        await self._admission.apply(self.config(), self.known().values())

    def on_report(self, node: str, report: Report) -> None:
        holds = any(volume.holding and volume.members for volume in report.volumes.values())
        self._primaries = self._primaries | {node} if holds else self._primaries - {node}
        if self._admission.on_report(node, report.addresses):
            self._job.wake()
        if report.kept_secrets != self._kept_by_others.get(node, {}):
            self._kept_by_others = {**self._kept_by_others, node: report.kept_secrets}
            self._job.wake()

    def on_view(self, view: View) -> None:
        """A node and its disks are one failure, so nothing waits for the timeouts of iSCSI."""
        alive = frozenset(name for name, node in view.nodes.items() if node.state == "alive")
        before, self._dead = self._dead, plan.dead_nodes(view, self._dead)
        if appeared := alive - self._alive:
            self._appeared_s |= dict.fromkeys(appeared, time.monotonic())
            self._job.wake()
            if self.known():
                self.changed()
        self._alive = alive
        if (died := self._dead - before) and (disks := self.known().values()):
            connected = [disk for disk in disks if disk.node in died and disk.wwid in self._sessions]
            if addresses := plan.addresses_to_drop(connected, self.held()):
                work: Callable[[], object] = partial(_initiator.break_connections, addresses)
                self.jobs.background.start(self._disconnect("to dead nodes", work))
            for name in died & self.config().numbers.keys():
                work = partial(_target.disconnect, plan.initiator_of(self.config(), name))
                self.jobs.background.start(self._disconnect("from dead nodes", work))

    async def _disconnect(self, which: str, work: Callable[[], object]) -> None:
        with self.jobs.background.attempt(f"ending the iSCSI connections {which}"):
            await in_pool(work)

    async def claim(self, request: ClaimDisk, needed: NeededDisks) -> ClaimedDisk:
        """Raises HaError or OSError."""
        return await self._blocking(partial(self._claim, request, self.config(), needed))

    async def require_writes_ended(self, wwid: str) -> None:
        """Raises HaError or OSError unless the commands of all closed sessions have ended."""
        if not self.is_own(wwid):
            raise RequestRefused("this node does not export that disk")
        await in_pool(_target.await_closed_sessions, wwid, 0)

    async def _blocking(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._queue, work)

    def _claim(self, request: ClaimDisk, config: Config, needed: NeededDisks) -> ClaimedDisk:
        try:
            address = plan.address_in(request.network, _own_addresses()) if request.network else None
        except ValueError as error:
            raise RequestRefused(str(error)) from error
        if request.network and request.device and address is None:
            raise RequestRefused(f"it has no address in {request.network}")
        _target.require_prerequisites()
        if request.device:
            _initiator.require_prerequisites()
        wwid, erased = self.backing().claim(request, needed)
        heartbeats = config.cluster.me(config.me).address
        size, sector = geometry(request.device) if request.device else (0, 0)
        return ClaimedDisk(
            wwid=wwid,
            address=address or heartbeats,
            size_bytes=size,
            sector_bytes=sector,
            erased=erased,
            labelled_as=label_wwid(request.device) if request.device else None,
        )

    async def _share(self) -> None:
        """A cluster that never had local disks causes no work."""
        disks, gone = self._looked_at = self.known(), withdrawn(self.directives.known)
        self._wait_s = RETRY_S if disks or gone else None
        if disks or gone:
            await self._admission.apply(self.config(), disks.values())
            self._wait_s = await self._look(disks, gone)

    async def _look(self, disks: Mapping[str, LocalDisk], gone: Collection[str]) -> float | None:
        """Returns the time until the next look."""
        inputs, settled, self._settled = (disks, gone, await self._blocking(self._inputs)), self._settled, None
        self._looks += 1
        if inputs == settled and self._looks % THOROUGH_EVERY:
            self._settled = settled
            return LOOK_S
        kept = self.kept_secrets
        troubles = await self._blocking(partial(self._reconcile, disks, gone, self.config(), self._alive))
        for wwid, why in troubles.items() - self.troubles.items():
            _log.warning("local disk %s: %s", wwid, why)
        if (troubles, kept) != (self.troubles, self.kept_secrets):
            self.troubles = troubles
            self.changed()
        known = self._sessions if self._looks % THOROUGH_EVERY else None
        before, self._sessions = self._sessions, await self._blocking(partial(_initiator.sessions, known))
        if self._sessions != before:
            self.rescan()
            return BUSY_LOOK_S
        self._rescans = {wwid: rescan for wwid, rescan in self._rescans.items() if not _has_succeeded(rescan)}
        pending = troubles or self.kept_secrets or self._outdated or self._rescans
        if disks and not pending and all(self._is_settled(disk) for disk in disks.values()):
            self._settled = inputs
        return LOOK_S if disks or troubles else None

    def _inputs(self) -> object:
        """Returns a value that changes whenever `_reconcile` may have new work."""
        if self._looks % (1 + len(self._exported) // TARGETS_PER_LOOK) == 0:
            self._exported = _target.exported()
        held = [label.wwids for label in self.held()]
        cluster = self.config(), self.key(), self._alive, self._primaries, self._kept_by_others, self._addresses, held
        return cluster, device_generation(), self._exported, _initiator.connections(self._sessions.values())

    def _is_settled(self, disk: LocalDisk) -> bool:
        if (session := self._sessions.get(disk.wwid)) is None or disk.node not in self._alive:
            return True
        return session.working and session.has_capacity and not self.has_outdated_session(disk.wwid)

    def _reconcile(
        self, disks: Mapping[str, LocalDisk], gone: Collection[str], config: Config, alive: Collection[str]
    ) -> dict[str, str]:
        """Returns the troubles. One disk that fails does not keep the others from being shared."""
        troubles: dict[str, str] = {}
        lost: list[str] = []

        @contextmanager
        def attempt(wwid: str, what: str) -> Iterator[None]:
            try:
                yield
            except (HaError, OSError) as error:
                troubles.setdefault(wwid, f"{what}: {' '.join(str(error).split())}")
                lost.extend([wwid] if isinstance(error, DiskNotFound) else [])

        key, backing, exported = self.key(), self.backing(), _target.exported()
        sessions = _initiator.sessions(self._sessions)
        logins = plan.logins(disks.values(), config, key, _own_addresses)
        to_replace = self._review_secrets(logins, sessions)
        kept = {**self._kept_by_others, config.me: self.kept_secrets}
        held = {wwid for label in self.held() for wwid in label.wwids} & disks.keys()
        primaries = (self._primaries & config.numbers.keys()) | ({config.me} if held else set())
        exports = plan.exports(disks.values(), config, key, primaries)
        for wwid, export in exports.items():
            with attempt(wwid, "it cannot be exported"):
                wanted = plan.with_kept_secrets(export, config, kept)
                self._export(wanted, exported.get(wwid, TargetState()), backing, leg=disks[wwid].leg)
        self.lost = tuple(lost)
        for wwid, login in sorted(logins.items(), key=lambda item: not item[1].own):
            if login.node in alive and wwid not in troubles:
                with attempt(wwid, f"the login to {login.node} at {login.address} port {PORT} fails"):
                    self._connect(login, sessions.get(wwid), replace=wwid in to_replace)
        needed = {wwid for wwid in held if disks[wwid].node}
        for wwid in (sessions.keys() - logins.keys() - needed) & {*disks, *gone}:
            with attempt(wwid, "the logout fails"):
                _initiator.log_out(wwid, sessions[wwid])
        for wwid in _initiator.recorded().intersection(gone) - sessions.keys():
            _initiator.forget(wwid)
        elsewhere = {wwid for wwid, disk in disks.items() if disk.leg and disk.node not in ("", config.me)}
        for wwid in ({*exported, *backing.notes()} & {*gone, *elsewhere}) - troubles.keys():
            with attempt(wwid, "its target cannot be removed"):
                _target.remove(wwid)
                backing.forget(wwid)
                self._applied.pop(wwid, None)
                self.devices = {other: device for other, device in self.devices.items() if other != wwid}
                _log.log(NOTICE, "local disk %s is no longer shared", wwid)
        return troubles

    def _export(self, wanted: DiskTarget, found: TargetState, backing: Backing, *, leg: bool) -> None:
        wwid, opened = wanted.wwid, _target.device_of(wanted.wwid)
        device = os.path.realpath(opened) if opened else ""
        locate = partial(backing.locate, wwid, device) if leg else partial(backing.witness_file, wwid)
        if opened:
            self.devices = {**self.devices, wwid: opened}
        if opened == "":
            # The target stays until the disk is back, because initiators give up a session whose target is missing.
            backing.distrust_name(wwid)
            _log.log(NOTICE, "local disk %s has returned as %s", wwid, locate())
        defects, verified = plan.defects(wanted, found), self._verified.get(wwid, TargetState())
        if rebuilt := plan.needs_new_backstore(wanted, found, partial(_target.saved_registrants, wwid)):
            _target.remove_remains(wwid)
        elif found.number != verified.number or opened == "":
            if rebuilt := _target.remove_impostor(wwid, locate):
                defects.append("the backstore did not have the disk's device open")
        elif (wanted, found) == (self._applied.get(wwid), verified) and not defects:
            return
        _target.export(wanted, locate, self._watch)
        self._applied[wwid], self._verified[wwid] = wanted, _target.exported().get(wwid, TargetState())
        if defects:
            action = "created the target with a new backstore" if rebuilt else "added the missing parts of the target"
            _log.log(NOTICE, "local disk %s: %s, because %s", wwid, action, ", and ".join(defects))

    def _review_secrets(self, logins: Mapping[str, Login], sessions: Mapping[str, IscsiSession]) -> set[str]:
        """Updates `kept_secrets` after a change of the cluster key, and returns the sessions to replace.

        A session reconnects with the secret that it began with, and a new session would lack the reservation. A used
        one is therefore kept. An unused one is replaced one look later, when its target expects the new secret. A
        broken one must be able to reconnect too, because a restarted iscsid refuses its logout until then."""
        old = {
            wwid: session
            for wwid, session in sessions.items()
            if wwid in logins and session.secret != logins[wwid].credentials.secret
        }
        unused = {wwid for wwid, session in old.items() if not self._is_used(wwid, session)}
        self.kept_secrets = {
            wwid: (session.secret, session.target_secret)
            for wwid, session in old.items()
            if wwid not in unused or not session.working
        }
        before, self._outdated = self._outdated, unused
        return set(before).intersection(self._outdated)

    def _is_used(self, wwid: str, session: IscsiSession) -> bool:
        held = any(wwid in label.wwids for label in self.held())
        return held or bool(session.working and session.device and in_use(session.device))

    def _connect(self, login: Login, session: IscsiSession | None, *, replace: bool = False) -> None:
        """Each new connection is rescanned, because its disk may have changed while its host was down.

        A broken session to a former address would never return, so it is replaced even under a held volume. The new
        one lacks the registration, and the volume is then taken again."""
        if session is not None:
            misdirected = plan.leads_elsewhere(session.address, login.address)
            hopeless = misdirected and not session.working and not (session.device and in_use(session.device))
            if not hopeless and (not (replace or misdirected) or self._is_used(login.wwid, session)):
                if session.working and (not session.has_capacity or session != self._scanned.get(login.wwid)):
                    self._rescan(login, session)
                return
            _initiator.log_out(login.wwid, session)
        _initiator.log_in(login)

    def _rescan(self, login: Login, session: IscsiSession) -> None:
        """A rescan waits for the disk's I/O, and a disk that hangs must not delay the others."""

        def rescan() -> None:
            _initiator.rescan(session)
            self._scanned[login.wwid] = session

        if login.wwid not in self._rescans:
            _initiator.update_record(login)  # An earlier release may have written it.
            self._rescans[login.wwid] = POOL.submit(rescan)
            wait([self._rescans[login.wwid]], LOOK_S)
        if self._rescans[login.wwid].done():
            self._rescans.pop(login.wwid).result()


def _has_succeeded(rescan: Future[None]) -> bool:
    return rescan.done() and rescan.exception() is None


def _own_addresses() -> list[Interface]:
    return [address for interface in host_interfaces().values() for address in interface.addresses]
