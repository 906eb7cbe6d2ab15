"""What a node must not forget: its generation, its vote, its promises. Text in, text out; `_stable.py` puts
it on the disk."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field

from fs.shared.decode import FromAnyRelease, structure
from nodewatch.consensus.membership import Accepted

FORMAT = 1


class StableCorrupt(Exception):
    """The stable file is not what was written. Node watch must not guess: it might vote twice."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stable(FromAnyRelease):
    generation: int = 0
    """Of this process; grows with every start."""
    joined: bool = False
    """Nothing that this node granted is missing here: `rejoin.py`."""
    writes: int = 0
    """Grows with every change that is written."""
    term: int = 0
    voted_for: int = 0
    """In `term`; 0 = nobody."""
    promises: tuple[tuple[int, int, int], ...] = ()
    """(node, first mark, newest mark), by node."""
    accepted: Accepted | None = None
    """The newest change of the configuration that this node accepted and has not made yet."""
    revoked: int = 0
    """The revocation of this node that it accepted, 0 = none: R8 of `lease/own.py`."""
    witness: Mapping[str, int] = field(default_factory=dict)
    """By WWID the epoch from which the witness may be claimed: W6 of `witness/rules.py`."""
    peer_writes: tuple[tuple[int, int], ...] = field(default=(), compare=False)
    """(node, `writes`) of the others. It goes with every write, and causes none."""


def to_text(stable: Stable) -> str:
    return json.dumps({"format": FORMAT, **asdict(stable)})


def from_text(text: str) -> Stable:
    """Raises StableCorrupt."""
    try:
        plain = json.loads(text)
        if plain["format"] != FORMAT:
            raise StableCorrupt(f"it has format {plain['format']}, but this release reads format {FORMAT}")
        missing = {"generation", "term", "voted_for", "promises"} - plain.keys()
        if missing:
            raise StableCorrupt(f"without {', '.join(sorted(missing))}")
        # Older releases did not write `joined`, and called `revoked` otherwise.
        return structure(Stable, {"joined": True, "revoked": plain.get("barred", 0), **plain})
    except (ValueError, KeyError, TypeError) as error:
        raise StableCorrupt(f"not readable: {error!r}") from error


def next_generation(stable: Stable, wall_clock_ms: int) -> int:
    """Greater than any before, also when the stable file was lost but the wall clock is sane."""
    return max(stable.generation + 1, wall_clock_ms)
