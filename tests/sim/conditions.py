"""For how long each part of a simulated cluster has been free of faults.

Only the simulation's own hosts, links and paths are examined, never what the shipped code believes about them.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TYPE_CHECKING

from nodewatch.config.quorum import majority

from .files import Refusal
from .observers import Observer

if TYPE_CHECKING:
    from .cluster import Cluster
    from .host import Host

NETWORK, CLUSTER = "network", "cluster"


class Conditions(Observer):
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._faulty_at: dict[Hashable, float] = {}
        self._counters: dict[Hashable, object] = {}
        hosts = cluster.hosts.values()
        self._paths = {(host, volume): cluster.path_to(host, volume) for host in hosts for volume in cluster.volumes}

    def look(self) -> None:
        network = self._cluster.network
        disturbed = self._note(NETWORK, bool(network.cuts or network.drop or network.slow_ms))
        for host in self._cluster.hosts.values():
            watch, daemon, files = host.watch, host.daemon, host.files
            stands = host.frozen or not watch.alive or watch.paused or files.slow
            self._note((host, "vote"), stands or files.refusal not in (None, Refusal.FULL), watch.life)
            absent = not daemon.alive or daemon.paused or not daemon.listening
            faulty = self._note(host, stands or absent or files.refusal is not None, (watch.life, daemon.life))
            disturbed = disturbed or (faulty and not host.switched_off)
        self._note(CLUSTER, disturbed)
        for (host, volume), path in self._paths.items():
            mount = host.kernel.mounts.get(volume)
            unreliable = path.cuts or path.lose_request or path.lose_reply or path.blind or path.late or path.unit.full
            held = mount is not None and (mount.frozen or mount.overloaded or mount.hung_at is not None)
            unfit = host.python_error or not host.kernel.connected or host.kernel.vlan or host.kernel.slow_ms
            faulty = unreliable or held or unfit or volume in self._cluster.damaged
            self._note((host, volume), bool(faulty), (path.logins, host.kernel.service_faults[volume]))

    def _note(self, part: Hashable, faulty: bool, counter: object = None) -> bool:
        """A changed `counter` shows a fault that began and ended between two looks."""
        if faulty or self._counters.get(part) != counter:
            self._faulty_at[part], self._counters[part] = self._world.now, counter
            return True
        return False

    def _sound_ms(self, *parts: Hashable) -> float:
        return self._world.now - max(self._faulty_at.get(part, 0.0) for part in parts)

    def calm_ms(self) -> float:
        """For how long the heartbeat network and the daemons of all hosts that have power have worked."""
        return self._sound_ms(CLUSTER)

    def reachable_ms(self, host: Host) -> float:
        """For how long the host, its daemons, its state directory and the heartbeat network have worked."""
        return self._sound_ms(NETWORK, host)

    def able_ms(self, host: Host, volume: str) -> float:
        """For how long the host has been reachable, with a working disk and service for the volume."""
        return self._sound_ms(NETWORK, host, (host, volume))

    def undisturbed_ms(self, host: Host, volume: str) -> float:
        return min(self.calm_ms(), self.able_ms(host, volume))

    def healthy_ms(self, host: Host, volume: str) -> float:
        """For how long the host has had all that it needs to serve the volume, including a majority of voting nodes."""
        config = self._cluster.config
        voters = [self._cluster.hosts[node.number] for node in config.nodes if node.voter]
        voting_ms = sorted((self._sound_ms((voter, "vote")) for voter in voters), reverse=True)
        return min(self.able_ms(host, volume), voting_ms[majority(config.votes) - 1])
