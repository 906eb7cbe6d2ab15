"""The problems of a volume's backups and off-site copies."""

from __future__ import annotations

from collections.abc import Iterator

from hactl.problems import Problem
from hactl.problems.kinds import WARNING, ProblemKind
from hactl.volume.problems import Checks, VolumeScene

DAY_S = 86400
OLD_S = 2 * DAY_S
_BACKUP = "run `hactl volume backup show {volume}`, which has the last error"

BACKUP_FAILED = ProblemKind(
    "backup-failed",
    WARNING,
    "The last run of a backup or an off-site copy has failed.",
    _BACKUP,
    "HactlBackupOld",
    advisory=True,
)

BACKUP_OLD = ProblemKind(
    "backup-old",
    WARNING,
    "A backup or an off-site copy has not succeeded for two days.",
    _BACKUP,
    "HactlBackupOld",
    advisory=True,
)


def ages(scene: VolumeScene) -> Iterator[Problem]:
    for job, unix_s in scene.volume.backups.items():
        if unix_s and (age_s := scene.cluster.facts.now_unix_ms // 1000 - unix_s) > OLD_S:
            text = f"its {job} backup has not succeeded for {age_s // DAY_S} days"
            yield BACKUP_OLD(text, since_unix_s=unix_s + OLD_S)


CHECKS = Checks(volume=(ages,))
