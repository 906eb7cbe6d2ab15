"""Decides what fills a file system, and whether it counts as full. Pure."""

from __future__ import annotations

from fs.model import Usage
from fs.mount.snapshots import PoolUsage
from hactl.cluster.messages.reports import SpaceReport
from hactl.protocol.problems import catalogue as kinds

FULL_BYTES = 4 << 20
"""Writes fail while a little is still free, because the file system reserves room for their metadata."""
LOW_PERCENT, LOW_FILES = 5, 1000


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


def shortage(usage: Usage) -> dict[kinds.ProblemKind, str]:
    """The texts change only in coarse steps, because each change is reported to all nodes."""
    percent = 100 * usage.free_bytes // max(usage.size_bytes, 1)
    if percent < LOW_PERCENT and usage.free_bytes < FULL_BYTES:
        return {kinds.VOLUME_FULL: "it is full, so writes fail"}
    if not usage.files_free:
        return {kinds.VOLUME_FULL: "it has no free inodes, so no file can be created"}
    if percent < LOW_PERCENT:
        return {kinds.VOLUME_ALMOST_FULL: f"less than {percent + 1} % of its space is free"}
    return {kinds.VOLUME_ALMOST_FULL: f"fewer than {LOW_FILES} inodes are free"} if usage.files_free < LOW_FILES else {}
