"""Decides what fills a file system. Pure."""

from __future__ import annotations

from fs.model import Usage
from fs.mount.snapshots import PoolUsage
from hactl.cluster.messages.reports import SpaceReport


def space_of(usage: Usage, pool: PoolUsage | None) -> SpaceReport:
    """`df` also counts the space as free that writes would take from unprotected snapshots."""
    files = pool.files_bytes if pool and pool.files_bytes is not None else usage.used_bytes
    snapshots = pool.used_bytes if pool else 0
    return SpaceReport(
        size_bytes=usage.size_bytes,
        files_bytes=_coarse(files),
        snapshots_bytes=_coarse(snapshots),
        free_bytes=_coarse(max(0, min(usage.free_bytes, usage.size_bytes - files - snapshots))),
    )


def _coarse(amount: int) -> int:
    """Rounds down by less than 0.2 %, because each change is reported to all nodes."""
    shift = max(0, amount.bit_length() - 10)
    return amount >> shift << shift
