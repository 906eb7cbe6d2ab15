"""The table of the README: a mirror on local disks beside Pacemaker and DRBD."""

from collections.abc import Sequence
from statistics import median

from hwlab.bench.figures import ratio
from hwlab.bench.headline import PEER_FAILOVER, PEER_MOVE, VIRTUAL
from hwlab.bench.local import rates
from hwlab.bench.local.builds import THIS
from hwlab.bench.local.outages import LOCAL_MOVE, PRIMARY_DIES
from hwlab.bench.measurement import BenchRecord

PARTS = ("headline", "drbd")
_PAUSES = {
    "Client pause in a failover, virtual machines": (PRIMARY_DIES + VIRTUAL, PEER_FAILOVER),
    "Client pause in a failover, physical hosts": (PRIMARY_DIES, PEER_FAILOVER),
    "Client pause in a planned move": (LOCAL_MOVE + VIRTUAL, PEER_MOVE),
}


def table(pauses: BenchRecord, writes: BenchRecord) -> list[str]:
    """The records are those of PARTS."""
    rows = []
    for title, (our_row, peer_row) in _PAUSES.items():
        ours, base = pauses.of(our_row), pauses.of(peer_row)
        rows.append((title, _seconds(ours), f"Pacemaker: {_seconds(base)}", ratio(ours, base)))
    for load in ("append", "append16", "overwrite", "unpack", "stream"):
        own, plain = rates.pair(writes, rates.COUNTED, rates.WITH, THIS, load)
        rows.append((rates.LOADS[load], f"{median(own):.0f}", f"DRBD: {median(plain):.0f}", rates.ratios(own, plain)))
    head = ["| Median | hactl | Base | hactl divided by the base |", "|---" * 4 + "|"]
    return [*head, *(f"| {' | '.join(row)} |" for row in rows)]


def _seconds(pauses_ms: Sequence[float]) -> str:
    return f"{median(pauses_ms) / 1000:.1f} s"
