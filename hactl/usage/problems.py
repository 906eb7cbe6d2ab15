"""The problems of a volume that runs out of space or inodes, and of exports and users near their limits."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from fs.model import SpaceUse, Usage
from fs.mount.durability.mount_options import enforces_projects
from fs.mount.snapshots import PoolUsage
from hactl.config.notation import size_text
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
    f"Less than {LOW_PERCENT} % of the space or of the inodes, or fewer than {LOW_FILES:,} inodes, are free.",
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
    if usage.files_free < LOW_FILES:
        return VOLUME_ALMOST_FULL(f"fewer than {LOW_FILES} inodes are free", step)
    if usage.files and (percent := 100 * usage.files_free // usage.files) < LOW_PERCENT:
        return VOLUME_ALMOST_FULL(f"less than {percent + 1} % of its inodes are free", step)
    return None


NEAR, REACHED = 0.9, 0.99
NAMED_MAX = 20
"""Further exports or users near their limits share one problem."""
QUOTA_LOW = ProblemKind(
    "quota-almost-reached",
    WARNING,
    f"An export or a user has used at least {NEAR * 100:.0f} % of a quota.",
    "see `hactl volume usage {volume}`, and delete files or raise the quota",
    "HactlQuotaAlmostReached",
    advisory=True,
    found_within_s=60,
)
QUOTA_PENDING = ProblemKind(
    "quota-pending",
    WARNING,
    "The new quota of an export is not in effect, because the primary is still counting the existing files.",
    "wait; `hactl volume usage {volume}` shows how many files are counted",
    "manual/exports.md#limit-the-size-of-an-export",
    advisory=True,
    planned=True,
)


def limits_users(mount_options: Collection[str]) -> bool:
    return "usrquota" in mount_options or "uquota" in mount_options


def fullness(use: SpaceUse) -> float:
    """Returns the larger share of the two limits."""
    return max(_share(use.used_bytes, use.limit_bytes), _share(use.files, use.limit_files))


def _share(used: int, limit: int | None) -> float:
    return used / limit if limit else 0


def quotas(volume: LocalVolume) -> Iterator[Problem]:
    if volume.served and enforces_projects(volume.label.mount_options):
        yield from near_limits("export", volume.shares.exports)
        if pending := [path for path, use in volume.shares.exports.items() if not use.complete]:
            which = min(pending) + (" and others" if pending[1:] else "")
            yield QUOTA_PENDING(f"the quota of {which} takes effect when the existing files are counted")
    if volume.served and limits_users(volume.label.mount_options):
        yield from near_limits("user", volume.shares.users)


def near_limits(kind: str, uses: Mapping[str, SpaceUse]) -> Iterator[Problem]:
    """Each export and user is a problem of its own, so that one who stays at the limit hides no other."""
    near = [(name, use) for name, use in uses.items() if use.complete and fullness(use) >= NEAR]
    for name, use in sorted(near[:NAMED_MAX], key=lambda each: each[0]):
        is_space = _share(use.used_bytes, use.limit_bytes) == fullness(use)
        limit = size_text(use.limit_bytes or 0) if is_space else f"{use.limit_files} files"
        state = "has reached" if fullness(use) >= REACHED else f"has used over {NEAR * 100:.0f} % of"
        number = name.rpartition("(")[2].rstrip(")") if kind == "user" else name  # A name service may fail.
        yield QUOTA_LOW(f"the {kind} {name} {state} the quota of {limit}", item=f"{kind} {number}")
    if near[NAMED_MAX:]:
        yield QUOTA_LOW(f"more than {NAMED_MAX} {kind}s are near their quotas", item=f"{kind}s")


CHECKS = Checks(local=(space, quotas))
