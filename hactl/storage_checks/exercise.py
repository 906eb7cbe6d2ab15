"""Exercise of what is not in use: long reads through a backup's paths, and a planned swap of roles. Pure.

Theory. A path or a node that is never used fails when it is needed. So in a window that the administrator sets, each
backup reads a part of every LUN through every path, and the leader moves each volume to another node, once. A fault
found this way is an alert while the old server still serves, or serves again; it is no outage.

Rules
  X1  An *occasion* is one opening of the window, named by the local date on which it began. Everything is done at
      most once per occasion, whoever leads. A window that the clock jumps over (summer time) is left out; one that it
      passes twice is one occasion.
  X2  A swap begins only if every node is ready, nothing else is under way, and the leader's own reads of the occasion
      are done without a fault. One volume at a time.
  X3  A swap has failed if the target does not serve within `SWAP_MS`: the placement then gives the volume back, as
      after any failed move. A failed swap is not tried again in the same occasion, and no other one begins.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import OrderNumber
from hactl.cluster.placement import PlacementPlan
from hactl.cluster.problems import obstacles, reason
from hactl.protocol.phases import VolumePhase
from nodewatch.config.options import Window

SWAP_MS = 180_000
GOOD = "good"


def occasion(window: Window, local: datetime) -> str:
    """The date on which the window that is open at this local time began; "" = it is not open."""
    minute = local.hour * 60 + local.minute
    crosses = window.end < window.begin
    if minute >= window.begin and (crosses or minute < window.end):
        day = local
    elif crosses and minute < window.end:
        day = local - timedelta(days=1)
    else:
        return ""
    return day.date().isoformat() if day.weekday() in window.days else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExerciseResult:
    """`text` is GOOD, or what is wrong. `unix_ms`: when the exercise ended."""

    occasion: str
    text: str
    unix_ms: int
    detail: str = ""

    @property
    def good(self) -> bool:
        return self.text == GOOD


@dataclass(frozen=True, slots=True, kw_only=True)
class ExerciseRecord:
    """This node's last result per volume, of reads and of swaps. `next_mb`: where the next read of a volume begins."""

    reads: Mapping[str, ExerciseResult] = field(default_factory=dict)
    swaps: Mapping[str, ExerciseResult] = field(default_factory=dict)
    next_mb: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Swap:
    """A swap that is under way; `order` was the volume's assignment when it began."""

    volume: str
    source: str
    target: str
    order: OrderNumber
    begun_ms: int
    occasion: str


def next_swap(
    record: ExerciseRecord, now: str, facts: ClusterFacts, plan: PlacementPlan, swapped: Iterable[str]
) -> tuple[str, str]:
    """(volume to move now or "", why none may be moved or ""). `swapped`: volumes whose move of this occasion is in the
    history, whoever led then."""
    results = [*record.swaps.items(), *record.reads.items()]
    faults = sorted({name for name, result in results if result.occasion == now and not result.good})
    if faults:
        return "", f"a fault was found with {', '.join(faults)}"
    done = {name for name, result in record.swaps.items() if result.occasion == now}.union(swapped)
    served = {name: _served(name, facts, plan) for name in facts.volumes()}
    left = [name for name, stable in served.items() if stable and name not in done]
    if not left:
        return "", ""
    if facts.maintenance:
        return "", "maintenance mode is on"
    for name, node in sorted(facts.nodes.items()):
        if obstacle := next(obstacles(node), None):
            return "", f"{name} is not ready: {reason(obstacle)}"
    for name, stable in served.items():
        if not stable and facts.wanted(name) == "started":
            return "", f"{name} has no stable primary"
    return left[0], ""


def _served(volume: str, facts: ClusterFacts, plan: PlacementPlan) -> bool:
    """Does the assigned node serve it, by its newest assignment, with the clients back?"""
    current = plan.table.get(volume)
    if current is None or not current.node or plan.prefer.get(volume) or facts.pending(volume):
        return False
    report = facts.reports_of(volume).get(current.node)
    return report is not None and report.phase == VolumePhase.SERVING and report.order == current.order


def outcome(swap: Swap, facts: ClusterFacts, plan: PlacementPlan) -> str | None:
    """None = not yet; GOOD; or what went wrong."""
    current = plan.table.get(swap.volume)
    if current is not None and current.order > swap.order and _served(swap.volume, facts, plan):
        return GOOD if current.node == swap.target else f"{swap.target} could not take it; {current.node} serves it"
    late = facts.now_ms - swap.begun_ms >= SWAP_MS
    return f"{swap.target} does not serve it after {SWAP_MS // 1000} s; see `hactl status`" if late else None
