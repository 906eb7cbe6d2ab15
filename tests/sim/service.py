"""The invariant that a volume whose primary, disk and network are healthy stays in service on that primary."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .observers import Observer

if TYPE_CHECKING:
    from .cluster import Cluster
    from .conditions import Conditions
    from .host import Host
    from .orders import Orders

HEALTHY_MS = 3000
"""The response to a fault that ended so long ago is over, if the volume is in service."""
CLOSED_MS = 500
"""A gate may be closed for so long, for example when a node lease is renewed late."""


class HealthyVolumesStay(Observer):
    def __init__(self, cluster: Cluster, conditions: Conditions, orders: Orders) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._conditions = conditions
        self._orders = orders
        self._served: dict[str, tuple[Host, float]] = {}
        """The healthy primary of each volume that must stay in service, and when it last admitted requests."""

    def look(self) -> None:
        now = self._world.now
        for volume, primary in self._cluster.observers.primaries.items():
            host, served_at = self._served.get(volume, (primary, None))
            if self._conditions.healthy_ms(host, volume) < HEALTHY_MS or self._exempt(host, volume):
                self._served.pop(volume, None)
            elif host.kernel.admits(volume):
                self._served[volume] = host, now
            elif served_at is not None and now - served_at > CLOSED_MS:
                self._broken(volume, f"{host.name} has not served it for {now - served_at:.0f} ms")

    def switching_off(self, host: Host, decided_at: float) -> None:
        for volume, (primary, _) in self._served.items():
            if primary is host and not self._orders.may_switch_off(host, decided_at):
                self._broken(volume, f"{host.name} is switched off")

    def _exempt(self, host: Host, volume: str) -> bool:
        """Storage without reservations cannot fence a node from one volume, so the whole node must be fenced."""
        distrusted = (other for other in self._cluster.config.fencing.distrust if other in host.kernel.mounts)
        needs_fence = any(self._conditions.healthy_ms(host, other) < HEALTHY_MS for other in distrusted)
        return needs_fence or self._orders.may_move(volume)

    def _broken(self, volume: str, what: str) -> None:
        self._world.fail(f"the primary, disk and network of {volume} are healthy, but {what}")
