"""Measures the part of a journal that the next mount would replay, and decides when to empty it (pure).

A file system writes journaled blocks to their final place only when it needs the space, so a busy volume may leave
hundreds of megabytes to replay. A checkpoint writes them earlier. It delays writers while it runs, so it is triggered
by the amount in the journal and not by the clock.
"""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass

BACKLOG_MAX_BYTES = 8 << 20
AGE_MAX_S = 5.0
"""The amount is estimated from the average transaction. This limit catches a few unusually large ones."""
BUSY_POLL_S, IDLE_POLL_S = 0.1, 1.0
_BYTES_PER_REQUEST = {"ext4": 64 << 10, "xfs": 4 << 10}
"""How much of a journal is replayed in the time of one disk request, fitted to small files in the lab. ext4 reads its
journal in sequence and writes each block once. XFS waits for the writes of each transaction before it goes on."""
_FILLED_BYTES_MAX = 32 << 20
"""A new ext4 with snapshots has no larger journal."""
_BLOCK_BYTES = 4096
_SECTOR_BYTES = 512


@dataclass(frozen=True, slots=True, kw_only=True)
class Commits:
    """The transactions of ext4 since it was mounted."""

    count: int
    average_bytes: int

    @classmethod
    def parse(cls, info: str) -> Commits:
        """Reads /proc/fs/jbd2/DEVICE/info, which has no averages before the first commit. Raises ValueError."""
        count = re.match(r"(\d+) transactions", info)
        if count is None:
            raise ValueError("jbd2 reports no number of transactions")
        logged = re.search(r"(\d+) logged blocks per transaction", info)
        # The kernel rounds the average down, and does not count the commit block.
        return cls(count=int(count[1]), average_bytes=(int(logged[1]) + 1) * _BLOCK_BYTES if logged else 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """What ext4 has committed since the last checkpoint."""

    checkpointed: int = 0
    """The number of transactions before that checkpoint."""
    size_bytes: int = 0
    since_s: float | None = None
    """When the first later transaction was seen."""

    def observe(self, commits: Commits, now_s: float) -> Backlog:
        if commits.count == self.checkpointed:
            return self
        return Backlog(
            checkpointed=self.checkpointed,
            size_bytes=(commits.count - self.checkpointed) * commits.average_bytes,
            since_s=now_s if self.since_s is None else self.since_s,
        )

    def poll_s(self, now_s: float) -> float:
        """The next look comes before a quarter of the remaining room is used at the present rate."""
        if self.since_s is None or not self.size_bytes:
            return IDLE_POLL_S
        full_in_s = (now_s - self.since_s) * (BACKLOG_MAX_BYTES / self.size_bytes - 1)
        return max(BUSY_POLL_S, min(full_in_s / 4, IDLE_POLL_S, self.since_s + AGE_MAX_S - now_s))

    def is_due(self, now_s: float) -> bool:
        return self.since_s is not None and (self.size_bytes >= BACKLOG_MAX_BYTES or now_s - self.since_s >= AGE_MAX_S)


def is_worth_filling(journal_bytes: int, written_bytes: int) -> bool:
    """Decides whether a journal gets all its blocks from the snapshot pool at once, given what it wrote between the
    last two snapshots. Otherwise every second commit needs a new block, and therefore a commit of the pool.

    Filling stops all writers, so it is limited to small journals."""
    return journal_bytes <= min(_FILLED_BYTES_MAX, 4 * written_bytes)


def replay_ms(fstype: str, backlog_bytes: int, request_ms: float) -> float:
    """Estimates the time that the backlog adds to a mount."""
    return backlog_bytes / _BYTES_PER_REQUEST[fstype] * request_ms


def xfs_log_bytes(geometry: bytes) -> int:
    """Reads `blocksize` and `logblocks` from a `struct xfs_fsop_geom`."""
    block_bytes, blocks = struct.unpack_from("=I12xI", geometry)
    return int(block_bytes * blocks)


def xfs_backlog_bytes(head: str, tail: str, log_bytes: int) -> int:
    """The distance between two positions in the circular log, each given as CYCLE:SECTOR. Raises ValueError."""
    (head_cycle, head_sector), (tail_cycle, tail_sector) = (map(int, each.split(":")) for each in (head, tail))
    return max(0, (head_cycle - tail_cycle) * log_bytes + (head_sector - tail_sector) * _SECTOR_BYTES)
