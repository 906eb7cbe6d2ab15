"""Events that can be seen from outside a cluster, for the invariants that follow its service and its orders."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .host import Host
    from .world import World

LOOK_MS = 100


class Observer:
    def look(self) -> None:
        """Is called every `LOOK_MS`, and whenever a fault strikes."""

    def acquiring(self, host: Host, volume: str) -> None:
        """The host is about to register a new reservation key."""

    def arrived(self, host: Host, volume: str, source: Host) -> None:
        """The host has opened the gate of a volume that `source` served last."""

    def opened(self, host: Host, volume: str) -> None:
        """The host has opened a gate that was closed."""

    def switching_off(self, host: Host, decided_at: float) -> None:
        """A fence agent, which was started at `decided_at`, is about to switch the host off."""

    def reinstalled(self, host: Host) -> None:
        """The host has lost its state directory."""


class Observers:
    """Passes each event to all observers, in their order."""

    def __init__(self) -> None:
        self.all: list[Observer] = []
        self.primaries: dict[str, Host] = {}
        """The host that last opened the gate of each volume."""

    def start(self, world: World, observers: list[Observer]) -> None:
        def look() -> None:
            world.after(LOOK_MS, look)
            self.look()

        self.all = observers
        look()

    def look(self) -> None:
        for observer in self.all:
            observer.look()

    def acquiring(self, host: Host, volume: str) -> None:
        for observer in self.all:
            observer.acquiring(host, volume)

    def opened(self, host: Host, volume: str) -> None:
        if host.outdated_until > host.world.now and self.primaries.get(volume) is not host:
            return  # A virtual machine that was paused may use the rest of its old node lease.
        source, self.primaries[volume] = self.primaries.get(volume, host), host
        for observer in self.all:
            observer.opened(host, volume)
            if source is not host:
                observer.arrived(host, volume, source)

    def switching_off(self, host: Host, decided_at: float) -> None:
        for observer in self.all:
            observer.switching_off(host, decided_at)

    def reinstalled(self, host: Host) -> None:
        for observer in self.all:
            observer.reinstalled(host)
