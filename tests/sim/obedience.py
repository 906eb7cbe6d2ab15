"""Two invariants: an order holds until it is withdrawn or expires, and maintenance mode allows nothing without one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .observers import Observer
from .orders import SPREAD_MS, Kind, Order, Orders
from .outages import status_on

if TYPE_CHECKING:
    from .cluster import Cluster
    from .conditions import Conditions
    from .host import Host

MOVE_TARGET_HEALTHY_MS = 3000
"""A move must be completed if its target has been healthy since this long before the command."""


class OrdersHold(Observer):
    """An order binds a node once it has had time to reach it. What the node began before may still be completed."""

    def __init__(self, cluster: Cluster, conditions: Conditions, orders: Orders) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._conditions = conditions
        self._orders = orders
        self._bound: dict[tuple[Kind, str, Host], float] = {}
        """The `since` of the order that last bound a host."""
        self._acquired_under: dict[tuple[Host, str], dict[Kind, float]] = {}
        self._without_lease: dict[Host, float] = {}
        """The `since` of the fence under which a host was seen without a node lease."""

    def look(self) -> None:
        hosts = self._cluster.hosts
        for kind, name in self._orders.standing:
            order = self._orders.in_force(kind, name)
            if order is None or kind is Kind.MAINTENANCE or self._world.now - order.since < SPREAD_MS:
                continue
            for host in hosts.values() if kind is Kind.STOP else [hosts[self._cluster.numbers[name]]]:
                if self._conditions.reachable_ms(host) >= SPREAD_MS:
                    self._bound[kind, name, host] = order.since
                if kind is Kind.FENCE and self._binding(kind, name, host):
                    self._check_lease(host, order)

    def _binding(self, kind: Kind, name: str, host: Host) -> Order | None:
        order = self._orders.in_force(kind, name)
        return order if order is not None and self._bound.get((kind, name, host)) == order.since else None

    def _check_lease(self, host: Host, order: Order) -> None:
        if not has_lease(host):
            if self._conditions.calm_ms() >= SPREAD_MS:
                self._without_lease[host] = order.since
        elif self._without_lease.get(host) == order.since:
            self._broken(Kind.FENCE, host.name, f"{host.name} has a node lease again")

    def acquiring(self, host: Host, volume: str) -> None:
        subjects = ((Kind.DRAIN, host.name), (Kind.FENCE, host.name), (Kind.STOP, volume))
        bindings = {kind: self._binding(kind, name, host) for kind, name in subjects}
        self._acquired_under[host, volume] = {kind: order.since for kind, order in bindings.items() if order}

    def opened(self, host: Host, volume: str) -> None:
        self._check_acquisition(Kind.STOP, volume, host, volume)
        self._check_acquisition(Kind.FENCE, host.name, host, volume)

    def arrived(self, host: Host, volume: str, source: Host) -> None:
        """A drained node may keep a volume that no other node can take."""
        self._check_acquisition(Kind.DRAIN, host.name, host, volume)

    def _check_acquisition(self, kind: Kind, name: str, host: Host, volume: str) -> None:
        order = self._orders.in_force(kind, name)
        if order is not None and self._acquired_under.get((host, volume), {}).get(kind) == order.since:
            self._broken(kind, name, f"{host.name} takes {volume} and serves it")

    def _broken(self, kind: Kind, name: str, what: str) -> None:
        self._world.fail(f"an order is forgotten: {what}, despite the {kind.value} of {name}")

    def unfulfilled(self) -> str | None:
        """For a cluster without faults: returns an order that is not carried out yet, or that the status omits."""
        for kind, name in self._orders.standing:
            if self._orders.in_force(kind, name) and (what := self._disobedience(kind, name)):
                return f"an order is forgotten: {what}, despite the {f'{kind.value} of {name}' if name else kind.value}"
        for volume, placements in self._orders.placements.items():
            if placements and (target := placements[-1].target) is not None:
                needed_ms = self._world.now - placements[-1].given_at + MOVE_TARGET_HEALTHY_MS
                if self._conditions.able_ms(target, volume) >= needed_ms:
                    return f"an order is forgotten: {volume} has not arrived on {target.name}, despite its move"
        return None

    def _disobedience(self, kind: Kind, name: str) -> str | None:
        cluster = self._cluster
        if kind is Kind.STOP:
            return (server := cluster.server(name)) and f"{server.name} serves {name}"
        leader = cluster.leader()
        if leader is None or (status := status_on(leader)) is None:
            return "no leader answers"
        if kind is Kind.MAINTENANCE:
            return None if status.maintenance else f"the status on {leader.name} does not show it"
        host = cluster.hosts[cluster.numbers[name]]
        if kind is Kind.FENCE and has_lease(host):
            return f"{name} has a node lease"
        if kind is Kind.POWER and not host.switched_off:
            return f"{name} has power"
        if kind is Kind.DRAIN and not any(row.drained for row in status.nodes if row.name == name):
            return f"the status on {leader.name} does not show it"
        if kind is Kind.DRAIN and self._orders.unrestricted_hosts():
            served = [volume for volume in cluster.volumes if host.kernel.gate_open(volume)]
            return f"{name} serves {', '.join(served)}" if served else None
        return None


class MaintenanceHolds(Observer):
    """A failover that was under way when the mode began may be completed."""

    def __init__(self, cluster: Cluster, orders: Orders) -> None:
        self._cluster = cluster
        self._orders = orders
        self._kept: dict[str, float] = {}
        """For each volume: the `since` of the mode in which it was seen in service."""

    def look(self) -> None:
        if (order := self._orders.in_force(Kind.MAINTENANCE)) is not None:
            for volume in self._cluster.volumes:
                if self._orders.is_settled(volume, order.since - SPREAD_MS / 2):
                    self._kept[volume] = order.since

    def arrived(self, host: Host, volume: str, source: Host) -> None:
        order = self._orders.in_force(Kind.MAINTENANCE)
        if order is not None and self._kept.get(volume) == order.since and not self._orders.may_move(volume):
            self._cluster.world.fail(f"in maintenance mode, {volume} moves from {source.name} to {host.name} unordered")

    def switching_off(self, host: Host, decided_at: float) -> None:
        order = self._orders.in_force(Kind.MAINTENANCE)
        if order is not None and decided_at > order.since and not self._orders.may_switch_off(host, decided_at):
            self._cluster.world.fail(f"in maintenance mode, {host.name} is switched off unordered")


def has_lease(host: Host) -> bool:
    """As `hactl status` on the host shows it."""
    return host.watch.alive and not host.frozen and host.watch.core.view(host.clock_ms()).lease_left_ms > 0
