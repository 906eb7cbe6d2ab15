"""Makes this node's targets and sessions agree with the directives. It goes by what the kernel has, so a restarted
hactld continues, and restores what another tool has removed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from fencing.devices._disk import in_use
from fs.address._floating_ip import host_interfaces
from hactl.background import Background
from hactl.cluster.messages import DiskClaim
from hactl.config.directives import Directives
from hactl.config.local_disks import PORT, LocalDisk, local_disks, withdrawn
from hactl.config.settings import Config
from hactl.errors import HaError, RequestRefused
from hactl.protocol.disks import ClaimedDisk
from hactl.volume.storage.erasure.rules import NeededDisks
from hactl.volume.storage.local_disks import _initiator, _target, plan
from hactl.volume.storage.local_disks._backing import Backing, geometry
from hactl.volume.storage.local_disks._initiator import IscsiSession
from hactl.volume.storage.local_disks.plan import DiskTarget, Interface, Login
from nodewatch._host import NOTICE
from nodewatch.ipc.view import View

_log = logging.getLogger(__name__)
T = TypeVar("T")

LOOK_S = 2.0
BUSY_LOOK_S = 0.3
"""The interval after a change, since the kernel finds the disk of a new session a moment after the login."""
RETRY_S = 5.0


@dataclass(slots=True, kw_only=True)
class LocalDisks:
    """The public methods run on the event loop. `key` reads the cluster key, and `rescan` has the labels read."""

    config: Callable[[], Config]
    key: Callable[[], bytes]
    directives: Directives
    backing: Callable[[], Backing]
    background: Background
    changed: Callable[[], None]
    rescan: Callable[[], None]
    troubles: dict[str, str] = field(default_factory=dict)
    """Why a disk could not be exported or reached, by WWID."""
    _thread: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(1, "local-disks"))
    _due: asyncio.Event = field(default_factory=asyncio.Event)
    _alive: frozenset[str] = frozenset()
    _dead: frozenset[str] = frozenset()
    _looked_at: tuple[Mapping[str, LocalDisk], Collection[str]] | None = None
    _applied: dict[str, DiskTarget] = field(default_factory=dict)
    _scanned: dict[str, IscsiSession] = field(default_factory=dict)
    _sessions: Mapping[str, IscsiSession] = field(default_factory=dict)

    def known(self) -> dict[str, LocalDisk]:
        return local_disks(self.directives.known, self.config().numbers)

    def is_own(self, wwid: str) -> bool:
        """Any thread may call this."""
        return wwid in self._applied

    def on_directives(self) -> None:
        """Other orders cause no look, because a planned move needs the CPU."""
        if (self.known(), withdrawn(self.directives.known)) != self._looked_at:
            self._due.set()

    def on_view(self, view: View) -> None:
        """A node and its disks are one failure, so nothing waits for the timeouts of iSCSI."""
        alive = frozenset(name for name, node in view.nodes.items() if node.state == "alive")
        before, self._dead = self._dead, plan.dead_nodes(view, self._dead)
        if alive - self._alive:
            self._due.set()
        self._alive = alive
        if (died := self._dead - before) and (disks := self.known().values()):
            if addresses := {disk.address for disk in disks if disk.node in died and disk.wwid in self._sessions}:
                work: Callable[[], object] = partial(_initiator.break_connections, addresses)
                self.background.start(self._disconnect("to dead nodes", work))
            for name in died & self.config().numbers.keys():
                work = partial(_target.disconnect, plan.initiator_of(self.config(), name))
                self.background.start(self._disconnect("from dead nodes", work))

    async def _disconnect(self, which: str, work: Callable[[], object]) -> None:
        with self.background.attempt(f"ending the iSCSI connections {which}"):
            await asyncio.to_thread(work)

    async def claim(self, request: DiskClaim, needed: NeededDisks) -> ClaimedDisk:
        """Raises HaError or OSError."""
        return await self._blocking(partial(self._claim, request, self.config(), needed))

    async def _blocking(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _claim(self, request: DiskClaim, config: Config, needed: NeededDisks) -> ClaimedDisk:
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
            wwid=wwid, address=address or heartbeats, size_bytes=size, sector_bytes=sector, erased=erased
        )

    async def run(self) -> None:
        """Runs until it is cancelled. A cluster that never had local disks causes no work."""
        while True:
            self._due.clear()
            wait_s = None
            disks, gone = self.known(), withdrawn(self.directives.known)
            self._looked_at = disks, gone
            if disks or gone:
                wait_s = RETRY_S
                with self.background.attempt("sharing the local disks"):
                    wait_s = await self._look(disks, gone)
            try:
                await asyncio.wait_for(self._due.wait(), wait_s)
            except TimeoutError:
                continue

    async def _look(self, disks: Mapping[str, LocalDisk], gone: Collection[str]) -> float | None:
        """Returns the time until the next look."""
        troubles = await self._blocking(partial(self._reconcile, disks, gone, self.config(), self._alive))
        for wwid, why in troubles.items() - self.troubles.items():
            _log.warning("local disk %s: %s", wwid, why)
        if troubles != self.troubles:
            self.troubles = troubles
            self.changed()
        before, self._sessions = self._sessions, await self._blocking(_initiator.sessions)
        if self._sessions != before:
            self.rescan()
            return BUSY_LOOK_S
        return LOOK_S if disks or troubles else None

    def _reconcile(
        self, disks: Mapping[str, LocalDisk], gone: Collection[str], config: Config, alive: Collection[str]
    ) -> dict[str, str]:
        """Returns the troubles. One disk that fails does not keep the others from being shared."""
        troubles: dict[str, str] = {}

        @contextmanager
        def attempt(wwid: str, what: str) -> Iterator[None]:
            try:
                yield
            except (HaError, OSError) as error:
                troubles.setdefault(wwid, f"{what}: {' '.join(str(error).split())}")

        key, backing, exported, sessions = self.key(), self.backing(), _target.exported(), _initiator.sessions()
        for wwid, export in plan.exports(disks.values(), config, key).items():
            if not exported.get(wwid) or self._applied.get(wwid) != export:
                with attempt(wwid, "it cannot be exported"):
                    _target.export(export, partial(backing.locate, wwid))
                    self._applied[wwid] = export
        logins = plan.logins(disks.values(), config, key, _own_addresses)
        for wwid, login in sorted(logins.items(), key=lambda item: not item[1].own):
            if login.node in alive and wwid not in troubles:
                with attempt(wwid, f"the login to {login.node} at {login.address} port {PORT} fails"):
                    self._connect(login, sessions.get(wwid))
        for wwid in (sessions.keys() - logins.keys()) & {*disks, *gone}:
            with attempt(wwid, "the logout fails"):
                _initiator.log_out(wwid, sessions[wwid])
        for wwid in _initiator.recorded().intersection(gone) - sessions.keys():
            _initiator.forget(wwid)
        for wwid in {*exported, *backing.notes()}.intersection(gone) - troubles.keys():
            with attempt(wwid, "its target cannot be removed"):
                _target.remove(wwid)
                backing.forget(wwid)
                _log.log(NOTICE, "local disk %s is no longer shared", wwid)
        return troubles

    def _connect(self, login: Login, session: IscsiSession | None) -> None:
        """A session reconnects with the secret that it began with. After a change of the cluster key it is therefore
        replaced, as soon as no volume depends on it.

        Each new connection is rescanned: the kernel would never flush a disk that has gained a write cache."""
        if session is not None:
            if session.secret == login.credentials.secret or (
                session.working and session.device and in_use(session.device)
            ):
                if session.working and (not session.has_capacity or session != self._scanned.get(login.wwid)):
                    _initiator.rescan(session)
                    self._scanned[login.wwid] = session
                return
            _initiator.log_out(login.wwid, session)
        _initiator.log_in(login)


def _own_addresses() -> list[Interface]:
    return [address for interface in host_interfaces().values() for address in interface.addresses]
