"""The parts of the view that commands show as they are. They must not cost a command the rules of node watch."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from fs.shared.decode import FromAnyRelease


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeView(FromAnyRelease):
    """What was asked when that node last fell silent for half of overdue_ms."""

    asked_ms_ago: int
    """The newest time."""
    times: int
    through: tuple[str, ...]
    """Nodes that were asked to ask it."""
    told_by: Mapping[str, int]
    """Which of them heard it, and how many ms ago."""
    answered: bool
    """It was heard again, first hand."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FallbackView(FromAnyRelease):
    """How often this node changed from quick to patient mode since its node watch started: `core/pace.py`."""

    counts: Mapping[str, int] = field(default_factory=dict)
    """By the reason, which is one of `FALLBACK_REASONS`."""
    total_ms: int = 0
    """How long it was patient as a result."""
    cause: str = ""
    """Of the newest fallback, for people."""
