"""The problems of a volume that runs out of space or inodes."""

from __future__ import annotations

from collections.abc import Iterator

from fs.model import Usage
from fs.mount.snapshots import PoolUsage
from hactl.problems import Problem
from hactl.problems.kinds import CRITICAL, WARNING, ProblemKind
from hactl.volume.local import LocalVolume
from hactl.volume.problems import Checks

FULL_BYTES = 4 << 20
"""Writes fail while a little is still free, because the file system reserves room for their metadata."""
LOW_PERCENT, LOW_FILES = 5, 1000
_ROOM = "enlarge its disks and run `hactl volume grow {volume}`, or delete files"

VOLUME_FULL = ProblemKind("volume-full", CRITICAL, "Writes fail for lack of space or inodes.", _ROOM, "HactlVolumeFull")
VOLUME_ALMOST_FULL = ProblemKind(
    "volume-almost-full",
    WARNING,
    f"Less than {LOW_PERCENT} % of the space, or fewer than {LOW_FILES:,} inodes, are free.",
    _ROOM,
    "HactlVolumeFull",
    advisory=True,
    hidden_by=("volume-full", "snapshot-space-low"),
)


def space(volume: LocalVolume) -> Iterator[Problem]:
    if volume.served and (problem := shortage(volume.usage, volume.pool)):
        yield problem


def shortage(usage: Usage | None, pool: PoolUsage | None) -> Problem | None:
    """The snapshot layer knows more about a lack of space than the file system, so its texts come first."""
    step = pool.step if pool else ""
    if pool and pool.problem:
        return VOLUME_FULL(pool.problem, step)
    if usage is None or (pool and pool.is_exhausted):
        return None
    percent = 100 * usage.free_bytes // max(usage.size_bytes, 1)
    if percent < LOW_PERCENT and usage.free_bytes < FULL_BYTES:
        return VOLUME_FULL("it is full, so writes fail", step)
    if not usage.files_free:
        return VOLUME_FULL("it has no free inodes, so no file can be created", step)
    if pool and pool.warning:
        return None
    if percent < LOW_PERCENT:
        return VOLUME_ALMOST_FULL(f"less than {percent + 1} % of its space is free", step)
    return VOLUME_ALMOST_FULL(f"fewer than {LOW_FILES} inodes are free", step) if usage.files_free < LOW_FILES else None


CHECKS = Checks(local=(space,))
