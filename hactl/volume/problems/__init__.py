"""The problems of a volume, and the form in which a module offers its checks to the status."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from fencing.label import MemberState
from hactl.cluster.messages import VolumeReport
from hactl.cluster.problems import ClusterScene
from hactl.problems import Problem
from hactl.protocol.status import VolumeStatus
from hactl.volume.changes.next_step import ChangeStep
from hactl.volume.local import LocalVolume


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeScene:
    """What a check of one volume looks at."""

    cluster: ClusterScene
    volume: VolumeStatus
    primary: VolumeReport | None
    blocked: str
    """Why the leader does not assign the volume. Only the leader knows that."""
    step: ChangeStep | None
    """The next step of a pending change of its LUNs."""

    def reports(self) -> Iterator[tuple[str, VolumeReport]]:
        """Yields the report of each reachable node, unless it may be about another volume of this name."""
        facts, name = self.cluster.facts, self.volume.name
        for node, report in sorted(facts.reports_of(name).items()):
            if facts.nodes[node].alive and (report.holding or name not in facts.contested):
                yield node, report

    def leg_hosts(self) -> set[str]:
        """Returns the nodes whose local disks are legs of the volume."""
        return {disk.node for disk in self.volume.disks if disk.node and disk.state != MemberState.WITNESS}


@dataclass(frozen=True, slots=True, kw_only=True)
class Checks:
    """The checks of one module, by what they look at. The status names the volume in each problem about one."""

    cluster: tuple[Callable[[ClusterScene], Iterable[Problem]], ...] = ()
    volume: tuple[Callable[[VolumeScene], Iterable[Problem]], ...] = ()
    local: tuple[Callable[[LocalVolume], Iterable[Problem]], ...] = ()
    """These run on each node that sees the volume, and its report carries their problems. Every change of a report
    is sent to all nodes, so their texts must change only in coarse steps."""
