"""Which clients use up the blocks of a pool by overwriting what its snapshots have. Pure.

The kernel counts only the bytes that each client writes. The blocks that overwrites have needed between two readings
are divided in that ratio, so a client that keeps rewriting the same blocks is blamed for nothing.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field

_PAGE_BYTES = 4096


@dataclass(frozen=True, slots=True, kw_only=True)
class Blame:
    written: Mapping[str, int] = field(default_factory=dict)
    """The last reading of the bytes by client."""
    blocks: Mapping[str, float] = field(default_factory=dict)

    def after(self, written: Mapping[str, int], used: int, memory: int) -> Blame:
        """Overwrites have needed `used` blocks since the last reading. Blame fades within about `memory` blocks.

        A counter begins at zero again whenever the exports change. A reading that has failed is empty."""
        new = {name: now - old if now >= (old := self.written.get(name, 0)) else now for name, now in written.items()}
        fading, total = math.exp(-used / max(memory, 1)), sum(new.values())
        blocks = {name: left for name, count in self.blocks.items() if (left := count * fading) >= 1}
        for name, count in new.items():
            if count and used:
                blocks[name] = blocks.get(name, 0) + min(used * count / total, count / _PAGE_BYTES)
        return Blame(written=written or self.written, blocks=blocks)

    def culprits(self, least: int) -> frozenset[str]:
        least_blocks = max(least, max(self.blocks.values(), default=0) / 8)
        return frozenset(name for name, count in self.blocks.items() if count >= least_blocks)
