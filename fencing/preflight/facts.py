"""How each node names itself and sees a device: compared before anything is tried. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from fencing.preflight.promises import Evidence, StoragePromise

PATHS_MAX = 256
STANDBY = "standby"
"""The state of a path to an ALUA standby port, which accepts reservation commands but no reads and writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PathFacts:
    """One path of a device. `via`: the ports, the session or the controller that it goes through."""

    name: str
    via: str
    state: str
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceFacts:
    """A device as one node sees it. `head` is the disk that is used: the multipath device, or the only path."""

    head: str
    paths: tuple[PathFacts, ...]
    size_bytes: int
    sector_bytes: int

    def __post_init__(self) -> None:
        if not 1 <= len(self.paths) <= PATHS_MAX or len({path.name for path in self.paths}) != len(self.paths):
            raise ValueError(f"{len(self.paths)} paths, or two with the same name")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """One node. `names` by kind ("host name", "iSCSI initiator name", ...); `devices` by WWID: those that it sees."""

    names: Mapping[str, tuple[str, ...]]
    devices: Mapping[str, DeviceFacts]


def compare_devices(wwid: str, nodes: Mapping[str, NodeFacts], evidence: Evidence) -> None:
    """Does every node see the device, and the same one?"""
    seen = {node: each.devices[wwid] for node, each in nodes.items() if wwid in each.devices}
    for node in nodes:
        if node not in seen:
            evidence.bad(StoragePromise.SAME, f"{node} does not see {wwid}")
    sizes = {f"{node} {path.name}": path.size_bytes for node, each in seen.items() for path in each.paths}
    sizes |= {f"{node} {each.head}": each.size_bytes for node, each in seen.items()}
    sectors = {node: each.sector_bytes for node, each in seen.items()}
    for what, values in (("the size differs", sizes), ("the sector size differs", sectors)):
        if len(set(values.values())) > 1:
            listed = ", ".join(f"{where}: {count} bytes" for where, count in values.items())
            evidence.bad(StoragePromise.SAME, f"{what}: {listed}")
    if seen and not evidence.broken(StoragePromise.SAME):
        one = next(iter(seen.values()))
        shape = f"{one.size_bytes >> 20} MiB, sectors of {one.sector_bytes} bytes"
        evidence.good(StoragePromise.SAME, f"{', '.join(seen)}: {wwid}, {shape}")


def compare_names(nodes: Mapping[str, NodeFacts], evidence: Evidence) -> None:
    """Does any name belong to two nodes?"""
    owners: dict[tuple[str, str], list[str]] = {}
    for node, each in nodes.items():
        for kind, names in each.names.items():
            for name in set(names):
                owners.setdefault((kind, name), []).append(node)
    for (kind, name), having in sorted(owners.items()):
        if len(having) > 1:
            evidence.bad(StoragePromise.NAMES, f"{' and '.join(having)} have the same {kind}: {name}")
    if not evidence.broken(StoragePromise.NAMES):
        for node, each in nodes.items():
            listed = "; ".join(f"{kind} {', '.join(names)}" for kind, names in sorted(each.names.items()) if names)
            evidence.good(StoragePromise.NAMES, f"{node}: {listed}")
