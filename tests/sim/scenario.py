"""A simulated cluster with the verbs of a short scenario: change a disk, wait, send a request, read a report."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from fencing.label import Label
from fencing.testing.fake import FakeLabels, seed_label
from hactl.cluster.messages import VolumeReport

from .cluster import Cluster, seams
from .disk import Unit
from .host import Host
from .outages import status_on
from .world import World

PATIENCE_MS = 30_000
SCAN_MS = 7000
"""A node reads all its disks within this time."""


class Scenario(Cluster):
    @property
    def n1(self) -> Host:
        return self.hosts[1]

    @property
    def unit(self) -> Unit:
        """The disk of v1."""
        return self.units_of("v1")[0]

    def run(self, ms: float) -> None:
        self.world.run_until(self.world.now + ms)

    def until(self, condition: Callable[[], Any]) -> Any:
        """Runs until the condition is true, and returns its value."""
        deadline = self.world.now + PATIENCE_MS
        while not (value := condition()):
            assert self.world.now < deadline, "\n".join(["the condition did not come true", *self.world.story()[-40:]])
            self.run(20)
        return value

    def serve(self) -> tuple[Host, list[Host]]:
        """Starts the cluster. Returns the primary of v1 and the backup nodes, once they are all ready."""
        self.start()
        self.until(lambda: all(self.is_ready(host) for host in self.hosts.values()))
        self.until(lambda: (host := self.server("v1")) and self.reports(host)["v1"].phase == "serving")
        primary = self.server("v1")
        return primary, [host for host in self.hosts.values() if host is not primary]

    def stand_by(self) -> None:
        """Starts the cluster with v1 stopped, and waits until n1 could take it."""
        self.relabel(self.unit, wanted="stopped")
        self.start()
        self.until(lambda: self.is_ready(self.n1))

    def restart_hactld(self, host: Host) -> None:
        host.daemon.kill(restart=True, restart_ms=10)
        self.until(lambda: status_on(host))

    def label(self, unit: Unit) -> Label:
        return FakeLabels(unit, b"test").read().label

    def relabel(self, unit: Unit, **changes: Any) -> None:
        seed_label(unit, replace(self.label(unit), **changes))

    def reports(self, host: Host) -> dict[str, VolumeReport]:
        """Returns what this node tells the leader about its volumes."""
        report = host.daemon.node.facts().nodes[host.name].report if host.daemon.ready else None
        return dict(report.volumes) if report else {}

    def is_ready(self, host: Host, volume: str = "v1") -> bool:
        return (report := self.reports(host).get(volume)) is not None and report.ready

    def problems(self, host: Host) -> str:
        """Returns the problems in `hactl status` that belong to no volume."""
        return "\n".join(status_on(host).problems)

    def has_logged(self, text: str) -> bool:
        return any(text in line for line in self.world.story())

    def call(self, host: Host, request: Any) -> Any:
        """Sends a request to the socket of hactld. Returns the reply, or raises the error."""
        task = host.daemon.loop.create_task(host.daemon.handlers.router.answer(request))
        self.until(task.done)
        return task.result()


@contextmanager
def scenario(**options: Any) -> Iterator[Scenario]:
    """The options are those of `Cluster`. The cluster is not started yet."""
    world = World(1, trace=True)
    with seams(world):
        cluster = Scenario(world, **{"writers": 1, **options})
        try:
            yield cluster
            cluster.checker.nothing_unhandled()
        finally:
            cluster.bury()
