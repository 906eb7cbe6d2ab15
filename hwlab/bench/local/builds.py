"""The builds that take turns on the same hosts. Each has a mirror that it has created itself."""

from collections.abc import Iterator
from dataclasses import dataclass

from hwlab.bench.measurement import BenchRecord
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.image.package import PREVIOUS_VERSION, Release, ensure_package, ensure_previous
from hwlab.machines.topology import SAN


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorBuild:
    title: str
    suffix: str
    """It ends the names of the build's rows in a record."""
    release: Release
    mirror: str
    disk: str

    def add_mirror(self, cluster: BenchCluster, *options: str) -> None:
        cluster.serve_only([])
        cluster.install(self.release)
        *servers, third = cluster.nodes
        legs = [f"{node.name}:{self.disk}" for node in servers]
        network = str(cluster.lab.topology.networks[SAN])
        cluster.add_volume(self.mirror, [], *legs, "--witness", third.name, "--storage-network", network, *options)


def _released(version: str) -> MirrorBuild:
    title, suffix = f"hactl {version}", f", {version}"
    return MirrorBuild(title=title, suffix=suffix, release=ensure_previous, mirror="previous", disk="/dev/ubdd")


THIS = MirrorBuild(title="hactl", suffix="", release=ensure_package, mirror="local", disk="/dev/ubdb")
PREVIOUS = _released(PREVIOUS_VERSION)
BUILDS = (THIS, PREVIOUS)


def builds_in(record: BenchRecord) -> tuple[MirrorBuild, MirrorBuild]:
    """Returns the builds for a table. A record may be older than the previous release."""
    return THIS, _released(record.previous)


def in_turns(runs: int) -> Iterator[MirrorBuild]:
    """Every second run reverses the order. That cancels a steady drift of the machine, and halves the installations."""
    for run in range(runs):
        yield from reversed(BUILDS) if run % 2 else BUILDS
