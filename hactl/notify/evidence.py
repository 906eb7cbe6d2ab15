"""Decides whether the absence of a problem from the status shows that it has ended. Pure.

A check finds nothing while the node that runs it is away, or while its volume is not served. It may also report a worse
problem in its place. Each `ProblemKind` says who can see it, and by default those are its own nodes and its primary.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from hactl.notify.ledger import SeenProblem
from hactl.problems import Problem
from hactl.problems.kinds import SeenBy, kind_by_code


@dataclass(frozen=True, slots=True, kw_only=True)
class Coverage:
    """What a node with quorum has current knowledge of."""

    nodes: Collection[str] = ()
    unreported: Collection[str] = ()
    """The nodes without a current and complete report."""
    silent: Collection[str] = ()
    """The nodes that do not share the problems that only they can see."""
    volumes: Collection[str] = ()
    unchecked: Collection[str] = ()
    """The volumes that no primary has examined since it began to serve them."""

    def includes(self, sighting: SeenProblem) -> bool:
        """Returns whether the status would have the problem if it lasted."""
        problem, seen_by = sighting.problem, kind_by_code(sighting.problem.code).seen_by
        if sighting.observer in self.silent or problem.volume in self.unchecked:
            return False
        # A volume also leaves the status when the only nodes that see its disks are away.
        if seen_by is SeenBy.ALL_NODES or (problem.volume and problem.volume not in self.volumes):
            return not self.unreported
        return seen_by is not SeenBy.SUBJECT or not any(node in self.unreported for node in problem.nodes)

    def lacks_subject(self, problem: Problem) -> bool:
        """Returns whether its volume or all its nodes were removed or renamed."""
        if problem.volume:
            return problem.volume not in self.volumes
        return bool(problem.nodes) and not any(node in self.nodes for node in problem.nodes)


def is_superseded(problem: Problem, present: Iterable[Problem]) -> bool:
    """Returns whether it continues under another key: on further nodes, on the next primary, or as a worse problem."""
    kind = kind_by_code(problem.code)
    is_anywhere = not problem.nodes or kind.seen_by is SeenBy.PRIMARY
    alike = (other for other in present if other.code in (problem.code, *kind.hidden_by) and other.item == problem.item)
    return any(other.volume == problem.volume and (is_anywhere or {*other.nodes} & {*problem.nodes}) for other in alike)
