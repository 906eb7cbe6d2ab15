"""The problems of a volume's backups and off-site copies. Pure.

Only root may read why a step has failed, because the reason quotes the destination. The status has no such text.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from hactl.backup.requests import BackupRun, BackupStep
from hactl.backup.settings import DAY_S, BackupSettings
from hactl.backup.steps import Outcomes, Step
from hactl.problems import Harm, Problem
from hactl.problems.kinds import SEE_VOLUME_LOG, WARNING, ProblemKind
from hactl.volume.problems import Checks, VolumeScene

OLD_S = 2 * DAY_S
"""This limit applies unless the primary reports another one."""
_PAGE = "HactlBackupOld"
_RUN = "run `hactl volume backup run {volume} KIND`"
_RETRY = f"correct the cause that `hactl volume backup show {{volume}}` names, and {_RUN}"
_FAILED = {Step.COPY: "", Step.CHECK: "the check has failed: ", Step.PRUNE: "removing old copies has failed: "}

BACKUP_UNKNOWN = ProblemKind(
    "backup-unknown",
    WARNING,
    "The primary cannot read the outcomes of a volume's backups, so no run starts.",
    SEE_VOLUME_LOG,
    _PAGE,
    advisory=True,
)
_UNSEEN = (BACKUP_UNKNOWN.code,)
BACKUP_FAILED = ProblemKind(
    "backup-failed",
    WARNING,
    "The last attempt at a backup or an off-site copy has failed.",
    _RETRY,
    _PAGE,
    advisory=True,
    hidden_by=_UNSEEN,
)
BACKUP_INCOMPLETE = ProblemKind(
    "backup-incomplete",
    WARNING,
    "The last backup or off-site copy lacks files that could not be read.",
    f"replace those files or shorten their paths, and {_RUN}",
    _PAGE,
    advisory=True,
    hidden_by=_UNSEEN,
)
BACKUP_DAMAGED = ProblemKind(
    "backup-damaged",
    WARNING,
    "A check has found damage in the repository. Nothing is pruned until a check of all data has passed.",
    f"repair the repository as the runbook describes, and {_RUN}",
    _PAGE,
    advisory=True,
    harm=Harm.DAMAGE,
    hidden_by=_UNSEEN,
)
BACKUP_UPKEEP_FAILED = ProblemKind(
    "backup-upkeep-failed",
    WARNING,
    "The destination of a backup could not be checked, or its old copies could not be removed.",
    _RETRY,
    _PAGE,
    advisory=True,
    hidden_by=_UNSEEN,
    follows=(BACKUP_FAILED, BACKUP_DAMAGED),
)
BACKUP_OLD = ProblemKind(
    "backup-old",
    WARNING,
    "A backup or an off-site copy has had no complete run for two days, or for a day more than its interval.",
    _RETRY,
    _PAGE,
    advisory=True,
    follows=(BACKUP_FAILED, BACKUP_INCOMPLETE),
)


def unknown(kind: str) -> Problem:
    return BACKUP_UNKNOWN(f"the outcome of its {kind} backup cannot be read")


def of_outcomes(volume: str, kind: str, outcomes: Outcomes, settings: BackupSettings, now_unix_s: int) -> list[Problem]:
    has_none = not outcomes.copy.done_unix_s and now_unix_s - settings.since_unix_s > settings.overdue_s
    upkeep = "could not be checked" if outcomes.check.error else "could not remove its old copies"
    failure = "has failed" if outcomes.copy.error else "has never succeeded"
    found = (
        (BACKUP_DAMAGED, outcomes.damage, "is damaged, and may not be restorable"),
        (BACKUP_FAILED, outcomes.copy.error or has_none, failure),
        (BACKUP_INCOMPLETE, outcomes.unreadable_count, _lacking(outcomes)),
        (BACKUP_UPKEEP_FAILED, outcomes.check.error or outcomes.prune.error, upkeep),
    )
    return [each(f"its {kind} backup {text}", _step(each, volume, kind)) for each, applies, text in found if applies]


def _step(problem: ProblemKind, volume: str, kind: str) -> str:
    return problem.step.format(volume=volume).replace("KIND", kind)


def _lacking(outcomes: Outcomes) -> str:
    if not (named := outcomes.unreadable):
        return "lacks files that could not be read"
    more = outcomes.unreadable_count - len(named)
    return f"lacks what could not be read: {', '.join(named)}" + f" and {more} more" * bool(more)


def summary(run: BackupRun, outcomes: Outcomes) -> BackupRun:
    """Adds the outcomes to the record of a run. The run's own error counts only while the copy is still owed, because
    another node may have made it since."""
    copy, each = outcomes.copy, {step: outcomes.of(step) for step in Step}
    errors = [_FAILED[step] + outcome.error for step, outcome in each.items() if outcome.error]
    warnings = [outcome.warning for outcome in each.values() if outcome.warning and outcome.warning != outcome.error]
    if outcomes.cancelled_unix_s:
        errors.append("the run was cancelled")
    elif copy.owed and not (copy.error or run.running):
        errors.append(warnings.pop(0) if copy.warning else run.error or "the copy has not been made yet")
    if outcomes.unreadable_count:
        errors.append(f"the last copy {_lacking(outcomes)}")
    if outcomes.damage:
        errors.append(f"the destination is damaged: {outcomes.damage}")
    rows = (
        BackupStep(
            name=step.value,
            done_unix_s=outcome.done_unix_s or None,
            pending=outcome.owed,
            retry_unix_s=None if outcomes.cancelled_unix_s else outcome.retry_unix_s or None,
            error=outcome.error or None,
        )
        for step, outcome in each.items()
    )
    return replace(
        run,
        error="; ".join(errors),
        warning="; ".join(dict.fromkeys(warnings)),
        steps=tuple(rows),
        unreadable=outcomes.unreadable,
        unreadable_count=outcomes.unreadable_count,
        damaged=bool(outcomes.damage),
    )


def ages(scene: VolumeScene) -> Iterator[Problem]:
    volume = scene.volume
    for kind, unix_s in volume.backups.items():
        limit_s = volume.backup_limits_s.get(kind, OLD_S)
        if unix_s and (age_s := scene.cluster.facts.now_unix_ms // 1000 - unix_s) > limit_s:
            text = f"its {kind} backup has not succeeded for {age_s // DAY_S} days"
            yield BACKUP_OLD(text, _step(BACKUP_OLD, volume.name, kind), since_unix_s=unix_s + limit_s)


CHECKS = Checks(volume=(ages,))
