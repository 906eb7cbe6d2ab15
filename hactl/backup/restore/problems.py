"""The problem of a volume that is being restored."""

from __future__ import annotations

from hactl.problems.kinds import WARNING, ProblemKind, SeenBy

RESTORE_UNFINISHED = ProblemKind(
    "restore-unfinished",
    WARNING,
    "The restore of a backup is running, or was interrupted. The volume has no exports meanwhile.",
    "if that command has ended, repeat it, or give up with `hactl volume backup restore {volume} --cancel` on {node}",
    "manual/disaster-recovery.md#rebuild-a-volume-from-a-backup",
    seen_by=SeenBy.PRIMARY,
    found_within_s=60,
)
