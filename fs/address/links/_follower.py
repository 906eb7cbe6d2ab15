"""Keeps a volume's links, routes and path from the host in step with the host's network configuration."""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Iterable

from fs.address._namespace import Link, Namespace
from fs.address.links import _kinds
from fs.address.links._host_path import HostPath
from fs.address.links._neighbours import Neighbours
from fs.address.links._routes import RouteCopies
from fs.errors import NotPossible
from fs.model import VolumeSpec
from fs.shared._link_events import ADDRESSES_AND_ROUTES, LINKS, NetworkEvents

_log = logging.getLogger(__name__)

_NO_HOST_PATH = "this node cannot reach the floating IP while it serves the volume"


class HostFollower:
    """Used by the worker thread in the namespace. It reads the host's state only after the kernel reported a change.

    What cannot be set up is logged and retried. It does not stop the volume, because most clients do not need it."""

    def __init__(self, spec: VolumeSpec, namespace: Namespace, announce: Callable[[], None]) -> None:
        self._spec = spec
        self._namespace = namespace
        self._announce = announce
        self.routes = RouteCopies(namespace, socket.AF_INET if spec.interface.version == 4 else socket.AF_INET6)
        self.neighbours = Neighbours(namespace)
        self.no_parent: NotPossible | None = None
        """Why no interface suited when the links were last idle. They then stay where they were."""
        self._choice_due = True
        self._path = HostPath(namespace, spec.interfaces)
        self._events: NetworkEvents | None = None
        self._read_for: tuple[Link, ...] = ()
        """The links for which the host was last read with success."""
        self._applied = False
        self._logged: set[str] = set()

    def prepare(self, *, idle: bool) -> None:
        """Reads the host in advance, since a failover has no time for it. `idle`: the floating IP is not here."""
        if idle:
            self._path.close()
        if not self._host_changed() and self._read_for == self._namespace.links and not (idle and self._choice_due):
            return
        self._read_for, self._applied, self._choice_due = (), False, not idle
        if idle:
            self.no_parent = self._namespace.find_parents(self._spec.interfaces)
        followed = self._attempt(self._namespace.follow_parents, "cannot follow the MTU of its interface")
        self.routes.read_host()
        attached = self._attempt(lambda: self.neighbours.attach(self.routes.gateways), "cannot test its link")
        if self._attempt(self._path.prepare) and followed and attached:
            self._read_for = self._namespace.links

    def open(self, clients: Iterable[str]) -> None:
        """Must be called whenever the floating IP was added, because the kernel removes the routes with it.

        The path from the host is left to `follow`, unless the host is among the clients that are waiting."""
        self._applied = False
        self._report(self.routes.install())
        if self._path.is_used_by(frozenset(clients)):
            self._attempt(self._path.open)

    def follow(self, *, expiring: bool) -> None:
        """Must be called regularly while the floating IP is here. An address that is `expiring` may have lapsed for a
        moment, which removes the link's neighbour entries."""
        macs = [link.mac for link in self._namespace.links]
        self.prepare(idle=False)
        if macs != [link.mac for link in self._namespace.links]:
            self._announce()
        if not self._applied:
            refusals = self.routes.install()
            self._report(refusals)
            self.routes.prune()
            self._applied = self._attempt(self._path.open) and not refusals
        elif expiring:
            self._attempt(self._path.open)

    def withdraw(self) -> None:
        """Must be called when the floating IP was removed."""
        self._path.close()

    def close(self) -> None:
        self.neighbours.close()
        if self._events is not None:
            self._events.close()

    def _host_changed(self) -> bool:
        if self._events is None:
            with _kinds.visiting(_kinds.HOST_NAMESPACE):
                groups = LINKS | ADDRESSES_AND_ROUTES[self._spec.interface.version]
                self._events = NetworkEvents(groups, lambda message: not self._path.is_of_another_volume(message))
        return self._events.changed()

    def _attempt(self, step: Callable[[], None], failure: str = _NO_HOST_PATH) -> bool:
        try:
            step()
        except OSError as error:
            self._report([f"{failure}: {error}"])
            return False
        return True

    def _report(self, problems: Iterable[str]) -> None:
        for problem in set(problems) - self._logged:
            self._logged.add(problem)
            _log.warning("volume=%s %s", self._spec.name, problem)
