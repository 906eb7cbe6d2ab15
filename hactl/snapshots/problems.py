"""The problems of a volume's snapshots."""

from __future__ import annotations

from collections.abc import Iterator

from fs.mount.thin.schedule import SnapshotSchedule
from hactl.problems import Problem
from hactl.problems.kinds import WARNING, ProblemKind
from hactl.volume.local import LocalVolume
from hactl.volume.problems import Checks, VolumeScene

DAY_S = 86400
OLD_S = 2 * DAY_S

SNAPSHOTS_IMPAIRED = ProblemKind(
    "snapshots-impaired",
    WARNING,
    "A snapshot cannot be taken, read or removed, or the snapshot pool is damaged.",
    "run `hactl volume snapshot list {volume}`, and read the kernel log of the primary",
    "manual/snapshots.md#a-damaged-pool",
)


def troubles(volume: LocalVolume) -> Iterator[Problem]:
    if volume.served and volume.snapshot_trouble:
        yield SNAPSHOTS_IMPAIRED(volume.snapshot_trouble)


SNAPSHOT_SPACE_LOW = ProblemKind(
    "snapshot-space-low",
    WARNING,
    "Writes will fail, or snapshots without protection will be removed, for lack of space or metadata.",
    "see `hactl volume snapshot list {volume}` for what each snapshot would free",
    "manual/snapshots.md#when-space-runs-out",
    advisory=True,
    hidden_by=("volume-full",),
)
SNAPSHOTS_EVICTED = ProblemKind(
    "snapshots-evicted",
    WARNING,
    "Lack of space makes the history of snapshots shorter than its schedule, or will do so within a day.",
    "to keep more of them, enlarge its disks and run `hactl volume grow {volume}`",
    "HactlSnapshotsEvicted",
    advisory=True,
    hidden_by=("volume-full", "snapshot-space-low"),
)


def space(scene: VolumeScene) -> Iterator[Problem]:
    if scene.primary is None or (pool := scene.primary.pool) is None:
        return
    now_unix_s = scene.cluster.facts.now_unix_ms // 1000
    if pool.warning:
        yield SNAPSHOT_SPACE_LOW(pool.warning, pool.step)
    elif pool.history_warning:
        yield SNAPSHOTS_EVICTED(pool.history_warning, pool.step)
    elif not pool.is_exhausted and pool.evicted_unix_s and 0 <= now_unix_s - pool.evicted_unix_s < DAY_S:
        text = "snapshots were removed for lack of space in the last 24 hours"
        yield SNAPSHOTS_EVICTED(text, since_unix_s=pool.evicted_unix_s)


SNAPSHOT_OLD = ProblemKind(
    "snapshot-old",
    WARNING,
    "The newest snapshot is older than two days, and than two periods of its schedule. "
    "A volume with the snapshot layer but without a schedule is exempt.",
    "check the schedule in `hactl volume show {volume}`, or the timer hactl-snapshot@{volume}",
    "HactlSnapshotOld",
    advisory=True,
)


def age(scene: VolumeScene) -> Iterator[Problem]:
    limit_s, age_s = _limit_s(scene.volume.snapshot_schedule), scene.volume.snapshot_age_s or 0
    if scene.primary and limit_s and age_s > limit_s:
        text = f"its newest snapshot is {age_s // DAY_S} days old"
        yield SNAPSHOT_OLD(text, since_unix_s=scene.primary.snapshot_unix_s + limit_s)


def _limit_s(schedule: str | None) -> int | None:
    """A timer takes classic snapshots, which have no schedule."""
    if schedule is None:
        return OLD_S
    try:
        interval_s = SnapshotSchedule.parse(schedule).interval_s
    except ValueError:  # A newer release has set it.
        return None
    return interval_s and max(OLD_S, 2 * interval_s)


CHECKS = Checks(volume=(space, age), local=(troubles,))
