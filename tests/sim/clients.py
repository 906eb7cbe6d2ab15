"""Clients of a volume: some write numbered values, the others read them.

A client sends its requests to the host that answered last, as long as that has the address: so a former primary that is
cut off still gets some. A write counts as acknowledged when the reply reached the client. A read must return no older
value than was acknowledged before it was sent.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from .kernel import FIRST_DATA_BLOCK
from .world import Action

if TYPE_CHECKING:
    from .cluster import Cluster
    from .host import Host

EVERY_MS = 60
PATIENCE_MS = 900


class Client:
    """`place` is the block that it writes; None: it reads."""

    def __init__(self, cluster: Cluster, name: str, volume: str, place: int | None) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self.name = name
        self.volume = volume
        self._place = place
        self._host: Host | None = None
        self._request = 0
        self._sent_at = 0.0
        self._waits = False
        self.answered_at = 0.0
        self.served_at = 0.0
        """When the last reply came, even one to a request that it had repeated since."""

    def start(self) -> None:
        self._world.after(self._world.random.uniform(0, EVERY_MS), self._turn)

    def _turn(self) -> None:
        world = self._world
        world.after(EVERY_MS * (0.5 + world.random.random()), self._turn)
        if self._waits and world.now - self._sent_at < PATIENCE_MS:
            return
        self._waits = False
        if self._host is None or not self._host.kernel.gate_open(self.volume):
            self._host = self._cluster.server(self.volume)
        if self._host is None:
            return
        self._request += 1
        self._sent_at, self._waits = world.now, True
        if self._place is None:
            self._read(self._host, self._request)
        else:
            self._write(self._host, self._request)

    def _after(self, action: Action) -> None:
        """When the network has carried a request or a reply."""
        draw = self._world.random
        self._world.after(draw.uniform(20, 200) if draw.random() < 0.02 else draw.uniform(0.1, 0.6), action)

    def _read(self, host: Host, request: int) -> None:
        places = [FIRST_DATA_BLOCK + index for index in range(self._cluster.writers)]
        place = self._world.random.choice(places)
        wanted = self._cluster.checker.acknowledged(self.volume, place)

        def arrived() -> None:
            value = host.kernel.read(self.volume, place)
            if value is not None:
                at = self._world.now
                self._after(lambda: answered(value, at))

        def answered(value: int, at: float) -> None:
            self._answered(request)
            self._cluster.checker.was_read(self.name, host, self.volume, place, value, wanted, at)

        self._after(lambda: host.when_unfrozen(arrived))

    def _write(self, host: Host, request: int) -> None:
        place = FIRST_DATA_BLOCK + (self._place or 0)

        def arrived() -> None:
            host.kernel.write(self.volume, place, request, lambda good: self._after(lambda: answered(good)))

        def answered(good: bool) -> None:
            if good:
                self._cluster.checker.was_acknowledged(self.volume, place, request)
                self._answered(request)
            elif request == self._request:
                self._waits = False

        self._after(lambda: host.when_unfrozen(arrived))

    def _answered(self, request: int) -> None:
        """The reply to the newest request ends the wait."""
        self.served_at = self._world.now
        if request == self._request:
            self._waits = False
            self.answered_at = self._world.now

    def announced(self, host: Host) -> None:
        """A gratuitous ARP arrived."""
        self._host = host


class Clients:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.all = [
            Client(cluster, f"{kind}{index}@{volume}", volume, index if kind == "w" else None)
            for volume in cluster.volumes
            for kind, count in (("w", cluster.writers), ("r", 2))
            for index in range(count)
        ]

    def start(self) -> None:
        for client in self.all:
            client.start()

    def announced(self, host: Host, volume: str) -> None:
        """A gratuitous ARP, which does not reach everybody."""
        for client in self.all:
            if client.volume == volume and self._cluster.world.chance(0.7):
                client.announced(host)
