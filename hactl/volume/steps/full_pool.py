"""Decides whether a full thin pool explains a failure of a volume. Pure.

An idle file system notices a refused write only at its next change. A refusal therefore explains its failure until it
has passed a write check, which is due when the refusals have ended.
"""

from __future__ import annotations

from dataclasses import dataclass

RECENT_S = 15.0
"""How long the pool counts as full after a refused write. The kernel logs only some refusals in each 5 s."""
NO_SPACE = "the storage is out of space and refuses writes; enlarge the array's thin pool, or free space in it"


@dataclass(frozen=True, slots=True)
class Refusals:
    last_s: float
    """When the storage last refused a write for lack of space."""
    sound_s: float
    """When the volume was last acquired, or passed a write check after a refusal."""

    @property
    def explain_failure(self) -> bool:
        return self.last_s > self.sound_s - RECENT_S

    def is_full(self, now_s: float, *, acquiring: bool) -> bool:
        """An acquisition writes nothing while it waits for earlier writes, so no refusal is repeated meanwhile."""
        return self.explain_failure if acquiring else self.last_s > now_s - RECENT_S

    def write_check_is_due(self, now_s: float) -> bool:
        return self.explain_failure and not self.is_full(now_s, acquiring=False)
