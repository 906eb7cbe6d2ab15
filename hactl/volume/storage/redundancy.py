"""How much of what a volume is stored and reached by is lost while it is served all the same. Pure.

A path that was lost before this hactld began, and whose device the kernel has removed, is not missed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class PathCount:
    """Of all disks of a volume. `trouble`: what is wrong, "" = nothing."""

    working: int = 0
    lost: int = 0
    trouble: str = ""
    affected: tuple[str, ...] = ()
    """The WWIDs of the disks that have lost a path."""


@dataclass(slots=True)
class PathCounter:
    _most: dict[str, int] = field(default_factory=dict)
    """WWID -> how many paths worked at a time, at most."""

    def count(self, disks: Mapping[str, Mapping[str, str]]) -> PathCount:
        """`disks`: WWID -> path -> what is wrong with it ("" = nothing)."""
        working, lost, troubles = 0, 0, {}
        for wwid, paths in disks.items():
            broken = [f"{path} is {state}" for path, state in sorted(paths.items()) if state]
            now = len(paths) - len(broken)
            self._most[wwid] = most = max(now, self._most.get(wwid, 0))
            all_of_them = max(most, len(paths))
            working, lost = working + now, lost + all_of_them - now
            if now < all_of_them:
                which = ", ".join(broken) or "the others are gone"
                troubles[wwid] = f"{now} of {all_of_them} paths to {wwid} work ({which})"
        return PathCount(working=working, lost=lost, trouble="; ".join(troubles.values()), affected=tuple(troubles))
