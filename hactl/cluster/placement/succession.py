"""Decides when this node asks a node with a silent hactld to stop serving (P12). Pure; runs on every node.

Only the successor can know that it is healthier. The leader sees a hactld as working until `daemon_hang_ms` after it
has stopped, so it could not tell one silent node from a fault that all nodes share. A request proves that its sender
ran after the other node was found silent.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.ranking import unfit

BEAT_MS = 500
"""The interval of hactld's beats."""
OBSERVED_MS = 10_000
"""A node counts as slow for this long after a delay. It is healthier all the same once it has run for this long while
the other hactld has not run at all."""
FREE_RELIEFS = 1
"""A node that was relieved more often within an hour counts as slow, because the load may hang any primary."""


@dataclass(slots=True)
class Responsiveness:
    """Measures the delays of this hactld by its own beats. All times are on its monotonic clock."""

    worked_ms: int = 0
    """For how long it has run with a working state directory."""
    _delayed_ms: int = 0
    _beat_ms: int | None = None
    _slow_until_ms: int = 0

    def beat(self, now_ms: int, hang_ms: int, *, can_store: bool) -> None:
        gap_ms = self._gap_ms(now_ms)
        if self._is_late(now_ms, hang_ms) or (self.worked_ms and not can_store):
            self._slow_until_ms = now_ms + OBSERVED_MS
        self.worked_ms += min(gap_ms, BEAT_MS) if can_store else 0
        self._delayed_ms, self._beat_ms = self.delayed_ms(now_ms), now_ms

    def is_slow(self, now_ms: int, hang_ms: int) -> bool:
        return now_ms < self._slow_until_ms or self._is_late(now_ms, hang_ms)

    def delayed_ms(self, now_ms: int) -> int:
        """Returns the total time for which its beats were overdue, including a delay that has only just ended."""
        return self._delayed_ms + max(0, self._gap_ms(now_ms) - 2 * BEAT_MS)

    def _is_late(self, now_ms: int, hang_ms: int) -> bool:
        return self._gap_ms(now_ms) >= max(2 * BEAT_MS, hang_ms // 2)

    def _gap_ms(self, now_ms: int) -> int:
        return 0 if self._beat_ms is None else now_ms - self._beat_ms


@dataclass(slots=True)
class Reliever:
    _since_ms: dict[str, int] = field(default_factory=dict)
    """For each node that this one could relieve, the `Responsiveness.worked_ms` at which that began."""

    def due(self, facts: ClusterFacts | None, worked_ms: int) -> list[str]:
        """Returns the nodes to relieve now. `facts` may be None if no node serves without its hactld."""
        if facts is None:
            self._since_ms = {}
            return []
        self._since_ms = {name: self._since_ms.get(name, worked_ms) for name in _replaceable(facts)}
        is_prompt = not facts.nodes[facts.me].slow
        return [
            name
            for name, since_ms in self._since_ms.items()
            # Without a report, the node has been silent since this hactld started, so both may have been stopped.
            if (is_prompt and facts.nodes[name].last_report is not None) or worked_ms - since_ms >= OBSERVED_MS
        ]


def _replaceable(facts: ClusterFacts) -> Iterator[str]:
    """Yields the silent nodes whose volumes can all move, or that hold up an order or another volume's failover."""
    held = {name: _volumes_of(name, facts) for name, node in facts.nodes.items() if node.alive and not node.revoked}
    takers = {volume: _takers(volume, facts) for volume in facts.volumes()}
    wanted = {volume for volume, names in takers.items() if facts.me in names}
    for name, volumes in held.items():
        node = facts.nodes[name]
        if not node.serves_unattended or name == facts.me:
            continue
        ordered = name in facts.orders.drained or any(facts.pending(volume) for volume in volumes & wanted)
        all_can_move = all(takers.get(volume, set()) - {name} for volume in volumes)
        moves = bool(volumes & wanted) and (ordered or (all_can_move and not facts.maintenance))
        # The leader assigns nothing while a node that is not revoked has sent no report in its term (P1).
        if moves or (node.report is None and _has_waiting_volume(wanted, held, facts)):
            yield name


def _volumes_of(name: str, facts: ClusterFacts) -> frozenset[str]:
    if (report := facts.nodes[name].last_report) is not None:
        return frozenset(volume for volume, each in report.volumes.items() if each.holding)
    started = (volume for volume in facts.volumes() if facts.wanted(volume) == "started")
    return frozenset(volume for volume in started if facts.latest(volume).owner == name and not facts.holder(volume))


def _takers(volume: str, facts: ClusterFacts) -> set[str]:
    reports, listed = facts.reports_of(volume), facts.latest(volume).nodes
    return {name for name in listed or reports if not unfit(name, reports.get(name), facts)}


def _has_waiting_volume(wanted: set[str], held: Mapping[str, frozenset[str]], facts: ClusterFacts) -> bool:
    return any(
        facts.wanted(volume) == "started"
        and (not facts.maintenance or facts.pending(volume) is not None or facts.latest(volume).owner == facts.me)
        for volume in wanted.difference(*held.values())
    )
