"""What an administrator knows about the orders that were given, from the commands' replies alone."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING

from nodewatch.config.quorum import majority

from .observers import LOOK_MS, Observer

if TYPE_CHECKING:
    from .cluster import Cluster
    from .conditions import Conditions
    from .host import Host

SPREAD_MS = 1000
"""An order has reached a node, and earlier assignments have too, once the node was reachable for so long."""


class Kind(Enum):
    MAINTENANCE = "maintenance mode"
    DRAIN = "drain"
    SHUTDOWN = "shutdown"
    FENCE = "fence"
    POWER = "power fence"
    CONFIRMED_OFF = "confirm-off"
    STOP = "stop"


NODE_KINDS = (Kind.DRAIN, Kind.SHUTDOWN, Kind.FENCE, Kind.POWER, Kind.CONFIRMED_OFF)
Subject = tuple[Kind, str]
"""The kind of an order, and the name of its node or volume."""
MAINTENANCE: Subject = (Kind.MAINTENANCE, "")


@dataclass(slots=True)
class Order:
    """The state of one subject. With `possible` but without `since`, either outcome is allowed."""

    possible: bool = False
    since: float | None = None
    """When the command that put it in force succeeded."""
    until: float = math.inf
    """The earliest time at which it may expire."""
    keepers: set[Host] = field(default_factory=set)
    """The hosts that could store it when its command succeeded, and have not lost their state since."""


@dataclass(slots=True, eq=False)
class Placement:
    """A move or a start that may have reached the leader, and that is not known to be complete."""

    given_at: float
    leaves: Host | None = None
    """A move is complete only after the volume has arrived elsewhere."""
    target: Host | None = None
    """The node on which the volume must still arrive. An order about the volume or that node overrides a move."""
    answered_at: float = math.inf


class Orders(Observer):
    def __init__(self, cluster: Cluster, conditions: Conditions) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._conditions = conditions
        self.standing: dict[Subject, Order] = {}
        self.placements: dict[str, list[Placement]] = {volume: [] for volume in cluster.volumes}
        self.reinstalls = 0
        self._served_since: dict[str, float] = {}
        self._fenced_at: dict[str, float] = {}

    def possible(self, kind: Kind, name: str = "") -> bool:
        order = self.standing.get((kind, name))
        return order is not None and order.possible

    def in_force(self, kind: Kind, name: str = "") -> Order | None:
        order = self.standing.get((kind, name))
        return order if order and order.since is not None and self._world.now < order.until else None

    def any_outstanding(self) -> bool:
        moves = (placement.target for placements in self.placements.values() for placement in placements)
        return any(self.in_force(*subject) for subject in self.standing) or any(moves)

    def succeeded(self, subject: Subject, *, on: bool, until: float = math.inf) -> None:
        keepers = {host for host in self._cluster.hosts.values() if self._conditions.reachable_ms(host) >= SPREAD_MS}
        self.standing[subject] = Order(True, self._world.now, until, keepers) if on else Order()

    def reinstalled(self, host: Host) -> None:
        """An order is excused unless the hosts that are known to have it still make a majority."""
        config = self._cluster.config
        self.reinstalls += 1
        for order in self.standing.values():
            order.keepers.discard(host)
            if sum(keeper.name not in config.non_voters for keeper in order.keepers) < majority(config.votes):
                order.since = None
        for placements in self.placements.values():
            for placement in placements:
                placement.target = None

    def may_move(self, volume: str) -> bool:
        """Returns whether an order may be the reason why the volume leaves its primary."""
        return bool(self.placements[volume])

    def may_switch_off(self, host: Host, decided_at: float) -> bool:
        """Returns whether a power fence of the host may have been in force when its agent was started."""
        return self.possible(Kind.POWER, host.name) or self._fenced_at.get(host.name, -math.inf) >= decided_at - LOOK_MS

    def unrestricted_hosts(self) -> list[Host]:
        return [host for host in self._cluster.hosts.values() if not self._restricted(host)]

    def _restricted(self, host: Host) -> bool:
        return any(self.possible(kind, host.name) for kind in NODE_KINDS)

    def arrived(self, host: Host, volume: str, source: Host) -> None:
        self._served_since[volume] = self._world.now
        self._note_standing_order(volume, source)  # A failover can be over before the next look.
        for placement in self.placements[volume]:
            placement.leaves = None

    def _note_standing_order(self, volume: str, primary: Host | None) -> bool:
        """Returns whether a standing order may take the volume from its primary. That counts as a placement, because
        what the order began is completed after it was withdrawn."""
        if not (self.possible(Kind.STOP, volume) or (primary is not None and self._restricted(primary))):
            return False
        now = self._served_since[volume] = self._world.now
        if not any(each.answered_at <= now for each in self.placements[volume]):  # A refusal removes the others.
            self.placements[volume].insert(0, Placement(now, answered_at=now))
        return True

    def opened(self, host: Host, volume: str) -> None:
        """The target of a move may be the last primary, if the next one had not opened its gate yet."""
        for placement in self.placements[volume]:
            if placement.target is host:
                placement.target = placement.leaves = None

    def look(self) -> None:
        """Placements are complete when the leader has had time to see the volume in service."""
        now = self._world.now
        for volume, placements in self.placements.items():
            primary = self._cluster.observers.primaries.get(volume)
            if primary is None or not self._in_service(primary, volume):
                self._served_since[volume] = now
            ordered = self._note_standing_order(volume, primary)
            if not ordered and placements and self.is_settled(volume) and not self._move_waits(primary, volume):
                placements[:] = [each for each in placements if each.leaves or now - each.answered_at < SPREAD_MS]
            for each in placements:
                if self.possible(Kind.STOP, volume) or (each.target and self._restricted(each.target)):
                    each.target = None
        for name in self._cluster.numbers:
            if self.possible(Kind.POWER, name):
                self._fenced_at[name] = now

    def is_settled(self, volume: str, since: float = 0.0) -> bool:
        """Returns whether a calm cluster has served the volume, outside a grace period, for `SPREAD_MS` since then."""
        served_ms = self._world.now - max(since, self._served_since.get(volume, math.inf))
        return min(served_ms, self._conditions.calm_ms()) >= SPREAD_MS

    def _move_waits(self, host: Host | None, volume: str) -> bool:
        """The volume is still served while its move waits for idle lock holders."""
        lock = self._cluster.locks.get(volume)
        nfsd = lock.nfsd_on(host) if lock and host else None
        return bool(nfsd and nfsd.withholds)

    def _in_service(self, host: Host, volume: str) -> bool:
        lock = self._cluster.locks.get(volume)
        nfsd = lock.nfsd_on(host) if lock else None
        healthy = self._conditions.healthy_ms(host, volume) > 0
        return healthy and host.kernel.admits(volume) and not (nfsd and nfsd.in_grace)
