"""The invariant that no outage is silent.

Whenever clients cannot use a volume for more than `SILENT_MS`, `hactl status --check` must fail and name the volume, on
every node whose hactld can answer. A volume that an administrator stopped is exempt. A reinstalled node that has not
rejoined the cluster must fail the check too, but it may never have heard the name. The status is computed only during
such an outage. For a primary in the wrong VLAN, the outage counts once the link test has had `LINK_TEST_MS` in which
the daemons worked and another node reached the clients. A single hung thread has `HANG_MS` more.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING

from fencing.testing.fake import FakeLabels

if TYPE_CHECKING:
    from hactl.protocol.status import ClusterStatus

    from .cluster import Cluster
    from .host import Host

SILENT_MS = 5000
LINK_TEST_MS = 5000
HANG_MS = 10_000
LOOK_EVERY_MS = 100
REINSTALLED = "has no record of its votes and promises"


def status_on(host: Host) -> ClusterStatus | None:
    """Returns None if the host's hactld cannot answer."""
    daemon, replies = host.daemon, []
    if host.frozen or daemon.paused or not daemon.ready or not daemon.listening:
        return None
    daemon.run(lambda: replies.append(daemon.handlers.state()))
    return replies[0] if replies else None


def complaints(host: Host) -> list[str] | None:
    """Returns the lines that make `hactl status --check` fail on this host, or None if its hactld cannot answer."""
    status = status_on(host)
    if status is None:
        return None
    shown = [problem for problem in status.problem_details if problem.fails_check]
    lines = [problem.sentence for problem in shown]
    listed = status.problems or any(row.reasons for row in status.nodes) or any(row.problems for row in status.volumes)
    assert bool(shown) == bool(listed or status.maintenance), lines
    assert {volume.name for volume in status.volumes if volume.problems} <= {each.volume for each in shown}, lines
    assert all(each.step and each.since_unix_s is not None and each.code != "reported" for each in shown), shown
    return lines


class Outages:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self.may_be_stopped: Callable[[str], bool] = lambda volume: False
        """Tells of an order that the label may not show yet."""
        self.undisturbed_ms: Callable[[Host, str], float] = lambda host, volume: self._world.now
        """For how long the daemons of all hosts have worked, and this host has been able to serve the volume."""
        self._in_place_at = dict.fromkeys(cluster.volumes, 0.0)
        self._usable_at = dict.fromkeys(cluster.volumes, 0.0)
        self._clients = {
            volume: [client for client in cluster.clients.all if client.volume == volume] for volume in cluster.volumes
        }

    def start(self) -> None:
        self._world.after(LOOK_EVERY_MS, self._look)

    def _look(self) -> None:
        now = self._world.now
        self._world.after(LOOK_EVERY_MS, self._look)
        for volume, clients in self._clients.items():
            served_at = min(client.served_at for client in clients)
            astray = self._cluster.is_astray(volume)
            if not astray:
                self._in_place_at[volume] = now
            if now - served_at < LOOK_EVERY_MS:
                continue
            if (
                self._usable(volume)
                or self._has_new_hang(volume)
                or (astray and self._tested_ms(volume) < LINK_TEST_MS)
            ):
                self._usable_at[volume] = now
            elif (outage_ms := now - max(served_at, self._usable_at[volume])) > SILENT_MS:
                self._must_be_reported(volume, outage_ms)

    def _has_new_hang(self, volume: str) -> bool:
        mounts = (host.kernel.mounts.get(volume) for host in self._cluster.hosts.values())
        return any(each and each.hung_at is not None and self._world.now - each.hung_at < HANG_MS for each in mounts)

    def _tested_ms(self, volume: str) -> float:
        others = [host for host in self._cluster.hosts.values() if not host.kernel.vlan]
        compared_ms = max((self.undisturbed_ms(host, volume) for host in others), default=0)
        return min(self._world.now - self._in_place_at[volume], compared_ms)

    def _usable(self, volume: str) -> bool:
        """Whether any request would succeed now. A client that has yet to repeat its request is not in an outage."""
        units = self._cluster.units_of(volume)
        for host in self._cluster.hosts.values():
            if not host.frozen and host.kernel.takes_reads(volume) and host.kernel.takes_writes(volume):
                paths = [path for path in host.paths.values() if path.unit in units]
                if not any(path.cuts or path.lose_request or path.lose_reply for path in paths):
                    return True
        return False

    def _stopped(self, volume: str) -> bool:
        found = FakeLabels(self._cluster.units_of(volume)[0], b"checker").read()
        return found is not None and found.label.wanted == "stopped"

    def _must_be_reported(self, volume: str, outage_ms: float) -> None:
        if self.may_be_stopped(volume) or self._stopped(volume):
            self._usable_at[volume] = self._world.now
            return
        for host in self._cluster.hosts.values():
            lines = complaints(host)
            if lines is None:
                continue
            words = {self._cluster.first_name(word) for line in lines for word in re.findall(r"[\w-]+", line)}
            if volume not in words and not any(REINSTALLED in line for line in lines):
                self._world.fail(
                    f"clients cannot use {volume} for {outage_ms:.0f} ms, "
                    f"and the status on {host.name} does not name it: {lines or 'nothing is wrong'}"
                )
