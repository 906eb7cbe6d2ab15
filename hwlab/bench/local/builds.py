"""The builds that take turns on the same hosts. Each has a mirror that it has created itself."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.image.package import Release, ensure_commit, ensure_package
from hwlab.machines.topology import SAN


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorBuild:
    title: str
    suffix: str
    """It ends the names of the build's rows in a record."""
    release: Release
    mirror: str
    disk: str

    def add_mirror(self, cluster: BenchCluster) -> None:
        cluster.serve_only([])
        cluster.install(self.release)
        *servers, third = cluster.nodes
        legs = [f"{node.name}:{self.disk}" for node in servers]
        network = str(cluster.lab.topology.networks[SAN])
        cluster.add_volume(self.mirror, [], *legs, "--witness", third.name, "--storage-network", network)


THIS = MirrorBuild(title="hactl", suffix="", release=ensure_package, mirror="local", disk="/dev/ubdb")
PREVIOUS = MirrorBuild(
    title="hactl 0.4.0", suffix=", 0.4.0", release=ensure_commit("0003a1ad"), mirror="previous", disk="/dev/ubdd"
)
BUILDS = (THIS, PREVIOUS)


def in_turns(runs: int, builds: Sequence[MirrorBuild] = BUILDS) -> Iterator[MirrorBuild]:
    """Every second run reverses the order. That cancels a steady drift of the machine, and halves the installations."""
    for run in range(runs):
        yield from reversed(builds) if run % 2 else builds
