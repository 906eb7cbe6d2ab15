"""The load and the latency of one NFS server, as the metrics show them (pure)."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass, field

WAIT_BUCKETS_S = (0.001, 0.005, 0.02, 0.05, 0.2, 1.0, 5.0)
OPERATIONS = {
    "close": 4, "commit": 5, "create": 6, "getattr": 9, "lock": 12, "unlock": 14, "lookup": 15, "open": 18,
    "read": 25, "readdir": 26, "remove": 28, "rename": 29, "setattr": 34, "write": 38,
}  # fmt: skip
"""The numbers are those of RFC 8881, section 16.2.1."""
_PROCEDURES = {
    "commit": 21, "create": 8, "getattr": 1, "lookup": 3, "read": 6, "readdir": 16, "remove": 12, "rename": 14,
    "setattr": 2, "write": 7,
}  # fmt: skip
"""The same for NFSv3 (RFC 1813)."""
_READDIRPLUS = 17
_READ_PLUS = 68  # RFC 7862


@dataclass(frozen=True, slots=True, kw_only=True)
class NullWaits:
    """A histogram of the time until nfsd answered a NULL request."""

    counts: tuple[int, ...] = (0,) * (len(WAIT_BUCKETS_S) + 1)
    """For each bucket, and for longer waits. They are not cumulative."""
    total_s: float = 0.0

    def added(self, wait_s: float) -> NullWaits:
        bucket = bisect_left(WAIT_BUCKETS_S, wait_s)
        counts = (*self.counts[:bucket], self.counts[bucket] + 1, *self.counts[bucket + 1 :])
        return NullWaits(counts=counts, total_s=self.total_s + wait_s)


@dataclass(frozen=True, slots=True, kw_only=True)
class NfsCounters:
    """What the kernel has counted in the volume's network namespace."""

    requests: int
    """COMPOUND requests and NFSv3 calls. The health check's NULL requests do not count."""
    operations: Mapping[str, int]
    data_bytes: Mapping[str, int]
    """By direction, `read` or `write`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NfsLoad:
    threads: int
    busy: int | None
    """None if some threads are unknown, because an earlier hactld could not save their IDs."""
    limit: int | None
    waits: NullWaits
    counters: NfsCounters | None
    """None if the kernel counts only for the whole host."""
    disk: Mapping[str, tuple[int, float]] = field(default_factory=dict)
    """By direction: how many requests the file system's device has completed, and the seconds that they took."""


def parse_counters(text: str) -> NfsCounters:
    """Parses /proc/net/rpc/nfsd (fs/nfsd/stats.c). A line of procedures begins with their number."""
    lines = {name: values for name, *values in map(str.split, text.splitlines())}
    counts = [int(value) for value in lines["proc4ops"][1:]]
    operations = {name: counts[number] for name, number in OPERATIONS.items()}
    operations["read"] += counts[_READ_PLUS]
    calls = [int(value) for value in lines.get("proc3", ())[1:]]
    for name, number in (*_PROCEDURES.items(), ("readdir", _READDIRPLUS)) if calls else ():
        operations[name] += calls[number]
    requests = int(lines["proc4"][2]) + sum(calls[1:])
    read, written = map(int, lines["io"])
    return NfsCounters(requests=requests, operations=operations, data_bytes={"read": read, "write": written})
